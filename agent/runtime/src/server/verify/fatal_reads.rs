//! Recognizes a table whose reading crashes the server. InnoDB aborts at a corrupt page instead of returning an error.

use std::time::Duration;

use regent_core::Clocks;
use regent_core::verify::Table;

/// An aborting server writes a stack trace and perhaps a core dump before it exits.
const EXIT_TIME_MAX: Duration = Duration::from_secs(60);
/// One crash during a read may have another cause.
const CRASHES_AS_PROOF: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct FatalReads {
    /// The last table that could not be read, and the crashes that followed such reads of it.
    suspect: Option<(Table, u32)>,
    /// The start of the first failed read to which no crash is attributed yet.
    failed_at: Option<Clocks>,
}

impl FatalReads {
    pub(super) fn record_failure(&mut self, table: &Table, began: Clocks) {
        if self.suspect.as_ref().is_none_or(|(suspect, _)| suspect != table) {
            *self = Self { suspect: Some((table.clone(), 0)), failed_at: None };
        }
        // Later reads fail only because the server is dying.
        self.failed_at = self.failed_at.filter(|first| began.at_least_since(*first) < EXIT_TIME_MAX).or(Some(began));
    }

    /// Call it when `table` has been read to its end.
    pub(super) fn record_success(&mut self, table: &Table) {
        if self.suspect.as_ref().is_some_and(|(suspect, _)| suspect == table) {
            *self = Self::default();
        }
    }

    /// The table whose reading was followed by a crash, and how often.
    pub(super) fn crashed_in(&mut self, last_crash: Option<Clocks>) -> Option<(&Table, u32)> {
        let (suspect, crashes) = self.suspect.as_mut()?;
        let led_to_crash =
            |read: &mut Clocks| last_crash.is_some_and(|at| at.raw >= read.raw && at.at_least_since(*read) < EXIT_TIME_MAX);
        *crashes += u32::from(self.failed_at.take_if(led_to_crash).is_some());
        (*crashes > 0).then_some((suspect, *crashes))
    }

    pub(super) fn is_damaged(&mut self, table: &Table, last_crash: Option<Clocks>) -> bool {
        self.crashed_in(last_crash).is_some_and(|(suspect, crashes)| suspect == table && crashes >= CRASHES_AS_PROOF)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_is_damaged_only_after_two_reads_that_crashed_the_server() {
        let at = |s| Clocks { boot: Duration::from_secs(s), raw: Duration::from_secs(s) };
        let table = |name: &str| Table { database: "app".to_owned(), schema: String::new(), name: name.to_owned() };
        let mut reads = FatalReads::default();
        reads.record_failure(&table("t"), at(10));
        assert!(!reads.is_damaged(&table("t"), Some(at(11))));
        reads.record_failure(&table("t"), at(20));
        assert!(!reads.is_damaged(&table("t"), Some(at(11))), "no crash followed the second failure");
        assert!(reads.is_damaged(&table("t"), Some(at(21))));
        assert!(!reads.is_damaged(&table("other"), Some(at(21))));
        reads.record_success(&table("other"));
        assert_eq!(reads.crashed_in(Some(at(21))), Some((&table("t"), 2)));
        reads.record_success(&table("t"));
        assert_eq!(reads.crashed_in(Some(at(21))), None);
    }
}
