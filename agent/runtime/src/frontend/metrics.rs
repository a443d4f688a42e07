//! The agent's Prometheus metrics, recorded at their source.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use regent_api::Metrics as Figures;
use regent_api::metrics::{LastFailover, Phase, RaftState};
use regent_consensus::RaftView;
use regent_core::message::RenewReply;
use regent_core::state::{AppointReason, HistoryEntry, Outcome, Switchover};
use regent_core::{ClusterState, Epoch, MemberId};

/// All of them, with what is needed to count each event once.
pub(crate) struct Metrics {
    pub(crate) figures: Arc<Figures>,
    me: MemberId,
    /// `None` before the first state.
    counted: Mutex<Option<HistoryCursor>>,
}

/// What was counted, or needs not be.
struct HistoryCursor {
    /// The newest epoch that was begun, or came to nothing.
    newest: Epoch,
    /// The switchover that was under way in the last state.
    asked: Option<Switchover>,
    /// The last failover that was counted.
    last: Option<Epoch>,
}

// === impl Metrics ===

impl Metrics {
    pub(crate) fn new(figures: Arc<Figures>, me: MemberId) -> Self {
        Self { figures, me, counted: Mutex::new(None) }
    }

    pub(crate) fn probed(&self, name: &str, ms: f64, fault: Option<&str>) {
        match fault {
            None => self.figures.probes.succeeded(name, millis(ms)),
            Some(reason) => self.figures.probes.failed(name, reason),
        }
    }

    /// The leader answered a renewal, or a mere report.
    pub(crate) fn renewed(&self, reply: &RenewReply, took: Duration) {
        match reply {
            RenewReply::Granted { .. } => self.figures.lease.renewed(took),
            RenewReply::Denied { .. } => self.renew_failed("denied"),
            RenewReply::Noted { .. } => {}
        }
    }

    pub(crate) fn renew_failed(&self, reason: &str) {
        self.figures.lease.renew_failed(reason);
    }

    pub(crate) fn fenced(&self, method: &str, ok: bool) {
        self.figures.lease.fenced(method, ok);
    }

    pub(crate) fn rejoined(&self, method: &str, ok: bool, took: Duration) {
        self.figures.rejoin.ended(method, ok, took);
    }

    /// Counts what this member has ended, each once, and nothing from before the agent's start: appointments to it, and
    /// switchovers that left it primary.
    pub(crate) fn history(&self, state: &ClusterState) {
        let mut counted = self.counted.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = counted.as_ref().map(|counted| counted.newest);
        let (asked, last) = counted.take().map_or((None, None), |counted| (counted.asked, counted.last));
        let Some(newest) = newest else {
            let newest = state.history.back().map_or(Epoch(0), |entry| entry.epoch);
            *counted = Some(HistoryCursor { newest, asked: state.switchover.clone(), last });
            return;
        };
        let given_up = asked.as_ref().filter(|asked| asked.epoch == state.epoch && state.switchover.is_none());
        if let Some(asked) = given_up.filter(|asked| state.names(self.me, asked.epoch)) {
            self.figures.failover.ended(wanted(asked), false);
        }
        let mut next = HistoryCursor { newest, asked: state.switchover.clone(), last };
        let ended = |entry: &&HistoryEntry| matches!(entry.outcome, Outcome::Served | Outcome::Failed);
        for entry in state.history.iter().filter(ended).filter(|entry| entry.epoch > newest) {
            next.newest = entry.epoch;
            if entry.member == self.me && entry.reason != AppointReason::Bootstrap {
                self.count(state, entry, asked.as_ref().filter(|asked| asked.epoch.next() == entry.epoch));
                next.last = Some(entry.epoch);
            }
        }
        // The former primary may have told since what it had written last.
        let last = state.newest_appointment().filter(|entry| entry.lost > 0 && next.last == Some(entry.epoch));
        if let (Some(entry), Some(engine)) = (last, state.engine()) {
            self.figures.failover.lost(engine, entry.lost);
        }
        *counted = Some(next);
    }

    fn count(&self, state: &ClusterState, entry: &HistoryEntry, asked: Option<&Switchover>) {
        let failover = &self.figures.failover;
        // The publication comes later, and is counted when it does.
        for phase in Phase::ALL.into_iter().filter(|phase| *phase != Phase::Publish) {
            if let Some(ms) = entry.phases_ms.get(phase.as_str()) {
                failover.phase(phase, millis(*ms));
            }
        }
        // The time of a failed promotion is part of the next entry.
        if entry.outcome == Outcome::Served {
            failover.outage(millis(entry.until_writable_ms()));
        }
        if entry.is_planned_start() {
            return;
        }
        if let Some(asked) = asked.filter(|_| entry.reason == AppointReason::Restart) {
            // Rolled back: the old primary was appointed again.
            failover.ended(wanted(asked), false);
            return;
        }
        failover.ended(entry.reason, entry.outcome == Outcome::Served);
        if let Some(engine) = state.engine().filter(|_| entry.reason != AppointReason::Switchover) {
            let timestamp_seconds = Duration::from_millis(entry.at_ms).as_secs_f64();
            let duration = millis(entry.until_writable_ms());
            failover.last(engine, LastFailover { timestamp_seconds, duration, lost: entry.lost });
        }
    }

