//! Change data capture (CDC): enables it by a rolling restart, and warns about consumers that hold disk space.
//!
//! ```text
//!   setting ─► each agent polls the others every few seconds ─► replicas restart their servers, one after the other
//!                                                           ─► the primary switches over, and its server restarts as a replica
//! ```

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use futures_util::future::join_all;
use regent_core::capture::{RolloutState, ServerCdc, Step, next_step};
use regent_core::health::Health;
use regent_core::message::{PeerReply, PeerRequest, Role};
use regent_core::retry::CDC_RESTART;
use regent_core::state::{Command, HistoryEntry, Outcome};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{ClusterState, MemberId, Reason};
use regent_engine::postgres::CdcHealth;
use regent_engine::traits::DatabaseEngine;
use regent_supervisor::protocol::Rpc;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::frontend::conditions::Source;
use crate::operations::restart::own_turn;
use crate::server::preflight::Preflight;
use crate::shared::Shared;
use crate::switchover::{self, Obstacle};
use crate::tick;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const SQL_TIMEOUT: Duration = Duration::from_secs(5);
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for a replica's clean shutdown, after which its server is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The CDC state reported to other members and to operators.
#[derive(Default)]
pub(crate) struct CdcStatus {
    server_health: RwLock<CdcHealth>,
    /// What the rolling restart waits for.
    blocker: RwLock<Option<String>>,
}

struct CdcManager {
    shared: Arc<Shared>,
    engine: Arc<dyn DatabaseEngine>,
    state: watch::Receiver<Arc<ClusterState>>,
    /// The step that the previous poll chose.
    previous_step: Step,
    last_attempt: Option<Instant>,
    attempts: u32,
}

/// Passes the CDC setting to the engine and spawns the polling task. Must be called before the server's first start.
pub(crate) fn start(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>, state: watch::Receiver<Arc<ClusterState>>) {
    let Some(wal) = engine.wal_retention() else { return };
    wal.set_cdc_enabled(state.borrow().settings.change_data_capture);
    let (shared, engine) = (Arc::clone(shared), Arc::clone(engine));
    let mut manager = CdcManager { shared, engine, state, previous_step: Step::Done, last_attempt: None, attempts: 0 };
    crate::task::spawn(async move {
        loop {
            tick::sleep(POLL_INTERVAL).await;
            manager.poll().await;
        }
    });
}

impl CdcStatus {
    pub(crate) fn view(&self) -> Option<Box<ServerCdc>> {
        Some(Box::new(self.server_health.read().unwrap_or_else(PoisonError::into_inner).capture.clone()))
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.server_health.read().unwrap_or_else(PoisonError::into_inner).warnings.clone();
        warnings.extend(self.blocker.read().unwrap_or_else(PoisonError::into_inner).clone());
        warnings
    }

    fn set_blocker(&self, blocker: Option<String>) {
        *self.blocker.write().unwrap_or_else(PoisonError::into_inner) =
            blocker.map(|blocker| format!("change data capture waits for {blocker}"));
    }
}

