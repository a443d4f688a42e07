//! Prepares a planned switchover while the primary keeps serving. Any agent can lead this.
//!
//! ```text
//!   warm the targets ──► survey and park the proxies' sessions ──► early drain ──► RequestSwitchover
//! ```
//!
//! Each stage continues only while its requester keeps asking, so an abandoned request changes nothing.

pub(crate) mod primary;
pub(crate) mod requested;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use regent_api::ActError;
use regent_core::preflight::promotion_targets;
use regent_core::state::Command;
use regent_core::switchover::Policy;
use regent_core::{EngineKind, Epoch, MemberId, Reason};
use regent_proxyapi::DRAIN_BUDGET;
use regent_proxyapi::maintenance::{IDLE_SESSIONS_TIMEOUT, PARK_TIMEOUT};
use serde_json::Value;
use tokio::time::Instant;

use crate::frontend::backend;
use crate::operations::peer::{self, Request};
use crate::server::preflight::Preflight;
use crate::shared::Shared;
use crate::warming::Progress;

/// How long a member waits for a stage to complete before it reports progress.
pub(crate) const POLL_WAIT: Duration = Duration::from_secs(1);
/// The controller repeats its request every 5 s.
pub(crate) const ABANDONED_AFTER: Duration = Duration::from_secs(15);

/// A preparation takes longer only if it keeps starting over, because each of its stages gives up in time.
pub(crate) fn preparation_limit(policy: Policy) -> Duration {
    let survey = policy.drain_timeout + IDLE_SESSIONS_TIMEOUT;
    policy.warm_timeout + survey + PARK_TIMEOUT + Duration::from_secs(30)
}

/// Why a switchover must not be requested now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    /// It would fail, or stall writes.
    #[error("{0}")]
    Blocked(String),
    /// The preparation continues if it is asked again soon. It has its own deadlines.
    #[error("{0}")]
    Preparing(String),
    /// It would close sessions that must be kept. They may have been held for a whole drain.
    #[error("{0}")]
    Aborted(String),
}

/// Checks and prepares a switchover that an agent has decided on. After a success sessions may be held, so request it at once.
pub(crate) async fn check_and_prepare(preflight: &Preflight, to: Option<MemberId>, policy: Policy) -> Result<(), Obstacle> {
    if let Some(obstacle) = preflight.check_all(to).await {
        return Err(Obstacle::Blocked(obstacle));
    }
    let shared = &preflight.shared;
    let prepared = async {
        poll_for(shared, to, policy, POLL_WAIT).await?;
        drain_early(shared, policy).await
    };
    prepared.await.map_err(|error| match error {
        ActError::NotReady(stage) => Obstacle::Preparing(stage),
        other => Obstacle::Aborted(other.to_string()),
    })
}

/// Requests a switchover that loses no data.
pub(crate) async fn propose(shared: &Shared, epoch: Epoch, to: Option<MemberId>, reason: &str) -> Result<Value, ActError> {
    backend::propose(shared, Command::RequestSwitchover { epoch, to, allow_data_loss: false, reason: reason.to_owned() }).await
}

/// A clause that names the rows that a switchover would discard, or nothing.
pub(crate) async fn unlogged_warning(shared: &Shared) -> String {
    let state = shared.state();
    let tables = match state.primary.as_ref().filter(|_| state.engine() == Some(EngineKind::Postgres)) {
        Some(primary) if primary.member == shared.me => own_unlogged_tables(shared).await,
        Some(primary) => {
            peer::call_other(shared, primary.member, Request::UnloggedTables, 2 * POLL_WAIT).await.unwrap_or_default()
        }
        None => Vec::new(),
    };
    if tables.is_empty() { String::new() } else { format!(" (a switchover empties the unlogged tables {})", tables.join(", ")) }
}

/// A warning is not worth a long wait, so the list is empty if the server is slow.
pub(crate) async fn own_unlogged_tables(shared: &Shared) -> Vec<String> {
    let Some(administration) = shared.operations.engine.as_ref().and_then(|engine| engine.administration()) else {
        return Vec::new();
    };
    tokio::time::timeout(POLL_WAIT, administration.unlogged_tables(POLL_WAIT)).await.ok().and_then(Result::ok).unwrap_or_default()
}