    pub(crate) fn published(&self, took: Duration) {
        self.figures.failover.phase(Phase::Publish, took);
    }

    /// `leader` as it is told to people: none once this agent is cut off.
    pub(crate) fn raft(&self, view: &RaftView, leader: Option<MemberId>) {
        self.figures.raft.observe(&RaftState {
            is_leader: view.state == "leader",
            leader: leader.map(|leader| leader.0),
            term: view.term,
            commit_index: view.committed,
            applied_index: view.applied,
        });
    }
}

fn wanted(asked: &Switchover) -> AppointReason {
    if asked.allow_data_loss { AppointReason::Forced } else { AppointReason::Switchover }
}

fn millis(ms: f64) -> Duration {
    Duration::from_secs_f64((ms / 1000.0).max(0.0))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use regent_core::position::GtidSet;
    use regent_core::state::{Appointment, Command, Created, MemberInfo};
    use regent_core::{EngineKind, Position, Settings};

    use super::*;

    const ME: MemberId = MemberId(1);

    fn appoint(state: &mut ClusterState, reason: AppointReason) {
        let appointment = Appointment {
            member: ME,
            epoch: state.epoch,
            sync_version: state.sync.version,
            floor: Position::Mysql(GtidSet::default()),
            origin: String::new(),
            system_id: String::new(),
            answered: [MemberId(2)].into(),
            reason,
            why: String::new(),
            in_vain: 0,
            at_ms: 5000,
            phases_ms: BTreeMap::from([("detect".to_owned(), 1500.0), ("freeze".to_owned(), 500.0)]),
            lost: 0,
            forced: false,
            life: None,
        };
        state.apply(Command::Appoint(appointment));
        state.apply(Command::Serving { member: ME, epoch: state.epoch, phases_ms: BTreeMap::new() });
    }

    fn ask(state: &mut ClusterState) -> u64 {
        let reason = "asked".to_owned();
        state.apply(Command::RequestSwitchover { epoch: state.epoch, to: None, allow_data_loss: false, reason });
        state.switchover.as_ref().map_or(0, |asked| asked.id)
    }

    #[test]
    fn a_switchover_that_changes_nothing_has_failed_and_is_no_failover() {
        let figures = Arc::new(Figures::register(&Figures::registry("shop", "db-1").unwrap()).unwrap());
        let metrics = Metrics::new(Arc::clone(&figures), ME);
        let value = |name: &str, label: &str| {
            let text = String::from_utf8(figures.encode().unwrap()).unwrap();
            let line = text.lines().find(|line| line.starts_with(name) && line.contains(label)).unwrap();
            line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()
        };
        let counts = || {
            [
                value("regent_switchovers_total", r#"result="failed""#),
                value("regent_failovers_total", r#"reason="restart",result="ok""#),
                value("regent_last_failover_duration_seconds", ""),
            ]
        };
        let info = |id: u64| MemberInfo { name: format!("db-{id}"), ..MemberInfo::default() };
        let members = (1..=2).map(|id| (MemberId(id), info(id))).collect();
        let created = Created { name: "shop".into(), cluster_id: "c".into(), generation: 1, engine: EngineKind::Mysql };
        let mut state = ClusterState::default();
        state.apply(Command::Create { created, settings: Settings::default(), members });
        appoint(&mut state, AppointReason::Bootstrap);
        metrics.history(&state);

        let id = ask(&mut state);
        metrics.history(&state);
        state.apply(Command::EndSwitchover { id, why: String::new(), at_ms: 0 });
        metrics.history(&state);
        assert_eq!(counts(), [1.0, 0.0, 0.0], "given up");

        ask(&mut state);
        metrics.history(&state);
        appoint(&mut state, AppointReason::Restart);
        metrics.history(&state);
        assert_eq!(counts(), [2.0, 0.0, 0.0], "rolled back");

        appoint(&mut state, AppointReason::Restart);
        metrics.history(&state);
        metrics.history(&state);
        assert_eq!(counts(), [2.0, 1.0, 2.0], "a server that crashed is restarted in place");
        assert_eq!(value("regent_write_outage_seconds_total", ""), 4.0, "the rollback and the restart");
    }
}
