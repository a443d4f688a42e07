//! Derives Kubernetes Events from consecutive cluster states. Only the primary's agent reports them, once each.

use std::sync::Arc;

use regent_core::state::{AppointReason, HistoryEntry, Outcome, SyncMode};
use regent_core::{ClusterState, Epoch, MemberId};
use regent_kube::Happening;

/// Remembers what was told.
pub(crate) struct ClusterEvents {
    me: MemberId,
    /// The newest appointment whose end was told; `None` before the first state.
    told: Option<Epoch>,
    mode: Option<SyncMode>,
}

// === impl ClusterEvents ===

impl ClusterEvents {
    pub(crate) fn new(me: MemberId) -> Self {
        Self { me, told: None, mode: None }
    }

    /// What is new in `state`. The first state is history: nothing of it is told.
    pub(crate) fn of(&mut self, state: &Arc<ClusterState>) -> Vec<Happening> {
        if state.created.is_none() {
            return Vec::new();
        }
        let mut news = Vec::new();
        let ended = |entry: &&HistoryEntry| matches!(entry.outcome, Outcome::Served | Outcome::Failed);
        let newest = state.history.iter().filter(ended).map(|entry| entry.epoch).max().unwrap_or_default();
        if let Some(told) = self.told {
            let entries = state.history.iter().filter(ended).filter(|entry| entry.epoch > told && entry.member == self.me);
            news.extend(entries.map(|entry| of_entry(state, entry)));
        }
        self.told = Some(newest.max(self.told.unwrap_or_default()));
        let before = self.mode.replace(state.sync.mode);
        if before.is_some() && before != self.mode && is_primary(state, self.me) {
            news.extend(of_mode(before, state));
        }
        news
    }
}

fn is_primary(state: &ClusterState, me: MemberId) -> bool {
    state.primary.as_ref().is_some_and(|primary| primary.member == me)
}

fn of_mode(before: Option<SyncMode>, state: &ClusterState) -> Option<Happening> {
    match (before, state.sync.mode) {
        (_, SyncMode::Degraded) => {
            let note =
                "Too few replicas acknowledge: commits are on one server only, and no other member can take over without loss";
            Some(Happening::warning("Degraded", "Replicate", note.to_owned()))
        }
        (Some(SyncMode::Degraded), SyncMode::Sync) => {
            let note = format!("Commits wait for {} replica(s) again", state.sync.required_acks);
            Some(Happening::normal("SyncRestored", "Replicate", note))
        }
        _ => None,
    }
}

fn of_entry(state: &ClusterState, entry: &HistoryEntry) -> Happening {
    let name = |id: MemberId| state.members.get(&id).map_or_else(|| id.to_string(), |info| info.name.clone());
    let (me, epoch) = (name(entry.member), entry.epoch);
    if entry.outcome == Outcome::Failed {
        let note = format!("{me} was selected as primary in {epoch} and did not become writable");
        return Happening::warning("FailoverFailed", "Appoint", note);
    }
    let former = entry.former.map_or_else(|| "nobody".to_owned(), name);
    let ms = entry.until_writable_ms();
    let lost = match entry.lost {
        0 => String::new(),
        lost => format!(", about {lost} bytes or transactions lost"),
    };
    match entry.reason {
        AppointReason::Bootstrap => Happening::normal("Founded", "Appoint", format!("{me} is the cluster's first primary")),
        AppointReason::Switchover => {
            Happening::normal("SwitchedOver", "Appoint", format!("Primary was {former}, is {me} since {epoch}, {ms:.0} ms{lost}"))
        }
        AppointReason::Restart => {
            Happening::warning("RestartedInPlace", "Appoint", format!("{me} is primary again, in {epoch}, {ms:.0} ms{lost}"))
        }
        AppointReason::Crash
        | AppointReason::Unhealthy
        | AppointReason::Silent
        | AppointReason::NotServing
        | AppointReason::Forced => {
            let why = words(entry.reason);
            Happening::warning(
                "FailedOver",
                "Appoint",
                format!("{why}: primary was {former}, is {me} since {epoch}, {ms:.0} ms{lost}"),
            )
        }
    }
}

