//! Derives Kubernetes Events from consecutive cluster states. Only the primary's agent reports them, once each.

use std::sync::Arc;

use regent_core::member_names::MemberNames;
use regent_core::state::{HistoryEntry, Outcome, PromotionReason, SyncMode};
use regent_core::{ClusterState, Epoch, MemberId};
use regent_kube::PodEvent;

pub(crate) struct ClusterEvents {
    me: MemberId,
    /// The epoch of the newest promotion whose outcome was reported. `None` before the first state.
    reported_epoch: Option<Epoch>,
    last_sync_mode: Option<SyncMode>,
}

impl ClusterEvents {
    pub(crate) fn new(me: MemberId) -> Self {
        Self { me, reported_epoch: None, last_sync_mode: None }
    }

    /// The Events for what is new in `state`. The first state is only the baseline, and yields none.
    pub(crate) fn diff(&mut self, state: &Arc<ClusterState>) -> Vec<PodEvent> {
        if state.created.is_none() {
            return Vec::new();
        }
        let mut events = Vec::new();
        let ended = |entry: &&HistoryEntry| matches!(entry.outcome, Outcome::Served | Outcome::Failed);
        let newest = state.history.iter().filter(ended).map(|entry| entry.epoch).max().unwrap_or_default();
        if let Some(reported) = self.reported_epoch {
            let entries = state.history.iter().filter(ended).filter(|entry| entry.epoch > reported && entry.member == self.me);
            events.extend(entries.map(|entry| promotion_event(state, entry)));
        }
        self.reported_epoch = Some(newest.max(self.reported_epoch.unwrap_or_default()));
        let before = self.last_sync_mode.replace(state.sync.mode);
        if before.is_some() && before != self.last_sync_mode && is_primary(state, self.me) {
            events.extend(sync_mode_event(before, state));
        }
        events
    }
}

fn is_primary(state: &ClusterState, me: MemberId) -> bool {
    state.primary.as_ref().is_some_and(|primary| primary.member == me)
}

fn sync_mode_event(before: Option<SyncMode>, state: &ClusterState) -> Option<PodEvent> {
    match (before, state.sync.mode) {
        (_, SyncMode::Degraded) => {
            let note =
                "Too few replicas acknowledge: commits are on one server only, and no other member can take over without loss";
            Some(PodEvent::warning("Degraded", "Replicate", note.to_owned()))
        }
        (Some(SyncMode::Degraded), SyncMode::Sync) => {
            let note = format!("Commits wait for {} replica(s) again", state.sync.required_acks);
            Some(PodEvent::normal("SyncRestored", "Replicate", note))
        }
        _ => None,
    }
}

fn promotion_event(state: &ClusterState, entry: &HistoryEntry) -> PodEvent {
    let name =
        |id: MemberId| state.members.get(&id).map_or_else(|| MemberNames::from(state).name_or_id(id), |info| info.name.clone());
    let (me, epoch) = (name(entry.member), entry.epoch);
    if entry.outcome == Outcome::Failed {
        let note = format!("{me} was selected as primary in {epoch} and did not become writable");
        return PodEvent::warning("FailoverFailed", "Appoint", note);
    }
    let former = entry.former.map_or_else(|| "nobody".to_owned(), name);
    let ms = entry.until_writable_ms();
    let lost = match entry.lost {
        0 if entry.has_uncounted_loss() => ", writes may be lost".to_owned(),
        0 => String::new(),
        lost => format!(", about {lost} bytes or transactions lost"),
    };
    match entry.reason {
        PromotionReason::Bootstrap => PodEvent::normal("Founded", "Appoint", format!("{me} is the cluster's first primary")),
        PromotionReason::Switchover => {
            PodEvent::normal("SwitchedOver", "Appoint", format!("Primary was {former}, is {me} since {epoch}, {ms:.0} ms{lost}"))
        }
        PromotionReason::Restart => {
            PodEvent::warning("RestartedInPlace", "Appoint", format!("{me} is primary again, in {epoch}, {ms:.0} ms{lost}"))
        }
        PromotionReason::Crash
        | PromotionReason::Unhealthy
        | PromotionReason::Silent
        | PromotionReason::NotServing
        | PromotionReason::Forced => {
            let cause = describe_reason(entry.reason);
            PodEvent::warning(
                "FailedOver",
                "Appoint",
                format!("{cause}: primary was {former}, is {me} since {epoch}, {ms:.0} ms{lost}"),
            )
        }
    }
}

