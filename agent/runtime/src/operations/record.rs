//! Reads and changes the log of long operations ([`regent_core::operation`]) through Raft.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use regent_api::ActError;
use regent_core::operation::{AUTOMATIC, Kind, Operation, OperationLog, PROGRESS_TIMEOUT, Refusal, Status};
use regent_core::state::Applied;
use regent_core::{ClusterState, Reason};
use regent_node::clock::wall_ms;
use tokio::time::timeout;

use super::peer::{self, Request};
use crate::shared::Shared;

const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The change may still be applied.
    #[error("cannot record the operation: {0}")]
    Unconfirmed(String),
}

impl From<RecordError> for ActError {
    fn from(error: RecordError) -> Self {
        match error {
            RecordError::Refused(refusal @ Refusal::Blocked { .. }) => {
                Self::Conflict(Reason::OperationRunning.tag(refusal.to_string()))
            }
            RecordError::Refused(refusal) => Self::Conflict(refusal.to_string()),
            // Nothing acts on a record that its request has given up.
            unconfirmed @ RecordError::Unconfirmed(_) => Self::Unavailable(unconfirmed.to_string()),
        }
    }
}

/// What the member that runs an operation knows about it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It works on this step, which keeps the deadline away.
    Working(String),
    /// It waits for something that may never happen, so the deadline approaches.
    Waiting(String),
    Ended(Status, String),
}

/// This member's copy, which may be outdated.
pub(crate) fn local(shared: &Shared) -> OperationLog {
    OperationLog::settled(&shared.state(), wall_ms())
}

/// The log, at least as new as this call. It fails without a quorum, so that silence never reads as "nothing runs".
pub(crate) async fn current(shared: &Shared) -> Result<OperationLog, ActError> {
    let unknown = || ActError::Unavailable("the operations are unknown: a majority of the agents must be up".to_owned());
    if shared.quorum_lost.load(Relaxed) {
        return Err(unknown());
    }
    let leader = shared.consensus().leadership().borrow().leader;
    let asked = match leader {
        Some(leader) if leader == shared.me => read_as_leader(shared).await.ok(),
        Some(leader) => peer::call_other(shared, leader, Request::CurrentOperations, CALL_TIMEOUT).await.ok(),
        None => None,
    };
    match asked.filter(|log: &OperationLog| log.version >= shared.state().operations.log.version) {
        Some(log) => Ok(log),
        // The leader is older, or is changing. A write is slower than a read, but needs nothing from it.
        None => update(shared, |log, _, _| Ok(log.clone())).await.map_err(|_| unknown()),
    }
}

pub(super) async fn read_as_leader(shared: &Shared) -> anyhow::Result<OperationLog> {
    shared.consensus().read_index(CALL_TIMEOUT).await?;
    Ok(local(shared))
}

/// Applies `change` to the current log. It may be called more than once, with the state and the Unix time. A refusal is confirmed
/// by a write too, because this member may still be catching up.
pub(crate) async fn update<T>(
    shared: &Shared,
    change: impl Fn(&mut OperationLog, &ClusterState, u64) -> Result<T, Refusal>,
) -> Result<T, RecordError> {
    let attempts = async {
        recover_lost_log(shared).await?;
        loop {
            let (state, now_ms) = (shared.state(), wall_ms());
            let mut log = OperationLog::settled(&state, now_ms);
            let result = change(&mut log, &state, now_ms);
            log.version += 1;
            if store(shared, &log).await? {
                return Ok(result?);
            }
        }
    };
    let timed_out = |_| RecordError::Unconfirmed("a majority of the agents must be up".to_owned());
    timeout(shared.deadline(UPDATE_TIMEOUT), attempts).await.map_err(timed_out)?
}

/// Proposes `log`, and waits until this member has its version. Returns `false` if another change came first.
pub(super) async fn store(shared: &Shared, log: &OperationLog) -> Result<bool, RecordError> {
    let (limit, mut states) = (shared.deadline(UPDATE_TIMEOUT), shared.consensus().state());
    let applied = shared.consensus().propose(log.to_command(), limit).await;
    let applied = applied.map_err(|error| RecordError::Unconfirmed(error.to_string()))?;
    match timeout(limit, states.wait_for(|own| own.state.operations.log.version >= log.version)).await {
        // An older leader applies nothing, so its reply does not tell.
        Ok(Ok(own)) => Ok(applied == Applied::Changed || own.state.operations.log == *log),
        _ => Err(RecordError::Unconfirmed("this member has not caught up with the Raft leader".to_owned())),
    }
}

