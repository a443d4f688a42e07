//! The primary's part of the preparation. Proxies take these steps only from the primary's agent.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use regent_api::ProxySessions;
use regent_core::preflight::promotion_targets;
use regent_core::switchover::Policy;
use regent_core::{Epoch, MemberId};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::requested::Requested;
use super::{ABANDONED_AFTER, POLL_WAIT};
use crate::shared::Shared;

pub(super) const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);
const SESSIONS_NAMED_MAX: usize = 3;

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    Running(String),
    Done,
    Refused(String),
}

/// The running preparation of the proxies.
#[derive(Default)]
pub(crate) struct Preparation {
    job: Mutex<Option<Job>>,
    polled: Notify,
    requested: Mutex<Option<Requested>>,
}

type Request = (Epoch, Option<MemberId>, Policy);

struct Job {
    request: Request,
    stage: watch::Receiver<Stage>,
    _cancel: DropGuard,
}

impl Preparation {
    /// The switchover whose requester this agent has told to ask again.
    pub(super) fn requested(&self) -> MutexGuard<'_, Option<Requested>> {
        self.requested.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A drain ends the preparation, so that another attempt begins anew.
    pub(crate) fn cancel(&self) {
        *self.job.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// Starts the preparation unless it runs, and waits briefly for its end.
pub(crate) async fn prepare(shared: &Arc<Shared>, to: Option<MemberId>, policy: Policy) -> Stage {
    let request = (shared.state().epoch, to, policy);
    let mut stage = {
        let mut job = shared.preparation.job.lock().unwrap_or_else(PoisonError::into_inner);
        job.take_if(|job| job.request != request || job.stage.has_changed().is_err());
        job.get_or_insert_with(|| start(Arc::clone(shared), request)).stage.clone()
    };
    shared.preparation.polled.notify_waiters();
    drop(timeout(POLL_WAIT, stage.wait_for(|stage| !matches!(stage, Stage::Running(_)))).await);
    let stage = stage.borrow().clone();
    if matches!(stage, Stage::Refused(_)) {
        shared.preparation.cancel();
    }
    stage
}

fn start(shared: Arc<Shared>, request: Request) -> Job {
    let (sender, stage) = watch::channel(Stage::Running("checking the proxies' sessions".to_owned()));
    let cancel = CancellationToken::new();
    let job = Job { request, stage, _cancel: cancel.clone().drop_guard() };
    crate::task::spawn(warn_of_unlogged_tables(Arc::clone(&shared)));
    crate::task::spawn(async move {
        tokio::select! {
            () = run(&shared, request, &sender) => {}
            () = async { while timeout(ABANDONED_AFTER, shared.preparation.polled.notified()).await.is_ok() {} } => {}
            () = cancel.cancelled() => {}
        }
    });
    job
}

/// Every planned switchover passes here, also that of a shutdown, which has no requester to warn.
async fn warn_of_unlogged_tables(shared: Arc<Shared>) {
    let tables = super::own_unlogged_tables(&shared).await.join(", ");
    if !tables.is_empty() {
        tracing::warn!(tables, "The switchover will empty unlogged tables");
    }
}

async fn run(shared: &Shared, (_, to, policy): Request, stage: &watch::Sender<Stage>) {
    // A survey holds no session, so most refusals disturb nobody.
    if policy.keep_sessions
        && let Some(reason) = loss(&shared.proxies.survey_sessions(policy.drain_timeout).await)
    {
        stage.send_replace(Stage::Refused(reason));
        return stage.closed().await;
    }
    stage.send_replace(Stage::Running("saving the proxies' idle sessions".to_owned()));
    // The Raft leader prefers the same replica if all have caught up.
    let state = shared.state();
    let successor = promotion_targets(&state, to).min_by_key(|id| Reverse(state.members.get(id).map(|info| info.tags.priority)));
    let _parked = shared.proxies.park(successor).await;
    stage.send_replace(Stage::Done);
    stage.closed().await;
}

pub(crate) async fn drain(shared: &Shared, policy: Policy) -> Stage {
    let Some(engine) = shared.operations.engine.as_ref().filter(|_| shared.proxies.any()) else { return Stage::Done };
    if let Err(error) = engine.prepare_stop(CHECKPOINT_TIMEOUT).await {
        tracing::debug!(%error, "The demotion may be slow");
    }
    let judge = |proxies: &[ProxySessions]| loss(proxies).filter(|_| policy.keep_sessions);
    let refusal = shared.proxies.drain_early(policy.drain_timeout, judge).await;
    shared.preparation.cancel();
    refusal.map_or(Stage::Done, Stage::Refused)
}

/// Describes the sessions that would be closed.
fn loss(proxies: &[ProxySessions]) -> Option<String> {
    let describe = |proxy: &ProxySessions| {
        let sessions =
            proxy.listed.iter().take(SESSIONS_NAMED_MAX).map(|each| format!(", session {} because {}", each.id, each.detail));
        match proxy.answered {
            true => {
                format!("proxy {} would close {} of its sessions{}", proxy.name, proxy.unmovable, sessions.collect::<String>())
            }
            false => format!("proxy {} still has a running statement, or does not answer", proxy.name),
        }
    };
    let losses: Vec<_> = proxies.iter().filter(|proxy| !proxy.answered || proxy.unmovable > 0).map(describe).collect();
    (!losses.is_empty()).then(|| losses.join("; ").replace(char::is_control, " "))
}
