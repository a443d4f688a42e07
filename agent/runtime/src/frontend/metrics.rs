//! Records the agent's events in its Prometheus metrics as they happen.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use regent_api::Metrics as ApiMetrics;
use regent_api::metrics::{LastFailover, Phase, RaftState};
use regent_consensus::RaftView;
use regent_core::message::RenewReply;
use regent_core::state::{HistoryEntry, Outcome, PromotionReason, Switchover};
use regent_core::{ClusterState, Epoch, MemberId};

/// The exported metrics, and the state needed to count each event once.
pub(crate) struct Metrics {
    pub(crate) exported: Arc<ApiMetrics>,
    me: MemberId,
    /// `None` until the first cluster state has been seen.
    cursor: Mutex<Option<HistoryCursor>>,
}

/// How far the cluster history has been counted.
struct HistoryCursor {
    /// The newest epoch whose promotion succeeded or failed.
    newest_epoch: Epoch,
    /// The switchover that was under way in the previous cluster state.
    switchover: Option<Switchover>,
    /// The epoch of the last promotion that was counted.
    last_counted: Option<Epoch>,
}

impl Metrics {
    pub(crate) fn new(exported: Arc<ApiMetrics>, me: MemberId) -> Self {
        Self { exported, me, cursor: Mutex::new(None) }
    }

    pub(crate) fn record_probe(&self, name: &str, ms: f64, fault: Option<&str>) {
        match fault {
            None => self.exported.probes.succeeded(name, millis(ms)),
            Some(reason) => self.exported.probes.failed(name, reason),
        }
    }

    /// Records the leader's reply to a lease renewal. Ignores `Noted`, the reply to a status report that requested no lease.
    pub(crate) fn record_renewal(&self, reply: &RenewReply, elapsed: Duration) {
        match reply {
            RenewReply::Granted { .. } => self.exported.lease.renewed(elapsed),
            RenewReply::Denied { .. } => self.record_renewal_failure("denied"),
            RenewReply::Noted { .. } => {}
        }
    }

    pub(crate) fn record_renewal_failure(&self, reason: &str) {
        self.exported.lease.renew_failed(reason);
    }

    pub(crate) fn record_fence(&self, method: &str, ok: bool) {
        self.exported.lease.fenced(method, ok);
    }

    pub(crate) fn record_rejoin(&self, method: &str, ok: bool, elapsed: Duration) {
        self.exported.rejoin.ended(method, ok, elapsed);
    }

    /// Counts this member's promotions, and the failed switchovers that left it primary. Each counts once, and none from before
    /// the agent started.
    pub(crate) fn count_history(&self, state: &ClusterState) {
        let mut cursor = self.cursor.lock().unwrap_or_else(PoisonError::into_inner);
        let newest_epoch = cursor.as_ref().map(|cursor| cursor.newest_epoch);
        let (request, last_counted) = cursor.take().map_or((None, None), |cursor| (cursor.switchover, cursor.last_counted));
        let Some(newest_epoch) = newest_epoch else {
            let newest_epoch = state.history.back().map_or(Epoch(0), |entry| entry.epoch);
            *cursor = Some(HistoryCursor { newest_epoch, switchover: state.switchover.clone(), last_counted });
            return;
        };
        let aborted = request.as_ref().filter(|request| request.epoch == state.epoch && state.switchover.is_none());
        if let Some(request) = aborted.filter(|request| state.is_primary_in(self.me, request.epoch)) {
            self.exported.failover.ended(reason_for(request), false);
        }
        let mut next = HistoryCursor { newest_epoch, switchover: state.switchover.clone(), last_counted };
        let ended = |entry: &&HistoryEntry| matches!(entry.outcome, Outcome::Served | Outcome::Failed);
        for entry in state.history.iter().filter(ended).filter(|entry| entry.epoch > newest_epoch) {
            next.newest_epoch = entry.epoch;
            if entry.member == self.me && entry.reason != PromotionReason::Bootstrap {
                self.count_promotion(state, entry, request.as_ref().filter(|request| request.epoch.next() == entry.epoch));
                next.last_counted = Some(entry.epoch);
            }
        }
        // Refresh the data loss: the former primary may have reported its final position after the failover.
        let last_counted = state.last_promotion().filter(|entry| entry.lost > 0 && next.last_counted == Some(entry.epoch));
        if let (Some(entry), Some(engine)) = (last_counted, state.engine()) {
            self.exported.failover.set_data_loss(engine, entry.lost);
        }
        *cursor = Some(next);
    }