/// The snapshot of an older agent has no log. Proposing another member's copy again changes nothing where it is known.
async fn recover_lost_log(shared: &Shared) -> Result<(), RecordError> {
    let state = shared.state();
    if state.operations.log.version > 0 {
        return Ok(());
    }
    let others = state.members.keys().filter(|id| **id != shared.me);
    let copies = join_all(others.map(|id| peer::call_other(shared, *id, Request::StoredOperations, CALL_TIMEOUT))).await;
    match copies.into_iter().flatten().filter(|log: &OperationLog| log.version > 0).max_by_key(|log| log.version) {
        Some(log) => store(shared, &log).await.map(drop),
        None => Ok(()),
    }
}

/// A new record that this member runs.
pub(crate) fn own(shared: &Shared, kind: Kind, actor: &str) -> Operation {
    let mut operation = Operation::new(kind, regent_node::random::number(), actor, &shared.state());
    operation.member = Some(shared.me);
    operation
}

/// Returns the operation's ID.
pub(crate) async fn begin(shared: &Shared, operation: &Operation) -> Result<u64, RecordError> {
    update(shared, |log, _, now_ms| log.begin(operation.clone(), now_ms)).await
}

/// Call it just before an irreversible step, and take that step only if it succeeds.
pub(crate) async fn commit(shared: &Shared, key: u64, step: &str, limit: Duration) -> Result<(), RecordError> {
    update(shared, |log, state, now_ms| log.commit(key, state).and_then(|()| log.report(key, step, limit, now_ms))).await
}

/// If the outcome cannot be stored, the member reports it later, or the deadline ends the operation.
pub(crate) async fn end(shared: &Shared, key: u64, status: Status, reason: &str) {
    let ended = update(shared, |log, _, now_ms| {
        log.end(key, status, reason, now_ms);
        Ok(())
    });
    if let Err(error) = ended.await {
        tracing::debug!(%error, reason, "Cannot record the end of an operation");
    }
}

/// Stores `progress` if it is news. The operation then has `limit` for its next report.
pub(crate) async fn report(shared: &Shared, operation: &Operation, progress: Progress, limit: Duration) {
    let step = match progress {
        Progress::Ended(status, reason) => return end(shared, operation.key, status, &reason).await,
        Progress::Waiting(step) if operation.is_at(&step) => return,
        Progress::Working(step) | Progress::Waiting(step) => step,
    };
    if operation.is_due(&step, wall_ms())
        && let Err(error) = update(shared, |log, _, now_ms| log.report(operation.key, &step, limit, now_ms)).await
    {
        tracing::debug!(%error, step, "Cannot record the progress of an operation");
    }
}

/// Records work that is driven from outside, as by files or the controller. It cannot be cancelled here. The first call with a
/// step begins the operation, and fails if that must wait.
pub(crate) async fn observe(shared: &Shared, kind: Kind, actor: Option<&str>, progress: Progress) -> Result<(), RecordError> {
    if let Some(operation) = local(shared).running().find(|operation| operation.kind == kind) {
        report(shared, operation, progress, PROGRESS_TIMEOUT).await;
        return Ok(());
    }
    let (Progress::Working(step) | Progress::Waiting(step)) = progress else { return Ok(()) };
    let mut operation = Operation::new(kind, regent_node::random::number(), actor.unwrap_or(AUTOMATIC), &shared.state());
    (operation.committed, operation.step, operation.timeout_s) = (true, step, PROGRESS_TIMEOUT.as_secs());
    let begin_once = |log: &mut OperationLog, _: &ClusterState, now_ms| {
        let is_running = log.running().any(|running| running.kind == kind);
        if is_running { Ok(()) } else { log.begin(operation.clone(), now_ms).map(drop) }
    };
    update(shared, begin_once).await
}

/// Returns once this member knows that the operation has ended.
pub(crate) async fn ended(shared: &Shared, key: u64) -> Operation {
    let mut states = shared.consensus().state();
    loop {
        if let Some(operation) = states.borrow_and_update().state.operations.log.get(key).filter(|found| !found.is_running()) {
            return operation.clone();
        }
        if states.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
