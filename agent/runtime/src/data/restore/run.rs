//! Carries a restore job through to its end.

use std::sync::Arc;
use std::time::Duration;

use regent_api::ActError;
use regent_core::operation::{PROGRESS_TIMEOUT, Refusal, Status};
use regent_core::restore::{Next, Ticket};
use regent_core::state::{Applied, Command, Phase};
use regent_core::{ClusterState, Reason, retry};
use regent_node::clock;
use regent_node::state::restore_request::RestoreResult;
use tokio::time::{Instant, sleep};

use super::archiver::{discard_copy, is_lost, last_line, submit};
use super::job::{RestoreJob, error_of, status};
use crate::data::upgrade;
use crate::operations::record::{self, RecordError};
use crate::server::preflight::Preflight;
use crate::shared::Shared;
use crate::switchover;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this, a proposal's outcome is unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long this member tries to become primary once the restored data are ready. An operator can cancel earlier.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(3600);
/// Time for all live members to report to a new Raft leader. Each change of primary moves the leadership.
const REPORT_GRACE: Duration = Duration::from_secs(10);
/// The data swap is cancelled after this.
const SWAP_TIMEOUT: Duration = Duration::from_secs(1800);

pub(super) fn spawn(preflight: Preflight, mut job: RestoreJob) {
    crate::task::spawn(async move {
        let shared = Arc::clone(&preflight.shared);
        let error = run_job(&preflight, &mut job).await.err().unwrap_or_default();
        tracing::info!(wish = job.target, error, "Restore ended");
        if !error.is_empty() && !job.is_undo {
            discard_copy(&shared);
        }
        // The record ends first, so that whoever sees the job's end can start the next operation.
        let (status, reason) = super::outcome(&error);
        record::end(&shared, job.id, status, &reason).await;
        let ended_ms = clock::wall_ms();
        let swapped_ms = job.prior_swaps.filter(|_| error.is_empty()).map(|_| ended_ms);
        if let Err(error) = (RestoreJob { finished: true, swapped_ms, error, ended_ms, ..job }).write(&shared) {
            tracing::error!(error, "Cannot record the end of the restore");
        }
    });
}

async fn run_job(preflight: &Preflight, job: &mut RestoreJob) -> Result<(), String> {
    let (shared, key) = (&*preflight.shared, job.id);
    if !job.is_recorded {
        let operation = job.operation(shared, "an older agent");
        until_confirmed(|| record::begin(shared, &operation)).await?;
        job.is_recorded = true;
        job.write(shared)?;
    }
    if job.prior_swaps.is_none() {
        tokio::select! {
            biased;
            ended = record::ended(shared, key) => {
                return if ended.status == Status::Done { Ok(()) } else { Err(error_of(ended.status, &ended.step)) };
            }
            prepared = prepare(preflight, job) => prepared?,
        }
        if job.is_rehearsal {
            return Ok(());
        }
        let ticket = job.swap(shared).ticket(&shared.state()).ok_or("this member has no pre-restore data")?;
        (job.prior_swaps, job.incarnation) = (Some(ticket.since), ticket.life);
        job.write(shared)?;
    }
    swap_data(shared, job).await
}

/// Repeats a change of the record until the cluster has accepted or refused it.
async fn until_confirmed<T, F: Future<Output = Result<T, RecordError>>>(change: impl Fn() -> F) -> Result<T, String> {
    let deadline = Instant::now() + PROGRESS_TIMEOUT;
    loop {
        match change().await {
            Err(RecordError::Unconfirmed(_)) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            Err(RecordError::Refused(Refusal::Ended { status, reason, .. })) => return Err(error_of(status, &reason)),
            result => return result.map_err(|error| error_of(Status::Failed, &error.to_string())),
        }
    }
}

/// The steps that a cancellation may interrupt at any point.
async fn prepare(preflight: &Preflight, job: &mut RestoreJob) -> Result<(), String> {
    let shared = &*preflight.shared;
    if let Some(request) = job.request.as_ref().filter(|request| is_lost(shared, request)) {
        submit(shared, request)?;
    }
    if job.is_undo {
        return become_primary(preflight, job).await;
    }
    loop {
        match RestoreResult::outcome(&shared.exchange_dir, job.id) {
            Some(true) => break,
            Some(false) => return Err(last_line(&RestoreResult::output(&shared.exchange_dir))),
            None => sleep(POLL_INTERVAL).await,
        }
    }
    if job.is_rehearsal { Ok(()) } else { become_primary(preflight, job).await }
}

