//! Checks a member's rows. Every acknowledged ID must exist exactly once. Other IDs may exist, once, only if their outcome is
//! unknown.

use std::collections::BTreeMap;

use crate::record::{Outcome, Outcomes};

/// How many offending IDs are kept as examples.
const MAX_EXAMPLES: usize = 10;

/// The missing and unexpected rows of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowCheckResult {
    /// Acknowledged but missing.
    pub lost: u64,
    /// Present, although the write definitely failed or was never attempted.
    pub phantom: u64,
    /// Present more than once.
    pub duplicate: u64,
    /// Total number of rows.
    pub row_count: u64,
    /// Hash of all IDs in order. Members with the same rows have the same fingerprint.
    pub fingerprint: u64,
    /// The first offending IDs, each with the kind of violation.
    pub examples: Vec<(u64, &'static str)>,
}

/// Compares one member's row IDs with the write outcomes that clients saw. Feed the IDs in ascending order.
#[derive(Debug)]
pub struct MemberCheck<'a> {
    outcomes: &'a Outcomes,
    checked_up_to: u64,
    last_id: u64,
    max_examples: usize,
    result: RowCheckResult,
}

/// The keys of all lost, phantom and duplicate rows (see [`RowCheckResult`]), in ascending order. The table must fit in memory.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Discrepancies<K> {
    pub(crate) lost: Vec<K>,
    pub(crate) phantom: Vec<K>,
    pub(crate) duplicate: Vec<K>,
}

impl<K: Copy + Ord> Discrepancies<K> {
    /// Compares the keys in `rows` with the outcomes in `writes`. [`MemberCheck`] needs numeric IDs, so the keys are numbered in
    /// sort order. If `writes` repeats a key, its last outcome counts.
    pub(crate) fn find(writes: impl IntoIterator<Item = (K, Outcome)>, mut rows: Vec<K>) -> Self {
        let mut by_key: BTreeMap<K, Outcome> = rows.iter().map(|key| (*key, Outcome::Failed)).collect();
        by_key.extend(writes);
        let mut outcomes = Outcomes::default();
        (1..).zip(by_key.values()).for_each(|(id, outcome)| outcomes.set(id, *outcome));
        let keys: Vec<K> = by_key.into_keys().collect();
        let mut check = MemberCheck { max_examples: usize::MAX, ..MemberCheck::new(&outcomes, 0, outcomes.max_id()) };
        rows.sort_unstable();
        for row in rows {
            check.add_row(keys.partition_point(|key| *key <= row) as u64);
        }
        let found = check.finish().examples;
        let of_kind = |wanted| found.iter().filter(|(_, kind)| *kind == wanted).map(|(id, _)| keys[*id as usize - 1]).collect();
        Self { lost: of_kind("lost"), phantom: of_kind("phantom"), duplicate: of_kind("duplicate") }
    }
}

impl<'a> MemberCheck<'a> {
    /// A check of the IDs in `(after_id, last_id]`.
    #[must_use]
    pub fn new(outcomes: &'a Outcomes, after_id: u64, last_id: u64) -> Self {
        Self { outcomes, checked_up_to: after_id, last_id, max_examples: MAX_EXAMPLES, result: RowCheckResult::default() }
    }

    /// Adds the member's next ID, in ascending order.
    pub fn add_row(&mut self, id: u64) {
        self.result.row_count += 1;
        // A variant of FNV-1a that hashes a whole ID at a time. It is cheap, and the fingerprint need not be cryptographic.
        self.result.fingerprint = (self.result.fingerprint ^ id).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(17);
        if id == self.checked_up_to && self.result.row_count > 1 {
            self.result.duplicate += 1;
            self.add_example(id, "duplicate");
            return;
        }
        self.count_lost_up_to(id.saturating_sub(1));
        if matches!(self.outcomes.get(id), Some(Outcome::Failed) | None) {
            self.result.phantom += 1;
            self.add_example(id, "phantom");
        }
        self.checked_up_to = self.checked_up_to.max(id);
    }

    /// Counts the remaining acknowledged IDs as lost, and returns the result.
    #[must_use]
    pub fn finish(mut self) -> RowCheckResult {
        self.count_lost_up_to(self.last_id);
        self.result
    }

    fn count_lost_up_to(&mut self, last: u64) {
        let outcomes = self.outcomes;
        for id in outcomes.acked_between(self.checked_up_to, last.min(self.last_id)) {
            self.result.lost += 1;
            self.add_example(id, "lost");
        }
        self.checked_up_to = self.checked_up_to.max(last);
    }

    fn add_example(&mut self, id: u64, kind: &'static str) {
        if self.result.examples.len() < self.max_examples {
            self.result.examples.push((id, kind));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes() -> Outcomes {
        let mut outcomes = Outcomes::default();
        for (id, outcome) in [(1, Outcome::Acked), (2, Outcome::Unknown), (3, Outcome::Failed), (4, Outcome::Acked)] {
            outcomes.set(id, outcome);
        }
        outcomes
    }

    fn check(ids: &[u64]) -> RowCheckResult {
        let outcomes = outcomes();
        let mut check = MemberCheck::new(&outcomes, 0, 4);
        for id in ids {
            check.add_row(*id);
        }
        check.finish()
    }

    #[test]
    fn write_of_unknown_outcome_may_be_present_or_absent() {
        for ids in [&[1, 4][..], &[1, 2, 4]] {
            let result = check(ids);
            assert_eq!((result.lost, result.phantom, result.duplicate), (0, 0, 0), "{result:?}");
        }
    }

    #[test]
    fn missing_acknowledged_write_is_lost_at_any_position() {
        assert_eq!(check(&[2, 4]).examples, vec![(1, "lost")]);
        assert_eq!(check(&[1, 2]).examples, vec![(4, "lost")]);
        assert_eq!(check(&[]).lost, 2);
    }

    #[test]
    fn present_row_of_a_failed_write_is_a_phantom() {
        assert_eq!(check(&[1, 3, 4]).phantom, 1);
        assert_eq!(check(&[1, 4, 9]).phantom, 1, "nobody ever wrote 9");
    }

    #[test]
    fn repeated_id_is_a_duplicate() {
        assert_eq!(check(&[1, 4, 4]).duplicate, 1);
        assert_eq!(check(&[1, 1, 4]).duplicate, 1);
    }

    #[test]
    fn members_that_hold_different_ids_have_different_fingerprints() {
        assert_ne!(check(&[1, 4]).fingerprint, check(&[1, 2, 4]).fingerprint);
        assert_eq!(check(&[1, 2, 4]).fingerprint, check(&[1, 2, 4]).fingerprint);
    }

    #[test]
    fn discrepancies_list_every_offending_key() {
        let found = Discrepancies::find(('b'..='z').map(|key| (key, Outcome::Acked)), vec!['z', 'a', 'z']);
        assert_eq!(found, Discrepancies { lost: ('b'..='y').collect(), phantom: vec!['a'], duplicate: vec!['z'] });
    }

    #[test]
    fn incremental_check_skips_already_checked_ids() {
        let outcomes = outcomes();
        let mut check = MemberCheck::new(&outcomes, 1, 4);
        check.add_row(4);
        assert_eq!(check.finish().lost, 0);
    }
}