impl CdcManager {
    async fn poll(&mut self) {
        let enabled = self.state.borrow().settings.change_data_capture;
        let Some(wal) = self.engine.wal_retention() else { return };
        wal.set_cdc_enabled(enabled);
        if !self.shared.server_up.load(Relaxed) {
            return;
        }
        match wal.check_cdc_consumers(SQL_TIMEOUT).await {
            Ok(Some(health)) => {
                self.shared.conditions.record(Source::CdcConsumers, health.trouble.as_ref());
                *self.shared.cdc.server_health.write().unwrap_or_else(PoisonError::into_inner) = health;
            }
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(%error, "Cannot list the CDC consumers");
                return;
            }
        }
        if enabled {
            self.advance().await;
        } else {
            self.shared.cdc.set_blocker(None);
            self.attempts = 0;
            wal.set_replica_free_space(None);
        }
    }

    /// Advances the rolling restart that enables logical WAL on all servers.
    async fn advance(&mut self) {
        let state = self.state.borrow().clone();
        let members: Vec<MemberId> = state.databases().map(|(id, _)| id).collect();
        let views = join_all(members.iter().map(|member| self.view(*member))).await;
        let primary = state.primary.as_ref().map(|primary| primary.member);
        let replicas =
            views.iter().flatten().filter(|_| primary == Some(self.shared.me)).filter(|view| view.role == Role::Replica);
        if let Some(wal) = self.engine.wal_retention() {
            wal.set_replica_free_space(replicas.filter_map(|view| Some(view.volume?.free_bytes)).min());
        }
        let all: Vec<RolloutState> =
            members.iter().zip(&views).map(|(member, view)| member_state(*member, primary, view.as_ref())).collect();
        let next = next_step(self.shared.me, &all);
        if next == Step::Done {
            self.attempts = 0;
        }
        if next == Step::Done || state.paused {
            let blocker = "the cluster to be resumed: this server needs a restart".to_owned();
            self.shared.cdc.set_blocker((next != Step::Done).then_some(blocker));
            return;
        }
        if CDC_RESTART.is_exhausted(self.attempts) {
            let blocker = format!("a manual restart of this member, after {} automatic attempts", self.attempts);
            self.shared.cdc.set_blocker(Some(Reason::RetryLimitReached.tag(blocker)));
            return;
        }
        if state.is_standby()
            || state.switchover.is_some()
            || state.restoring.is_some()
            || state.operations.restart.running
            || self.last_attempt.is_some_and(|at| !CDC_RESTART.allows(self.attempts, at.elapsed()))
        {
            return;
        }
        // Reports may be stale, so two consecutive polls must choose the same step.
        if std::mem::replace(&mut self.previous_step, next.clone()) != next {
            return;
        }
        self.shared.cdc.set_blocker(describe_blocker(&next, self.last_attempt.and_then(|_| state.history.back())));
        self.execute(next, &state).await;
    }

    async fn execute(&mut self, next: Step, state: &ClusterState) {
        if matches!(next, Step::Done | Step::Wait(_)) {
            return;
        }
        if let Err(error) = own_turn::check_unlogged_tables(&self.shared).await {
            return self.shared.cdc.set_blocker(Some(format!("the primary's restart: {error:#}")));
        }
        if next == Step::Restart {
            self.restart_server().await;
        } else if !self.switch_over(state).await {
            return;
        }
        self.last_attempt = Some(Instant::now());
        self.attempts += 1;
    }

    /// Returns whether this was an attempt, which may have held the clients' sessions.
    async fn switch_over(&self, state: &ClusterState) -> bool {
        let preflight = Preflight { shared: Arc::clone(&self.shared), engine: Some(Arc::clone(&self.engine)) };
        if let Err(obstacle) = switchover::check_and_prepare(&preflight).await {
            self.shared.cdc.set_blocker(Some(format!("a switchover, as the primary's server needs a restart: {obstacle}")));
            return matches!(obstacle, Obstacle::Aborted(_));
        }
        let reason = "change data capture: the primary's server needs a restart".to_owned();
        let command = Command::RequestSwitchover { epoch: state.epoch, to: None, allow_data_loss: false, reason };
        if let Err(error) = self.shared.consensus().propose(command, PROPOSE_TIMEOUT).await {
            tracing::warn!(%error, "Cannot switch over for change data capture yet");
        }
        true
    }

    async fn restart_server(&self) {
        tracing::info!("Restarting the server to enable change data capture");
        let _evacuated = own_turn::evacuate(&self.shared).await;
        let kill_after_ms = u64::try_from(STOP_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
        let stop = Rpc::Stop { how: self.engine.stop_mode(), kill_after_ms };
        if let Err(error) = self.shared.host().call_supervisor(stop, STOP_TIMEOUT + SQL_TIMEOUT).await {
            tracing::warn!(%error, "Cannot restart the server for change data capture yet");
        }
    }

    async fn view(&self, member: MemberId) -> Option<MemberView> {
        if member == self.shared.me {
            let snapshot = self.shared.status();
            return Some(snapshot.0.clone());
        }
        match self.shared.consensus().call(member, PeerRequest::MemberStatus, RPC_TIMEOUT).await {
            Ok(PeerReply::Member(view)) => Some(*view),
            _ => None,
        }
    }
}

/// A member's state in the rolling restart. It counts as unhealthy only if restarting another server would be unsafe, and not for
/// problems such as an absent CDC consumer or an invalid file.
fn member_state(member: MemberId, primary: Option<MemberId>, view: Option<&MemberView>) -> RolloutState {
    let capture = view.and_then(|view| view.capture.as_ref());
    let is_up = |view: &MemberView| Health::of(view, &ClusterView::default()).has_all_data.is_yes();
    RolloutState {
        member,
        serves: primary == Some(member),
        well: view.is_some_and(is_up) && capture.is_some_and(|capture| capture.attached),
        logical: capture.is_some_and(|capture| capture.logical),
    }
}

/// Describes what `next` waits for. `last` is the most recent promotion or promotion attempt.
fn describe_blocker(next: &Step, last: Option<&HistoryEntry>) -> Option<String> {
    match next {
        Step::Wait(members) => Some(members.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
        Step::HandOver => {
            let aborted = last.filter(|entry| entry.outcome == Outcome::GivenUp)?;
            Some(format!("a switchover, as the primary's server needs a restart; the last one was aborted: {}", aborted.why))
        }
        Step::Done | Step::Restart => None,
    }
}

#[cfg(test)]
mod tests {
    use regent_core::capture::ServerCdc;
    use regent_core::message::ServerStatus;

    use super::*;

    #[test]
    fn restart_is_blocked_by_a_detached_replica_but_not_by_a_warning() {
        let capture = |attached| Some(Box::new(ServerCdc { attached, ..ServerCdc::default() }));
        let view = MemberView {
            role: Role::Replica,
            server: ServerStatus::Running,
            why_not: "a CDC consumer is disconnected".to_owned(),
            capture: capture(true),
            ..MemberView::default()
        };
        let is_healthy = |view: &MemberView| member_state(MemberId(2), Some(MemberId(1)), Some(view)).well;
        assert!(is_healthy(&view));
        assert!(!is_healthy(&MemberView { capture: capture(false), ..view.clone() }));
        assert!(!is_healthy(&MemberView { server: ServerStatus::Starting, ..view }));
    }

    #[test]
    fn blocker_message_lists_the_awaited_members() {
        assert_eq!(describe_blocker(&Step::Wait(vec![MemberId(2), MemberId(3)]), None).as_deref(), Some("m2, m3"));
        assert_eq!(describe_blocker(&Step::HandOver, None), None);
    }
}