/// Makes this member primary, so that the pre-restore data that it retains include all writes. Also checks that all agents can
/// read the Raft command that swaps the data directories.
async fn become_primary(preflight: &Preflight, job: &mut RestoreJob) -> Result<(), String> {
    let shared = &*preflight.shared;
    let mut requested_at = Instant::now();
    let deadline = Instant::now() + PROMOTION_TIMEOUT;
    let (mut reason, mut ready_since): (_, Option<Instant>) = (String::new(), None);
    while Instant::now() < deadline {
        let cluster = shared.state();
        let next = job.swap(shared).become_primary(&cluster);
        let is_ready = next == Next::Done;
        if is_ready && job.is_undo {
            return Ok(());
        }
        if is_ready {
            // Check the agents' versions again: restoring may have taken hours, and an older agent may have started meanwhile.
            let grace_over = ready_since.get_or_insert_with(Instant::now).elapsed() > REPORT_GRACE;
            match upgrade::recheck_agents(shared, job.upgrade_limit_s.is_some(), grace_over).await {
                Ok(()) => return Ok(()),
                Err(ActError::Conflict(message)) if grace_over => return Err(message),
                Err(error) => reason = error.to_string(),
            }
        } else if let (Next::Propose(command), Some(Phase::Serving)) = (next, cluster.phase_of(cluster.epoch)) {
            let blocker = switchover_blocker(preflight, &cluster, job.switchover_attempts, requested_at.elapsed()).await?;
            if blocker.is_none() {
                // This member may have missed a cancellation.
                let key = job.id;
                let report =
                    || record::update(shared, move |log, _, now| log.report(key, "switching over", PROGRESS_TIMEOUT, now));
                until_confirmed(report).await?;
            }
            job.note_switchover(shared, blocker.as_deref())?;
            reason = match blocker {
                Some(blocker) => blocker,
                None => {
                    requested_at = Instant::now();
                    propose(shared, *command).await
                }
            };
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(format!("this member could not switch to the new data within an hour: {reason}"))
}

/// Why the next switchover must wait. `elapsed` is the time since the last attempt. Fails if `attempts` has reached the retry
/// limit.
async fn switchover_blocker(
    preflight: &Preflight,
    state: &ClusterState,
    attempts: u32,
    elapsed: Duration,
) -> Result<Option<String>, String> {
    let last = state.history.back().map_or("", |entry| &entry.why);
    match retry::SWITCHOVER.pause(attempts) {
        None => Err(Reason::RetryLimitReached.tag(format!(
            "{attempts} switchovers to this member failed ({last}). The cluster's data are unchanged: run `regentctl switchover \
             --to {}`, then repeat the command",
            preflight.shared.me
        ))),
        Some(pause) if elapsed < pause => {
            Ok(Some(format!("attempt {attempts} failed ({last}); pausing for {} s", pause.as_secs())))
        }
        Some(_) => {
            // The swap closes all sessions and empties the cache anyway.
            let mut policy = preflight.shared.switchover_policy();
            (policy.warm_timeout, policy.keep_sessions) = (Duration::ZERO, false);
            let prepared = switchover::check_and_prepare(preflight, Some(preflight.shared.me), policy).await;
            Ok(prepared.err().map(|obstacle| obstacle.to_string()))
        }
    }
}

/// Commits the data swap through Raft and waits for the member to execute it ([`regent_core::state::Restoring`]).
async fn swap_data(shared: &Shared, job: &RestoreJob) -> Result<(), String> {
    let (swap, ticket) = (job.swap(shared), Ticket { since: job.prior_swaps.unwrap_or_default(), life: job.incarnation });
    let deadline = Instant::now() + SWAP_TIMEOUT + Duration::from_secs(job.upgrade_limit_s.unwrap_or(0).into());
    let mut reason = String::new();
    while Instant::now() < deadline {
        let state = shared.state();
        match state.operations.log.get(job.id).filter(|found| !found.is_running()) {
            Some(ended) if ended.status == Status::Done => return Ok(()),
            // Otherwise the swap of a later restore could pass for this one's.
            Some(ended) if !ended.committed => return Err(error_of(ended.status, &ended.step)),
            _ => {}
        }
        match swap.advance(&state, ticket) {
            Next::Wait => {}
            Next::Done => return Ok(()),
            Next::Refused(reason) => return Err(reason),
            Next::Cancelled => {
                let current = status(&shared.agent_dir, &shared.exchange_dir);
                let output =
                    current.map(|current| current.said).filter(|output| job.upgrade_limit_s.is_some() && !output.is_empty());
                let reason = output.map_or_else(|| "see the agent log".to_owned(), |output| last_line(&output));
                return Err(format!("the data swap was cancelled: the cluster's data are unchanged; {reason}"));
            }
            Next::Propose(command) => {
                // The command names the epoch, so it is refused if the primary has changed since this confirmation.
                let commit = record::commit(shared, job.id, "replacing the data", PROGRESS_TIMEOUT).await;
                reason = match commit {
                    Ok(()) => propose(shared, *command).await,
                    Err(error @ RecordError::Unconfirmed(_)) => error.to_string(),
                    // An agent that was catching up may have missed its own swap.
                    Err(_) if shared.state().lives > ticket.since => continue,
                    Err(RecordError::Refused(Refusal::Ended { status, reason, .. })) => return Err(error_of(status, &reason)),
                    Err(refusal) => return Err(error_of(Status::Failed, &refusal.to_string())),
                };
            }
        }
        sleep(POLL_INTERVAL / 2).await;
    }
    if let Some(restoring) = shared.state().restoring.clone() {
        let _best_effort = shared.consensus().propose(Command::EndRestore { number: restoring.number }, PROPOSE_TIMEOUT).await;
    }
    Err(format!("the data swap timed out: {reason}"))
}

/// Returns why the command may not have been applied, or nothing.
async fn propose(shared: &Shared, command: Command) -> String {
    match shared.consensus().propose(command, PROPOSE_TIMEOUT).await {
        Ok(Applied::Rejected(rejection)) => rejection.to_string(),
        Ok(_) => String::new(),
        Err(error) => error.to_string(),
    }
}
