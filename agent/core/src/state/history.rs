//! Sends only the tail of the failover history, which is bounded and stored on every member.

use std::collections::VecDeque;

use super::{ClusterState, HISTORY_MAX, HistoryEntry, taken_over};

/// Entries by which a member may be behind, and one that it has.
const NEWEST: usize = 4;

// === impl ClusterState ===

impl ClusterState {
    pub(super) fn remember(&mut self, entry: HistoryEntry) {
        append(&mut self.history, entry);
    }

    /// The last few entries of the history, oldest first.
    #[must_use]
    pub fn newest_history(&self) -> Vec<HistoryEntry> {
        self.history.range(self.history.len().saturating_sub(NEWEST)..).cloned().collect()
    }

    /// The history of one who has told its [`Self::newest_history`]; what stands before that is as this state has it. `None`: this one does not
    /// reach so far.
    #[must_use]
    pub fn history_ending(&self, newest: Vec<HistoryEntry>) -> Option<Vec<HistoryEntry>> {
        let first = newest.first()?;
        let before = self.history.iter().rposition(|entry| entry.is(first))?;
        let mut history = VecDeque::with_capacity(before + newest.len());
        history.extend(self.history.range(..before).cloned());
        newest.into_iter().for_each(|entry| append(&mut history, entry));
        Some(history.into())
    }
}

// === impl HistoryEntry ===

impl HistoryEntry {
    /// Whether both tell of the same event, whatever each knows of its end.
    pub(crate) fn is(&self, other: &Self) -> bool {
        (self.epoch, self.at_ms, self.former) == (other.epoch, other.at_ms, other.former)
    }
}

fn append(history: &mut VecDeque<HistoryEntry>, entry: HistoryEntry) {
    history.push_back(entry);
    while history.len() > HISTORY_MAX {
        // By this one it is known that a site was given up, which may come back.
        let kept = taken_over(&*history).map(|entry| entry.epoch);
        let is_first = kept.is_some() && kept == history.front().map(|entry| entry.epoch);
        history.remove(usize::from(is_first));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{AppointReason, Outcome};
    use crate::view::ClusterView;
    use crate::{Epoch, MemberId};

    /// After so many switchovers that were given up.
    fn after(entries: usize) -> ClusterState {
        let mut state = ClusterState::default();
        for at_ms in 0..entries as u64 {
            let (epoch, member, reason, outcome) = (Epoch(1), MemberId(1), AppointReason::Switchover, Outcome::GivenUp);
            let (former, phases_ms, lost, why, in_vain) = Default::default();
            state.remember(HistoryEntry { epoch, member, former, reason, at_ms, outcome, phases_ms, lost, why, in_vain });
        }
        state
    }

    #[test]
    fn a_member_that_is_a_little_behind_makes_the_leaders_history_of_its_end() {
        for own in [1, 2, 10, HISTORY_MAX - 1, HISTORY_MAX + 10] {
            for behind in 0..=NEWEST {
                let leader = after(own + behind);
                let made = after(own).history_ending(leader.newest_history());
                assert_eq!(made, (behind < NEWEST).then(|| leader.history.into()), "{own} entries, {behind} behind");
            }
        }
        assert_eq!(after(3).history_ending(Vec::new()), None, "a leader that tells none");
    }

    #[test]
    fn one_more_entry_is_news_in_a_full_history_too() {
        let view = |entries| ClusterView { history: after(entries).history.into(), ..ClusterView::default() };
        for entries in [0, 3, HISTORY_MAX] {
            let (before, later) = (view(entries), view(entries + 1));
            assert!(later.is_newer(&before) && !before.is_newer(&later) && !later.is_newer(&later), "{entries}");
        }
    }
}
