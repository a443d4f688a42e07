//! The bounded failover history. Every member stores it, so agents send each other only its last few entries.

use std::collections::VecDeque;

use super::{ClusterState, HISTORY_MAX, HistoryEntry, last_cutover};

/// How many of the newest entries are sent: as many as the receiver may lack, plus one that it already has, to align the two
/// histories.
const TAIL_LEN: usize = 4;

impl ClusterState {
    pub(super) fn push_history(&mut self, entry: HistoryEntry) {
        append(&mut self.history, entry);
    }

    /// The last few entries of the history, oldest first.
    #[must_use]
    pub fn history_tail(&self) -> Vec<HistoryEntry> {
        self.history.range(self.history.len().saturating_sub(TAIL_LEN)..).cloned().collect()
    }

    /// Rebuilds another member's history from its [`Self::history_tail`] and the earlier local entries. `None` if they do not
    /// overlap.
    #[must_use]
    pub fn history_with_tail(&self, tail: Vec<HistoryEntry>) -> Option<Vec<HistoryEntry>> {
        let first = tail.first()?;
        let prefix_len = self.history.iter().rposition(|entry| entry.is_same_event(first))?;
        let mut history = VecDeque::with_capacity(prefix_len + tail.len());
        history.extend(self.history.range(..prefix_len).cloned());
        tail.into_iter().for_each(|entry| append(&mut history, entry));
        Some(history.into())
    }
}

impl HistoryEntry {
    /// Whether both entries record the same event, regardless of outcome.
    pub(crate) fn is_same_event(&self, other: &Self) -> bool {
        (self.epoch, self.at_ms, self.former) == (other.epoch, other.at_ms, other.former)
    }
}

fn append(history: &mut VecDeque<HistoryEntry>, entry: HistoryEntry) {
    history.push_back(entry);
    while history.len() > HISTORY_MAX {
        // Keep the last cutover: it records that a site was declared lost, and that site may return.
        let pinned = last_cutover(&*history).map(|entry| entry.epoch);
        let is_first = pinned.is_some() && pinned == history.front().map(|entry| entry.epoch);
        history.remove(usize::from(is_first));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Outcome, PromotionReason};
    use crate::view::ClusterView;
    use crate::{Epoch, MemberId};

    /// A state whose history has `entries` abandoned switchovers.
    fn state_with(entries: usize) -> ClusterState {
        let mut state = ClusterState::default();
        for at_ms in 0..entries as u64 {
            let (epoch, member, reason, outcome) = (Epoch(1), MemberId(1), PromotionReason::Switchover, Outcome::GivenUp);
            let (former, phases_ms, lost, why, in_vain) = Default::default();
            state.push_history(HistoryEntry { epoch, member, former, reason, at_ms, outcome, phases_ms, lost, why, in_vain });
        }
        state
    }

    #[test]
    fn slightly_lagging_member_rebuilds_leader_history_from_its_last_entries() {
        for own in [1, 2, 10, HISTORY_MAX - 1, HISTORY_MAX + 10] {
            for behind in 0..=TAIL_LEN {
                let leader = state_with(own + behind);
                let rebuilt = state_with(own).history_with_tail(leader.history_tail());
                assert_eq!(rebuilt, (behind < TAIL_LEN).then(|| leader.history.into()), "{own} entries, {behind} behind");
            }
        }
        assert_eq!(state_with(3).history_with_tail(Vec::new()), None, "the leader sent no history entries");
    }

    #[test]
    fn new_history_entry_makes_the_cluster_view_newer_even_when_the_history_is_full() {
        let view = |entries| ClusterView { history: state_with(entries).history.into(), ..ClusterView::default() };
        for entries in [0, 3, HISTORY_MAX] {
            let (before, later) = (view(entries), view(entries + 1));
            assert!(later.is_newer(&before) && !before.is_newer(&later) && !later.is_newer(&later), "{entries}");
        }
    }
}
