//! Decides which changes of primary kept every acknowledged commit. A change without proof counts as lossy.
//!
//! The promotion history cannot tell: it lacks the sync mode, and says `switchover` even if the old primary crashed halfway. So
//! each change is evaluated when it is applied, from the states before and after it and the old primary's final position.

use regent_core::state::{PromotionReason, SyncMode};
use regent_core::{ClusterState, Epoch, MemberId, Position};

#[derive(Debug, Default)]
pub(crate) struct LosslessTracker {
    lossless_since: Epoch,
    final_position: Option<(Epoch, Position)>,
}

impl LosslessTracker {
    /// The primary of `epoch` was demoted at `position`.
    pub(crate) fn record_demotion(&mut self, epoch: Epoch, position: &Position) {
        if self.final_position.as_ref().is_none_or(|(known, _)| *known < epoch) {
            self.final_position = Some((epoch, position.clone()));
        }
    }

    pub(crate) fn on_state_change(&mut self, before: &ClusterState, after: &ClusterState) {
        if after.epoch > before.epoch && !self.is_lossless(before, after) {
            self.lossless_since = after.epoch;
        }
    }

    /// The epoch since which no acknowledged commit was lost ([`regent_proxyapi::View::lossless_since`]). If the latest change of
    /// primary appears lossy, only the primary's agent reports that. Other agents return `None`, because they may merely have
    /// missed the evidence that it was lossless.
    pub(crate) fn lossless_since(&self, state: &ClusterState, me: MemberId) -> Option<Epoch> {
        (self.lossless_since < state.epoch || state.is_primary_in(me, state.epoch)).then_some(self.lossless_since)
    }

    fn is_lossless(&self, before: &ClusterState, after: &ClusterState) -> bool {
        let is_next = after.epoch == before.epoch.next() && !before.is_standby() && !after.is_standby();
        let same_data = before.created == after.created && before.life == after.life;
        let is_checked = after
            .last_promotion()
            .is_some_and(|entry| !matches!(entry.reason, PromotionReason::Bootstrap | PromotionReason::Forced));
        // `sync.version` counts the changes to synchronous replication, and the promotion is one of them. Allow only one more:
        // two could hide a change to another mode and back.
        let was_sync =
            [before.sync.mode, after.sync.mode] == [SyncMode::Sync; 2] && after.sync.version <= before.sync.version + 2;
        let began_at = after.primary.as_ref().and_then(|primary| primary.began_at.as_ref());
        let ended_at = self.final_position.as_ref().filter(|(epoch, _)| *epoch == before.epoch);
        let caught_up = began_at.zip(ended_at).is_some_and(|(began_at, (_, ended_at))| began_at.contains(ended_at));
        is_next && same_data && is_checked && (was_sync || caught_up)
    }
}

#[cfg(test)]
mod tests {
    use PromotionReason::{Crash, Forced, Restart, Switchover};
    use regent_core::state::{HistoryEntry, Outcome, Phase, Primary};

    use super::*;

    const PRIMARY: MemberId = MemberId(1);

    fn position(transactions: u64) -> Position {
        Position::Mysql(format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:1-{transactions}").parse().unwrap())
    }

    /// A cluster state whose primary had 10 transactions when it was promoted.
    fn state(epoch: u64, mode: SyncMode, reason: PromotionReason) -> ClusterState {
        let (epoch, member, phase, outcome, began_at) =
            (Epoch(epoch), PRIMARY, Phase::Serving, Outcome::Served, Some(position(10)));
        let (origin, alone, longest_lease_ms, handed_over, former, at_ms, phases_ms, lost, detail, failures) = Default::default();
        let primary = Some(Primary { member, epoch, phase, origin, alone, longest_lease_ms, began_at, handed_over });
        let mut state = ClusterState { epoch, primary, ..ClusterState::default() };
        state.history.push_back(HistoryEntry {
            epoch,
            member,
            former,
            reason,
            at_ms,
            outcome,
            phases_ms,
            lost,
            why: detail,
            in_vain: failures,
        });
        state.sync.mode = mode;
        state
    }

    #[test]
    fn primary_change_is_lossless_only_if_synchronous_or_caught_up() {
        let cases = [
            (state(3, SyncMode::Sync, Crash), None, 1),
            (state(3, SyncMode::Async, Switchover), Some(10), 1),
            (state(3, SyncMode::Degraded, Restart), Some(10), 1),
            (state(3, SyncMode::Async, Switchover), Some(11), 3),
            (state(3, SyncMode::Async, Switchover), None, 3),
            (state(3, SyncMode::Degraded, Restart), None, 3),
            (state(3, SyncMode::Sync, Forced), None, 3),
            (state(4, SyncMode::Sync, Switchover), Some(10), 4),
            (ClusterState { life: 1, ..state(3, SyncMode::Async, Restart) }, Some(10), 3),
        ];
        for (case, (after, ended_at, since)) in cases.into_iter().enumerate() {
            let mut lossless =
                LosslessTracker { lossless_since: Epoch(1), final_position: ended_at.map(|at| (Epoch(2), position(at))) };
            lossless.on_state_change(&state(2, after.sync.mode, Switchover), &after);
            assert_eq!(lossless.lossless_since(&after, PRIMARY), Some(Epoch(since)), "case {case}");
            assert_eq!(lossless.lossless_since(&after, MemberId(2)), (since == 1).then_some(Epoch(1)), "case {case}");
        }
    }
}