fn describe_reason(reason: PromotionReason) -> &'static str {
    match reason {
        PromotionReason::Crash => "The server exited",
        PromotionReason::Unhealthy => "The server's health checks failed",
        PromotionReason::Silent => "The member was unreachable",
        PromotionReason::NotServing => "The selected member did not become writable in time",
        PromotionReason::Forced => "Requested, loss of data accepted",
        PromotionReason::Bootstrap | PromotionReason::Switchover | PromotionReason::Restart => "Requested",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use regent_core::EngineKind;
    use regent_core::state::{ClusterIdentity, Phase, Primary};

    use super::*;

    fn entry(epoch: u64, member: u64, reason: PromotionReason, outcome: Outcome) -> HistoryEntry {
        HistoryEntry {
            epoch: Epoch(epoch),
            member: MemberId(member),
            former: Some(MemberId(1)),
            reason,
            at_ms: 0,
            outcome,
            phases_ms: BTreeMap::from([("fence".to_owned(), 20.0), ("promote".to_owned(), 30.0)]),
            in_vain: 0,
            lost: 0,
            why: String::new(),
        }
    }

    fn state(entries: &[HistoryEntry], mode: SyncMode) -> Arc<ClusterState> {
        let created = ClusterIdentity { name: "db".into(), cluster_id: "c".into(), generation: 1, engine: EngineKind::Mysql };
        let primary = entries.last().map(|entry| Primary {
            member: entry.member,
            epoch: entry.epoch,
            phase: Phase::Serving,
            origin: String::new(),
            alone: false,
            longest_lease_ms: 3000,
            began_at: None,
            handed_over: None,
        });
        let mut state =
            ClusterState { created: Some(created), primary, history: entries.to_vec().into(), ..ClusterState::default() };
        state.sync.mode = mode;
        Arc::new(state)
    }

    fn reasons(events: &[PodEvent]) -> Vec<&str> {
        events.iter().map(PodEvent::reason).collect()
    }

    #[test]
    fn failover_is_reported_once_and_only_by_the_new_primary() {
        let old = state(&[entry(1, 1, PromotionReason::Bootstrap, Outcome::Served)], SyncMode::Sync);
        let new = |outcome| state(&[old.history[0].clone(), entry(2, 2, PromotionReason::Crash, outcome)], SyncMode::Sync);
        let (mut promoted, mut former) = (ClusterEvents::new(MemberId(2)), ClusterEvents::new(MemberId(1)));
        let reported: Vec<_> = [&old, &new(Outcome::Pending), &new(Outcome::Served), &new(Outcome::Served)]
            .into_iter()
            .map(|state| (reasons(&promoted.diff(state)).len(), reasons(&former.diff(state)).len()))
            .collect();
        assert_eq!(reported, [(0, 0), (0, 0), (1, 0), (0, 0)]);
    }

    #[test]
    fn events_before_agent_start_are_not_reported() {
        let mut events = ClusterEvents::new(MemberId(2));
        assert!(events.diff(&state(&[entry(2, 2, PromotionReason::Crash, Outcome::Served)], SyncMode::Degraded)).is_empty());
    }

    #[test]
    fn bootstrap_is_reported() {
        let mut events = ClusterEvents::new(MemberId(1));
        assert!(events.diff(&state(&[], SyncMode::Sync)).is_empty());
        let bootstrap = events.diff(&state(&[entry(1, 1, PromotionReason::Bootstrap, Outcome::Served)], SyncMode::Sync));
        assert_eq!(reasons(&bootstrap), ["Founded"]);
    }

    #[test]
    fn sync_mode_changes_are_reported_only_by_the_primary() {
        let entries = [entry(1, 1, PromotionReason::Bootstrap, Outcome::Served)];
        let counts = |me| {
            let mut events = ClusterEvents::new(MemberId(me));
            let modes = [SyncMode::Sync, SyncMode::Degraded, SyncMode::Degraded, SyncMode::Sync];
            modes.map(|mode| events.diff(&state(&entries, mode)).len())
        };
        assert_eq!((counts(1), counts(2)), ([0, 1, 0, 1], [0, 0, 0, 0]));
    }

    #[test]
    fn each_promotion_kind_has_an_event_reason() {
        for (reason, outcome, expected) in [
            (PromotionReason::Switchover, Outcome::Served, "SwitchedOver"),
            (PromotionReason::Restart, Outcome::Served, "RestartedInPlace"),
            (PromotionReason::Silent, Outcome::Served, "FailedOver"),
            (PromotionReason::Silent, Outcome::Failed, "FailoverFailed"),
        ] {
            let mut events = ClusterEvents::new(MemberId(2));
            events.diff(&state(&[], SyncMode::Sync));
            assert_eq!(reasons(&events.diff(&state(&[entry(2, 2, reason, outcome)], SyncMode::Sync))), [expected]);
        }
    }
}
