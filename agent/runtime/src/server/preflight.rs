//! Runs the checks before a switchover ([`regent_core::preflight`]), and answers other agents' check requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use regent_api::ActError;
use regent_consensus::CallError;
use regent_core::member::Input;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::preflight::{self, CHECK_TIMEOUT, Check, Readiness};
use regent_core::state::Phase;
use regent_core::{MemberId, Position};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Status};
use regent_proxyapi::DRAIN_BUDGET;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::reachability;
use crate::data::log_retention;
use crate::event_loop::Event;
use crate::shared::Shared;
use crate::switchover;

const POLL: Duration = Duration::from_millis(25);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay between repeated checks while the primary is shutting down.
const RETRY_DELAY: Duration = Duration::from_millis(200);
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_LISTED_WRITERS: usize = 3;

/// Runs the switchover checks. `engine` is `None` on a witness.
#[derive(Clone)]
pub(crate) struct Preflight {
    pub(crate) shared: Arc<Shared>,
    pub(crate) engine: Option<Arc<dyn DatabaseEngine>>,
}

impl Preflight {
    /// What would stall a switchover to `to`, or to the best candidate. The Raft leader decides whether it is allowed at all.
    pub(crate) async fn stall_reason(&self, to: Option<MemberId>) -> Option<String> {
        let state = self.shared.state();
        let replicas = preflight::replicas(&state, to);
        let primary = state.primary.as_ref().filter(|primary| primary.phase == Phase::Serving && !replicas.is_empty())?.member;
        let position = match self.check_member(primary, Check::Primary).await? {
            Readiness::Ready(position) => position,
            Readiness::Blocked(reason) => return Some(preflight::describe(&state, primary, &reason)),
        };
        let mut checks = JoinSet::new();
        for id in replicas {
            let (this, check) = (self.clone(), Check::Replica(position.clone()));
            checks.spawn(async move { (id, this.check_member(id, check).await) });
        }
        let mut blocked = BTreeMap::new();
        for (id, readiness) in checks.join_all().await {
            if let Some(Readiness::Blocked(reason)) = readiness {
                blocked.insert(id, reason);
            }
        }
        preflight::blocker(&state, to, &blocked)
    }

    /// Runs all checks of `regentctl switchover` for a switchover that the agent initiates. Returns the first problem.
    pub(crate) async fn check_all(&self, to: Option<MemberId>) -> Option<String> {
        let leader = self.shared.consensus().leadership().borrow().leader;
        let Some(leader) = leader else { return Some("there is no Raft leader".to_owned()) };
        match self.refusal_reason(leader, to).await {
            Ok(None) => self.stall_reason(to).await,
            Ok(obstacle) => obstacle,
            Err(error) => Some(error.to_string()),
        }
    }

    /// Why a switchover would fail. `--force` overrides a [`Self::stall_reason`], but not this reason.
    pub(crate) async fn refusal_reason(&self, leader: MemberId, to: Option<MemberId>) -> Result<Option<String>, ActError> {
        if let Some(obstacle) = self.query_leader(leader, to).await? {
            return Ok(Some(obstacle));
        }
        let state = self.shared.state();
        let targets: Vec<MemberId> = preflight::promotion_targets(&state, to).collect();
        let problems = join_all(targets.iter().map(|id| reachability::probe_from_peers(&self.shared, *id))).await;
        // One reachable target is enough.
        let problems: Option<Vec<String>> =
            targets.iter().zip(problems).map(|(id, problem)| Some(preflight::describe(&state, *id, &problem?))).collect();
        Ok(problems.filter(|problems| !problems.is_empty()).map(|problems| problems.join("; ")))
    }

    async fn query_leader(&self, leader: MemberId, to: Option<MemberId>) -> Result<Option<String>, ActError> {
        if leader == self.shared.me {
            let (sender, receiver) = oneshot::channel();
            self.shared.send(Event::CheckSwitchover(to, sender)).await;
            let reply = timeout(LEADER_TIMEOUT, receiver).await;
            return reply.ok().and_then(Result::ok).ok_or_else(|| ActError::Unavailable("the agent did not answer".to_owned()));
        }
        match self.shared.consensus().call(leader, PeerRequest::SwitchoverObstacle(to), LEADER_TIMEOUT).await {
            Ok(PeerReply::Obstacle(obstacle)) => Ok(obstacle),
            Ok(other) => Err(ActError::Unavailable(format!("the leader {leader} answered {other:?}"))),
            Err(error) => Err(ActError::Unavailable(format!("the leader {leader} did not answer: {error}"))),
        }
    }

