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
use regent_core::capture::{Capture, Standing, Step, next_step};
use regent_core::message::{PeerReply, PeerRequest, Role, ServerStatus};
use regent_core::retry::CDC_RESTART;
use regent_core::state::{Command, HistoryEntry, Outcome};
use regent_core::view::MemberView;
use regent_core::{ClusterState, MemberId, Reason};
use regent_engine::postgres::Changes;
use regent_engine::traits::DatabaseEngine;
use regent_supervisor::protocol::Ask;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::frontend::conditions::Source;
use crate::server::preflight::Preflight;
use crate::shared::Shared;
use crate::tick;

/// Between two looks.
const LOOK: Duration = Duration::from_secs(2);
/// Longest question to the server, and to a member.
const SQL: Duration = Duration::from_secs(5);
const ASK: Duration = Duration::from_secs(1);
/// An orderly stop of a replica's server; then it is killed.
const STOP: Duration = Duration::from_secs(20);
const PROPOSE: Duration = Duration::from_secs(5);

/// What others and people are told.
#[derive(Default)]
pub(crate) struct CdcStatus {
    server: RwLock<Changes>,
    /// What the way there waits for.
    waits: RwLock<Option<String>>,
}

struct CdcManager {
    shared: Arc<Shared>,
    engine: Arc<dyn DatabaseEngine>,
    state: watch::Receiver<Arc<ClusterState>>,
    /// What the last look has found to be next, and when a step was taken.
    next: Step,
    taken: Option<Instant>,
    attempts: u32,
}

/// Begins before the server is started for the first time.
pub(crate) fn keep(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>, state: watch::Receiver<Arc<ClusterState>>) {
    let Some(wal) = engine.wal_retention() else { return };
    wal.want_changes(state.borrow().settings.change_data_capture);
    let (shared, engine) = (Arc::clone(shared), Arc::clone(engine));
    let mut keeper = CdcManager { shared, engine, state, next: Step::Done, taken: None, attempts: 0 };
    tokio::spawn(async move {
        loop {
            tick::rest(LOOK).await;
            keeper.turn().await;
        }
    });
}

// === impl CdcStatus ===

impl CdcStatus {
    pub(crate) fn view(&self) -> Option<Box<Capture>> {
        Some(Box::new(self.server.read().unwrap_or_else(PoisonError::into_inner).capture.clone()))
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut words = self.server.read().unwrap_or_else(PoisonError::into_inner).warnings.clone();
        words.extend(self.waits.read().unwrap_or_else(PoisonError::into_inner).clone());
        words
    }

    fn wait_for(&self, what: Option<String>) {
        *self.waits.write().unwrap_or_else(PoisonError::into_inner) =
            what.map(|what| format!("change data capture waits for {what}"));
    }
}

// === impl CdcManager ===