    fn count_promotion(&self, state: &ClusterState, entry: &HistoryEntry, request: Option<&Switchover>) {
        let failover = &self.exported.failover;
        // Skip the publish phase (the Kubernetes Service update), which is recorded when it ends.
        for phase in Phase::ALL.into_iter().filter(|phase| *phase != Phase::Publish) {
            if let Some(ms) = entry.phases_ms.get(phase.as_str()) {
                failover.phase(phase, millis(*ms));
            }
        }
        // Record no outage for a failed promotion: the next history entry includes its duration.
        if entry.outcome == Outcome::Served {
            failover.outage(millis(entry.until_writable_ms()));
        }
        if entry.is_planned_start() {
            return;
        }
        if let Some(request) = request.filter(|_| entry.reason == PromotionReason::Restart) {
            // Rolled back: the old primary was promoted again.
            failover.ended(reason_for(request), false);
            return;
        }
        failover.ended(entry.reason, entry.outcome == Outcome::Served);
        if let Some(engine) = state.engine().filter(|_| entry.reason != PromotionReason::Switchover) {
            let timestamp_seconds = Duration::from_millis(entry.at_ms).as_secs_f64();
            let duration = millis(entry.until_writable_ms());
            failover.set_last_failover(engine, LastFailover { timestamp_seconds, duration, lost: entry.lost });
        }
    }

    pub(crate) fn record_service_update(&self, elapsed: Duration) {
        self.exported.failover.phase(Phase::Publish, elapsed);
    }

    /// `leader` is `None` while this agent is cut off from the quorum.
    pub(crate) fn observe_raft(&self, view: &RaftView, leader: Option<MemberId>) {
        self.exported.raft.observe(&RaftState {
            is_leader: view.state == "leader",
            leader: leader.map(|leader| leader.0),
            term: view.term,
            commit_index: view.committed,
            applied_index: view.applied,
        });
    }
}

fn reason_for(request: &Switchover) -> PromotionReason {
    if request.allow_data_loss { PromotionReason::Forced } else { PromotionReason::Switchover }
}

fn millis(ms: f64) -> Duration {
    Duration::from_secs_f64((ms / 1000.0).max(0.0))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use regent_core::position::GtidSet;
    use regent_core::state::{ClusterIdentity, Command, MemberInfo, PromotionDecision};
    use regent_core::{EngineKind, Position, Settings};

    use super::*;

    const ME: MemberId = MemberId(1);

    fn promote(state: &mut ClusterState, reason: PromotionReason) {
        let promotion = PromotionDecision {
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
        state.apply(Command::Appoint(promotion));
        state.apply(Command::Serving { member: ME, epoch: state.epoch, phases_ms: BTreeMap::new() });
    }

    fn request_switchover(state: &mut ClusterState) -> u64 {
        let reason = "asked".to_owned();
        state.apply(Command::RequestSwitchover { epoch: state.epoch, to: None, allow_data_loss: false, reason });
        state.switchover.as_ref().map_or(0, |request| request.id)
    }

    #[test]
    fn aborted_switchover_counts_as_failed_and_not_as_a_failover() {
        let exported = Arc::new(ApiMetrics::register(&ApiMetrics::registry("shop", "db-1").unwrap()).unwrap());
        let metrics = Metrics::new(Arc::clone(&exported), ME);
        let value = |name: &str, label: &str| {
            let text = String::from_utf8(exported.encode().unwrap()).unwrap();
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
        let created = ClusterIdentity { name: "shop".into(), cluster_id: "c".into(), generation: 1, engine: EngineKind::Mysql };
        let mut state = ClusterState::default();
        state.apply(Command::Create { created, settings: Settings::default(), members });
        promote(&mut state, PromotionReason::Bootstrap);
        metrics.count_history(&state);

        let id = request_switchover(&mut state);
        metrics.count_history(&state);
        state.apply(Command::EndSwitchover { id, why: String::new(), at_ms: 0 });
        metrics.count_history(&state);
        assert_eq!(counts(), [1.0, 0.0, 0.0], "an aborted switchover counts as failed");

        request_switchover(&mut state);
        metrics.count_history(&state);
        promote(&mut state, PromotionReason::Restart);
        metrics.count_history(&state);
        assert_eq!(counts(), [2.0, 0.0, 0.0], "a rolled-back switchover counts as failed");

        promote(&mut state, PromotionReason::Restart);
        metrics.count_history(&state);
        metrics.count_history(&state);
        assert_eq!(counts(), [2.0, 1.0, 2.0], "a server that crashed is restarted in place");
        assert_eq!(value("regent_write_outage_seconds_total", ""), 4.0, "the rollback and the restart");
    }
}