    /// Requests the primary's shutdown within `budget`, but first spends up to half of that time to prepare a switchover that
    /// does not stall writes.
    pub(crate) async fn leave_when_ready(self, budget: Duration) {
        let started = Instant::now();
        let mut policy = self.shared.switchover_policy();
        // A shutdown cannot be aborted.
        (policy.keep_sessions, policy.drain_timeout) = (false, policy.drain_timeout.min(DRAIN_BUDGET.max(budget / 4)));
        let ready = async {
            let _never_refused = switchover::prepare_within(&self.shared, None, policy, budget / 6).await;
            while self.stall_reason(None).await.is_some() {
                sleep(RETRY_DELAY).await;
            }
        };
        if timeout(budget / 2, ready).await.is_err() {
            tracing::warn!("A switchover may stall writes, but this member has to stop");
        } else if self.shared.state().databases().count() > 1 {
            let _drains_later = timeout(budget / 3, switchover::drain_early(&self.shared, policy)).await;
        }
        let budget = budget.saturating_sub(started.elapsed());
        self.shared.send(Event::Member(Box::new(Input::Leave { patience: budget }))).await;
    }

    /// `None`: the member's agent is too old to check.
    async fn check_member(&self, member: MemberId, check: Check) -> Option<Readiness> {
        if member == self.shared.me {
            return Some(check_local(&self.shared, self.engine.as_deref(), check).await);
        }
        match self
            .shared
            .consensus()
            .call(member, PeerRequest::Preflight(check), self.shared.deadline(CHECK_TIMEOUT + QUERY_TIMEOUT))
            .await
        {
            Ok(PeerReply::Preflight(readiness)) => Some(readiness),
            Ok(_) | Err(CallError::Refused { .. }) => None,
            Err(error) => Some(Readiness::Blocked(format!("its agent does not answer ({error})"))),
        }
    }
}

pub(crate) async fn check_local(shared: &Shared, engine: Option<&dyn DatabaseEngine>, check: Check) -> Readiness {
    let Some(engine) = engine else { return Readiness::Blocked("a witness has no database".to_owned()) };
    let checked = match check {
        Check::Primary => check_primary(shared, engine).await,
        Check::Replica(position) => check_replica(shared, engine, &position).await,
    };
    checked.unwrap_or_else(|error| Readiness::Blocked(format!("its server does not answer ({error})")))
}

/// Waits for the writes that are running now, as a demotion would, but without holding up new ones.
async fn check_primary(shared: &Shared, engine: &dyn DatabaseEngine) -> Result<Readiness, EngineError> {
    let deadline = Instant::now() + shared.deadline(CHECK_TIMEOUT);
    // Record the disabled scheduled events now, so that the new primary leaves them disabled. A maintenance script may have just
    // disabled one.
    super::scheduled_events::record_disabled(engine).await;
    let mut writers = engine.demotion_blockers(shared.deadline(QUERY_TIMEOUT)).await?;
    while !writers.is_empty() && Instant::now() < deadline {
        sleep(POLL).await;
        let before = std::mem::replace(&mut writers, engine.demotion_blockers(shared.deadline(QUERY_TIMEOUT)).await?);
        writers.retain(|writer| before.iter().any(|earlier| earlier.key == writer.key));
    }
    let blocking: Vec<_> = writers
        .into_iter()
        .filter(|writer| writer.is_lasting)
        .map(|writer| writer.description)
        .take(MAX_LISTED_WRITERS)
        .collect();
    if blocking.is_empty() {
        return Ok(Readiness::Ready(engine.status(shared.deadline(QUERY_TIMEOUT)).await?.position));
    }
    Ok(Readiness::Blocked(blocking.join(", ")))
}

async fn check_replica(shared: &Shared, engine: &dyn DatabaseEngine, position: &Position) -> Result<Readiness, EngineError> {
    let deadline = Instant::now() + shared.deadline(CHECK_TIMEOUT);
    loop {
        let status = engine.status(shared.deadline(QUERY_TIMEOUT)).await?;
        if status.position.contains(position) && status.applied() >= Some(position.amount()) {
            if let Some(reason) = log_retention::archive_obstacle(shared, engine, &status.position).await? {
                return Ok(Readiness::Blocked(reason.to_owned()));
            }
            return Ok(Readiness::Ready(status.position));
        }
        if Instant::now() >= deadline {
            return Ok(Readiness::Blocked(lag_reason(&status, &engine.replay_blockers(shared.deadline(QUERY_TIMEOUT)).await?)));
        }
        sleep(POLL).await;
    }
}

fn lag_reason(status: &Status, blockers: &[String]) -> String {
    let Some(receiver) = &status.receiver else { return "it does not replicate yet".to_owned() };
    let size = |bytes: u64| format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20));
    match (receiver.unapplied, receiver.unapplied_bytes) {
        _ if !blockers.is_empty() => format!("replay is blocked, probably by {}", blockers.join(" or ")),
        _ if !receiver.error.is_empty() => format!("replication fails ({})", receiver.error),
        (Some(count @ 1..), Some(bytes)) => format!("{count} transaction(s), {} left to apply", size(bytes)),
        (None, Some(bytes @ 1..)) => format!("{} of WAL left to replay", size(bytes)),
        (None, None) => "replication is delayed on purpose".to_owned(),
        _ => "it has not received the latest transactions yet".to_owned(),
    }
}
