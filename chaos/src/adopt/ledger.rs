//! The writes of the migration and standby cluster scenarios, and which of them may be lost.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

use anyhow::{Result, bail, ensure};

use crate::checker::Discrepancies;
use crate::record::Outcome;

/// The query whose result [`Ledger::check`] takes.
pub(super) const ROW_COUNTS_QUERY: &str = "SELECT writer, number, count(*) FROM moved GROUP BY writer, number";

/// A writer and its sequence number.
type RowKey = (u32, u32);

/// The outcome of every write, as its client saw it.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Acknowledged rows, and when each was sent.
    pub(super) acknowledged: BTreeMap<RowKey, Instant>,
    /// Rows whose write returned an error. They may or may not be committed.
    pub(super) unknown_outcome: BTreeSet<RowKey>,
}

impl Ledger {
    /// Fails on a duplicated, never-written or lost row. Rows sent within `loss_window` may be lost; returns how many were.
    pub(super) fn check(&self, row_counts: &[String], loss_window: Option<Range<Instant>>) -> Result<usize> {
        ensure!(!self.acknowledged.is_empty(), "no write was acknowledged, so nothing can be checked");
        let mut rows = Vec::new();
        for row in row_counts {
            let numbers: Vec<u32> = row.split(" | ").map(str::parse).collect::<Result<_, _>>()?;
            let [writer, number, count] = numbers[..] else { bail!("malformed row: {row}") };
            rows.extend((0..count).map(|_| (writer, number)));
        }
        let unknown = self.unknown_outcome.iter().map(|key| (*key, Outcome::Unknown));
        let acknowledged = self.acknowledged.keys().map(|key| (*key, Outcome::Acked));
        let Discrepancies { mut lost, phantom, duplicate } = Discrepancies::find(unknown.chain(acknowledged), rows);
        ensure!(duplicate.is_empty(), "row {:?} exists more than once", duplicate[0]);
        ensure!(phantom.is_empty(), "row {:?} was never written", phantom[0]);
        let total = lost.len();
        lost.retain(|key| loss_window.as_ref().is_none_or(|window| !window.contains(&self.acknowledged[key])));
        ensure!(lost.is_empty(), "{} acknowledged rows are lost, first {:?}", lost.len(), lost[0]);
        Ok(total)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Checks `present` against a ledger where row N (1 to 3) was sent at second N and acknowledged, and row 4 is unknown.
    fn check(present: &[u32], loss_window: Option<Range<u32>>) -> Result<usize> {
        let start = Instant::now();
        let at = |second: u32| start + Duration::from_secs(second.into());
        let ledger =
            Ledger { acknowledged: (1..=3).map(|number| ((1, number), at(number))).collect(), unknown_outcome: [(1, 4)].into() };
        let rows: Vec<String> = present.chunk_by(u32::eq).map(|same| format!("1 | {} | {}", same[0], same.len())).collect();
        ledger.check(&rows, loss_window.map(|window| at(window.start)..at(window.end)))
    }

    #[test]
    fn a_row_of_unknown_outcome_may_exist_or_not() {
        assert_eq!(check(&[1, 2, 3], None).ok(), Some(0));
        assert_eq!(check(&[1, 2, 3, 4], None).ok(), Some(0));
    }

    #[test]
    fn lost_duplicated_and_never_written_rows_are_detected() {
        for present in [&[1, 3][..], &[1, 2, 2, 3], &[1, 2, 3, 9], &[]] {
            assert!(check(present, None).is_err(), "{present:?}");
        }
    }

    #[test]
    fn only_rows_sent_within_the_loss_window_may_be_lost() {
        assert_eq!(check(&[1, 3], Some(2..3)).ok(), Some(1));
        assert!(check(&[2, 3], Some(2..3)).is_err(), "a row from before the loss window must not be lost");
        assert!(check(&[1, 2], Some(2..3)).is_err(), "a row of the promoted site must not be lost");
    }

    #[test]
    fn check_fails_without_acknowledged_writes() {
        assert!(Ledger::default().check(&[], None).is_err());
    }
}