fn words(reason: AppointReason) -> &'static str {
    match reason {
        AppointReason::Crash => "The server exited",
        AppointReason::Unhealthy => "The server's health checks failed",
        AppointReason::Silent => "The member was unreachable",
        AppointReason::NotServing => "The selected member did not become writable in time",
        AppointReason::Forced => "Requested, loss of data accepted",
        AppointReason::Bootstrap | AppointReason::Switchover | AppointReason::Restart => "Requested",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use regent_core::EngineKind;
    use regent_core::state::{Created, Phase, Primary};

    use super::*;

    fn entry(epoch: u64, member: u64, reason: AppointReason, outcome: Outcome) -> HistoryEntry {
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
        let created = Created { name: "db".into(), cluster_id: "c".into(), generation: 1, engine: EngineKind::Mysql };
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

    fn reasons(happenings: &[Happening]) -> Vec<&str> {
        happenings.iter().map(Happening::reason).collect()
    }

    #[test]
    fn a_failover_is_told_once_and_by_the_new_primary_alone() {
        let old = state(&[entry(1, 1, AppointReason::Bootstrap, Outcome::Served)], SyncMode::Sync);
        let new = |outcome| state(&[old.history[0].clone(), entry(2, 2, AppointReason::Crash, outcome)], SyncMode::Sync);
        let (mut ours, mut others) = (ClusterEvents::new(MemberId(2)), ClusterEvents::new(MemberId(1)));
        let told: Vec<_> = [&old, &new(Outcome::Pending), &new(Outcome::Served), &new(Outcome::Served)]
            .into_iter()
            .map(|state| (reasons(&ours.of(state)).len(), reasons(&others.of(state)).len()))
            .collect();
        assert_eq!(told, [(0, 0), (0, 0), (1, 0), (0, 0)]);
    }

    #[test]
    fn what_happened_before_the_agents_start_is_not_told_again() {
        let mut happenings = ClusterEvents::new(MemberId(2));
        assert!(happenings.of(&state(&[entry(2, 2, AppointReason::Crash, Outcome::Served)], SyncMode::Degraded)).is_empty());
    }

    #[test]
    fn the_founding_of_a_new_cluster_is_told() {
        let mut happenings = ClusterEvents::new(MemberId(1));
        assert!(happenings.of(&state(&[], SyncMode::Sync)).is_empty());
        let founded = happenings.of(&state(&[entry(1, 1, AppointReason::Bootstrap, Outcome::Served)], SyncMode::Sync));
        assert_eq!(reasons(&founded), ["Founded"]);
    }

    #[test]
    fn degraded_and_restored_are_told_by_the_primary() {
        let entries = [entry(1, 1, AppointReason::Bootstrap, Outcome::Served)];
        let tell = |me| {
            let mut happenings = ClusterEvents::new(MemberId(me));
            let modes = [SyncMode::Sync, SyncMode::Degraded, SyncMode::Degraded, SyncMode::Sync];
            modes.map(|mode| happenings.of(&state(&entries, mode)).len())
        };
        assert_eq!((tell(1), tell(2)), ([0, 1, 0, 1], [0, 0, 0, 0]));
    }

    #[test]
    fn each_kind_of_appointment_has_its_word() {
        for (reason, outcome, word) in [
            (AppointReason::Switchover, Outcome::Served, "SwitchedOver"),
            (AppointReason::Restart, Outcome::Served, "RestartedInPlace"),
            (AppointReason::Silent, Outcome::Served, "FailedOver"),
            (AppointReason::Silent, Outcome::Failed, "FailoverFailed"),
        ] {
            let mut happenings = ClusterEvents::new(MemberId(2));
            happenings.of(&state(&[], SyncMode::Sync));
            assert_eq!(reasons(&happenings.of(&state(&[entry(2, 2, reason, outcome)], SyncMode::Sync))), [word]);
        }
    }
}