impl CdcManager {
    async fn turn(&mut self) {
        let wanted = self.state.borrow().settings.change_data_capture;
        let Some(wal) = self.engine.wal_retention() else { return };
        wal.want_changes(wanted);
        if !self.shared.server_up.load(Relaxed) {
            return;
        }
        match wal.changes(SQL).await {
            Ok(Some(changes)) => {
                self.shared.conditions.note(Source::Readers, changes.trouble.as_ref());
                *self.shared.changes.server.write().unwrap_or_else(PoisonError::into_inner) = changes;
            }
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(%error, "Cannot list the CDC consumers");
                return;
            }
        }
        if wanted {
            self.go_on().await;
        } else {
            self.shared.changes.wait_for(None);
            self.attempts = 0;
            wal.note_replicas_room(None);
        }
    }

    /// Towards servers that all write what is needed.
    async fn go_on(&mut self) {
        let state = self.state.borrow().clone();
        let members: Vec<MemberId> = state.databases().map(|(id, _)| id).collect();
        let views = join_all(members.iter().map(|member| self.view(*member))).await;
        let primary = state.primary.as_ref().map(|primary| primary.member);
        let replicas =
            views.iter().flatten().filter(|_| primary == Some(self.shared.me)).filter(|view| view.role == Role::Replica);
        if let Some(wal) = self.engine.wal_retention() {
            wal.note_replicas_room(replicas.filter_map(|view| Some(view.volume?.free_bytes)).min());
        }
        let all: Vec<Standing> =
            members.iter().zip(&views).map(|(member, view)| standing(*member, primary, view.as_ref())).collect();
        let next = next_step(self.shared.me, &all);
        if next == Step::Done {
            self.attempts = 0;
        }
        if next == Step::Done || state.paused {
            let what = "the cluster to be resumed: this server needs a restart".to_owned();
            self.shared.changes.wait_for((next != Step::Done).then_some(what));
            return;
        }
        if CDC_RESTART.is_exhausted(self.attempts) {
            let what = format!("a manual restart of this member, after {} automatic attempts", self.attempts);
            self.shared.changes.wait_for(Some(Reason::RetryLimitReached.tag(what)));
            return;
        }
        if state.stands_by()
            || state.switchover.is_some()
            || self.taken.is_some_and(|at| !CDC_RESTART.allows(self.attempts, at.elapsed()))
        {
            return;
        }
        // What somebody told may be a moment old: it must hold twice.
        if std::mem::replace(&mut self.next, next.clone()) != next {
            return;
        }
        self.shared.changes.wait_for(obstacle(&next, self.taken.and_then(|_| state.history.back())));
        self.take(next, &state).await;
    }

    async fn take(&mut self, next: Step, state: &ClusterState) {
        match next {
            Step::Done | Step::Wait(_) => return,
            Step::Restart => {
                tracing::info!("Restarting the server to enable change data capture");
                let kill_after_ms = u64::try_from(STOP.as_millis()).unwrap_or(u64::MAX);
                let stop = Ask::Stop { how: self.engine.stop_mode(), kill_after_ms };
                if let Err(error) = self.shared.host().ask(stop, STOP + SQL).await {
                    tracing::warn!(%error, "Cannot restart the server for change data capture yet");
                }
            }
            Step::HandOver => {
                let preflight = Preflight { shared: Arc::clone(&self.shared), engine: Some(Arc::clone(&self.engine)) };
                if let Some(objection) = preflight.objection(None).await {
                    self.shared
                        .changes
                        .wait_for(Some(format!("a switchover, as the primary's server needs a restart: {objection}")));
                    return;
                }
                let reason = "change data capture: the primary's server needs a restart".to_owned();
                let command = Command::RequestSwitchover { epoch: state.epoch, to: None, allow_data_loss: false, reason };
                if let Err(error) = self.shared.consensus().propose(command, PROPOSE).await {
                    tracing::warn!(%error, "Cannot switch over for change data capture yet");
                }
            }
        }
        self.taken = Some(Instant::now());
        self.attempts += 1;
    }

    async fn view(&self, member: MemberId) -> Option<MemberView> {
        if member == self.shared.me {
            let shot = self.shared.snapshot.read().unwrap_or_else(PoisonError::into_inner);
            return Some(shot.0.clone());
        }
        match self.shared.consensus().call(member, PeerRequest::MemberStatus, ASK).await {
            Ok(PeerReply::Member(view)) => Some(*view),
            _ => None,
        }
    }
}

/// Only what a restart of another server would harm counts: not a reader that is away, nor a file that is wrong.
fn standing(member: MemberId, primary: Option<MemberId>, view: Option<&MemberView>) -> Standing {
    let capture = view.and_then(|view| view.capture.as_ref());
    let works = |view: &MemberView| matches!(view.role, Role::Primary | Role::Replica) && view.server == ServerStatus::Running;
    Standing {
        member,
        serves: primary == Some(member),
        well: view.is_some_and(works) && capture.is_some_and(|capture| capture.attached),
        logical: capture.is_some_and(|capture| capture.logical),
    }
}

/// What people are told that it waits for. `last`: what the last appointment, or attempt at one, came to.
fn obstacle(next: &Step, last: Option<&HistoryEntry>) -> Option<String> {
    match next {
        Step::Wait(members) => Some(members.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
        Step::HandOver => {
            let given_up = last.filter(|entry| entry.outcome == Outcome::GivenUp)?;
            Some(format!("a switchover, as the primary's server needs a restart; the last one was aborted: {}", given_up.why))
        }
        Step::Done | Step::Restart => None,
    }
}

#[cfg(test)]
mod tests {
    use regent_core::capture::Capture;

    use super::*;

    #[test]
    fn a_warning_holds_up_no_restart_and_a_replica_that_does_not_receive_does() {
        let capture = |attached| Some(Box::new(Capture { attached, ..Capture::default() }));
        let view = MemberView {
            role: Role::Replica,
            server: ServerStatus::Running,
            why_not: "a reader of changes is away".to_owned(),
            capture: capture(true),
            ..MemberView::default()
        };
        let is_well = |view: &MemberView| standing(MemberId(2), Some(MemberId(1)), Some(view)).well;
        assert!(is_well(&view));
        assert!(!is_well(&MemberView { capture: capture(false), ..view.clone() }));
        assert!(!is_well(&MemberView { server: ServerStatus::Starting, ..view }));
    }

    #[test]
    fn people_are_told_whom_it_waits_for() {
        assert_eq!(obstacle(&Step::Wait(vec![MemberId(2), MemberId(3)]), None).as_deref(), Some("m2, m3"));
        assert_eq!(obstacle(&Step::HandOver, None), None);
    }
}
