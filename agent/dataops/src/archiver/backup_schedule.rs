//! The base backup schedule. Pure.

use jiff::{SignedDuration, Timestamp};
use regent_archive::{BaseId, Schedule};
use regent_core::backup::{BackupStatus, BaseStatus};
use regent_node::clock;

/// After a failure; doubled each time, up to the longest.
const AGAIN: SignedDuration = SignedDuration::from_mins(1);
const AGAIN_MOST: SignedDuration = SignedDuration::from_hours(1);
/// The primary's process sees a new base within this.
const SETTLES: SignedDuration = SignedDuration::from_mins(3);

/// What this member has done for the data that the cluster has. Other data begin with a new one: they have no base, whatever was made before.
#[derive(Debug, Default)]
pub(super) struct BackupSchedule {
    /// One is being made of these data.
    is_begun: bool,
    failures: u32,
    not_before: Timestamp,
    /// When the last one was finished here: the primary's process may not know of it yet.
    made: Timestamp,
    /// Bases since the log last had one that it follows.
    in_vain: u32,
}

/// When the newest usable backup was taken. After a clock was far ahead, backups have times in the future, and their names decide.
pub(super) fn last_taken(bases: &[BaseStatus], now: Timestamp) -> Option<Timestamp> {
    let taken = |base: &BaseStatus| {
        let times = [clock::instant(base.at_ms), base.id.parse::<BaseId>().ok().and_then(|id| id.time())];
        times.into_iter().flatten().find(|time| time.duration_since(now) < SignedDuration::from_hours(1))
    };
    bases.iter().filter(|base| base.is_usable()).filter_map(taken).max()
}

// === impl BackupSchedule ===

impl BackupSchedule {
    pub(super) fn begun(&mut self) {
        self.is_begun = true;
    }

    /// Whether the one that is being made is of the data that the cluster has.
    pub(super) fn is_begun(&self) -> bool {
        self.is_begun
    }

    pub(super) fn ended(&mut self, well: bool, now: Timestamp) {
        if !std::mem::take(&mut self.is_begun) {
            return;
        }
        if well {
            *self = Self { made: now, in_vain: self.in_vain + 1, ..Self::default() };
        } else {
            self.not_before = now + (AGAIN * 2_i32.pow(self.failures.min(7))).min(AGAIN_MOST);
            self.failures += 1;
        }
    }

    /// The last one has failed a short while ago.
    pub(super) fn rests(&self, now: Timestamp) -> bool {
        now < self.not_before
    }

    /// By what the primary's process has `told`: it looks at the store.
    pub(super) fn is_due(&mut self, told: &BackupStatus, schedule: Option<&Schedule>, now: Timestamp) -> bool {
        // A store that was not read lists nothing, and says nothing of what is needed.
        if !told.archives || (told.bases.is_empty() && !told.needs_base) {
            return false;
        }
        if !told.needs_base {
            self.in_vain = 0;
        }
        // Where new ones do not help either, they are made ever less often.
        let settles = SETTLES * 2_i32.pow(self.in_vain.saturating_sub(1).min(7));
        let last = last_taken(&told.bases, now).unwrap_or_default().max(self.made);
        (told.needs_base && now.duration_since(self.made) > settles)
            || schedule.and_then(|schedule| schedule.next(last)).is_some_and(|next| next <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minute(minute: i64) -> Timestamp {
        "2026-11-21T12:00:00Z".parse::<Timestamp>().expect("an instant") + SignedDuration::from_mins(minute)
    }

    fn without_base() -> BackupStatus {
        BackupStatus { archives: true, needs_base: true, ..BackupStatus::default() }
    }

    fn run(pace: &mut BackupSchedule, well: bool, at: i64) {
        pace.begun();
        pace.ended(well, minute(at));
    }

    #[test]
    fn bases_that_do_not_help_are_made_ever_less_often() {
        let mut pace = BackupSchedule::default();
        let first_due = |pace: &mut BackupSchedule, from| (from..).find(|at| pace.is_due(&without_base(), None, minute(*at)));
        assert_eq!(first_due(&mut pace, 0), Some(0));
        run(&mut pace, true, 0);
        assert_eq!(first_due(&mut pace, 0), Some(4));
        run(&mut pace, true, 4);
        assert_eq!(first_due(&mut pace, 4), Some(11));
    }

    #[test]
    fn a_base_that_fails_is_tried_again_after_a_minute_and_at_least_each_hour() {
        let mut pace = BackupSchedule::default();
        run(&mut pace, false, 0);
        assert!(pace.rests(minute(0)) && !pace.rests(minute(1)));
        (0..40).for_each(|_| run(&mut pace, false, 1));
        assert!(pace.rests(minute(60)) && !pace.rests(minute(61)));
    }

    #[test]
    fn the_end_of_a_base_of_data_that_a_restore_has_replaced_holds_up_no_base_of_the_new_ones() {
        for well in [true, false] {
            let mut pace = BackupSchedule::default();
            pace.ended(well, minute(0));
            assert!(!pace.rests(minute(0)) && pace.is_due(&without_base(), None, minute(0)));
        }
    }
}