/// Advances the preparation for about `time`. Fails with [`Reason::Preparing`] if it is not complete by then.
pub(crate) async fn poll_for(shared: &Arc<Shared>, to: Option<MemberId>, policy: Policy, time: Duration) -> Result<(), ActError> {
    let deadline = Instant::now() + time;
    repeat_until(deadline, || poll_warming(shared, to, policy)).await?;
    repeat_until(deadline, || poll_proxies(shared, to, policy)).await
}

async fn repeat_until<F: Future<Output = Result<(), ActError>>>(deadline: Instant, poll: impl Fn() -> F) -> Result<(), ActError> {
    loop {
        match poll().await {
            Err(ActError::NotReady(_)) if Instant::now() < deadline => {}
            result => return result,
        }
    }
}

/// For a requester that cannot wait long: gives each stage about `limit`.
pub(crate) async fn prepare_within(
    shared: &Arc<Shared>,
    to: Option<MemberId>,
    policy: Policy,
    limit: Duration,
) -> Result<(), ActError> {
    let _still_cold = repeat_until(Instant::now() + limit, || poll_warming(shared, to, policy)).await;
    match repeat_until(Instant::now() + limit, || poll_proxies(shared, to, policy)).await {
        Err(ActError::NotReady(_)) => Ok(()),
        result => result,
    }
}

/// Holds the proxies' sessions now, unless the default drain will do. That one is part of the demotion. The caller must request
/// the switchover at once.
pub(crate) async fn drain_early(shared: &Arc<Shared>, policy: Policy) -> Result<(), ActError> {
    if !policy.keep_sessions && policy.drain_timeout == DRAIN_BUDGET {
        return Ok(());
    }
    let limit = primary::CHECKPOINT_TIMEOUT + policy.drain_timeout + 2 * POLL_WAIT;
    ask_primary(shared, Request::DrainProxies(policy), policy, limit).await
}

/// A target that fails or does not answer is no reason to wait.
async fn poll_warming(shared: &Arc<Shared>, to: Option<MemberId>, policy: Policy) -> Result<(), ActError> {
    let is_wanted = policy.warming_enabled && !policy.warm_timeout.is_zero();
    let targets: Vec<_> = promotion_targets(&shared.state(), to).filter(|_| is_wanted).collect();
    let describe = |id| async move {
        let progress: Option<Progress> = peer::call(shared, id, Request::Warm, 2 * POLL_WAIT).await.ok()?;
        let (Progress { waited, percent, read_bytes }, name) = (progress?, shared.name_of(id));
        let (left, mib) = (policy.warm_timeout.checked_sub(waited)?.as_secs(), read_bytes >> 20);
        Some(format!("warming the cache of {name}: {percent} %, {mib} MiB read, at most {left} s left"))
    };
    let pending: Vec<_> = join_all(targets.into_iter().map(describe)).await.into_iter().flatten().collect();
    if pending.is_empty() { Ok(()) } else { Err(ActError::NotReady(Reason::Preparing.tag(pending.join("; ")))) }
}

async fn poll_proxies(shared: &Arc<Shared>, to: Option<MemberId>, policy: Policy) -> Result<(), ActError> {
    ask_primary(shared, Request::PrepareProxies { to, policy }, policy, 3 * POLL_WAIT).await
}

async fn ask_primary(shared: &Arc<Shared>, request: Request, policy: Policy, limit: Duration) -> Result<(), ActError> {
    let Some(primary) = shared.state().primary.as_ref().map(|primary| primary.member) else { return Ok(()) };
    let refused =
        |reason: String| Err(ActError::Conflict(Reason::SessionsWouldClose.tag(format!("the switchover was aborted: {reason}"))));
    match peer::call(shared, primary, request, limit).await {
        Ok(primary::Stage::Running(progress)) => Err(ActError::NotReady(Reason::Preparing.tag(progress))),
        Ok(primary::Stage::Refused(reason)) => refused(reason),
        Err(error) if policy.keep_sessions => refused(format!("the primary cannot check the proxies' sessions: {error}")),
        // An older agent drains the proxies during its demotion.
        Ok(primary::Stage::Done) | Err(_) => Ok(()),
    }
}
