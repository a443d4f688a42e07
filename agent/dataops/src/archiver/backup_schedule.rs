//! The base backup schedule. No I/O.

use jiff::{SignedDuration, Timestamp};
use regent_archive::{BaseId, Schedule};
use regent_core::backup::{BackupStatus, BaseStatus};
use regent_node::clock;

/// Delay after a failure. It doubles with each further failure, up to `RETRY_MAX`.
const RETRY_MIN: SignedDuration = SignedDuration::from_mins(1);
const RETRY_MAX: SignedDuration = SignedDuration::from_hours(1);
/// The primary's archiver notices a new base backup within this time.
const DISCOVERY_DELAY: SignedDuration = SignedDuration::from_mins(3);

/// An archiver that has not written its status for this long, beyond its interval, may have died during its backup.
const STATUS_VALIDITY: SignedDuration = SignedDuration::from_mins(1);
/// Another member's backup may hang, and a second one does less harm than none.
const WAIT_MAX: SignedDuration = SignedDuration::from_hours(1);

/// This member's backup attempts in the current backup history. Reset for a new history, which has no base backup yet.
#[derive(Debug, Default)]
pub(super) struct BackupSchedule {
    /// A backup of the current history is running.
    is_running: bool,
    failures: u32,
    retry_at: Timestamp,
    started_at: Timestamp,
    /// When the last local backup succeeded. The primary's archiver may not know of it yet.
    succeeded_at: Timestamp,
    /// Backups taken since the primary last reported that it needs no base backup.
    ineffective_backups: u32,
    /// When another member was first and last seen taking the backup that is due.
    other_seen: Option<(Timestamp, Timestamp)>,
}

/// When the newest usable backup was taken. If a wrong clock dated a backup in the future, the time in its ID is used.
pub(super) fn last_taken(bases: &[BaseStatus], now: Timestamp) -> Option<Timestamp> {
    let taken = |base: &BaseStatus| {
        let times = [clock::from_unix_ms(base.at_ms), base.id.parse::<BaseId>().ok().and_then(|id| id.time())];
        times.into_iter().flatten().find(|time| time.duration_since(now) < SignedDuration::from_hours(1))
    };
    bases.iter().filter(|base| base.is_usable()).filter_map(taken).max()
}

impl BackupSchedule {
    pub(super) fn record_start(&mut self, now: Timestamp) {
        (self.is_running, self.started_at, self.other_seen) = (true, now, None);
    }

    /// Whether a backup of the current backup history is running. A backup of a history that a restore or fork has replaced does
    /// not count.
    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    pub(super) fn record_cancellation(&mut self) {
        self.is_running = false;
    }

    pub(super) fn record_end(&mut self, succeeded: bool, now: Timestamp) {
        if !std::mem::take(&mut self.is_running) {
            return;
        }
        if succeeded {
            (self.failures, self.retry_at, self.succeeded_at) = (0, Timestamp::default(), now);
            self.ineffective_backups += 1;
        } else {
            self.back_off(self.failures + 1, now);
        }
    }

    /// Delays the next attempt after `failures` in a row.
    pub(super) fn back_off(&mut self, failures: u32, now: Timestamp) {
        self.retry_at = now + (RETRY_MIN * 2_i32.pow(failures.saturating_sub(1).min(7))).min(RETRY_MAX);
        self.failures = failures;
    }

    pub(super) fn is_backing_off(&self, now: Timestamp) -> bool {
        now < self.retry_at
    }

    /// Whether a backup that is due should wait, because another member is taking it or has just finished it. The member that takes
    /// backups changes as replicas join or restart. `others` has the status of their archivers.
    pub(super) fn waits_for_others(&mut self, others: &[BackupStatus], now: Timestamp) -> bool {
        let is_alive = |status: &BackupStatus| {
            let validity = STATUS_VALIDITY + SignedDuration::from_secs(status.interval_s.min(3600).cast_signed());
            clock::from_unix_ms(status.at_ms).is_some_and(|at| now.duration_since(at).abs() < validity)
        };
        if others.iter().any(|status| !status.doing.is_empty() && is_alive(status)) {
            self.other_seen = Some((self.other_seen.map_or(now, |(first, _)| first), now));
        }
        // By then, the primary has listed that backup, unless it failed.
        self.other_seen.take_if(|(_, last)| now.duration_since(*last).abs() >= RETRY_MIN);
        self.other_seen.is_some_and(|(first, _)| now.duration_since(first).abs() < WAIT_MAX)
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.other_seen.is_some()
    }

    /// Whether a base backup is due, by `schedule` or because `status` asks for one. `status` comes from the primary's archiver,
    /// which scans the repository.
    pub(super) fn is_due(&mut self, status: &BackupStatus, schedule: Option<&Schedule>, now: Timestamp) -> bool {
        // Wait for the first repository scan. Until then, `bases` is empty and `needs_base` is false.
        if !status.archives || (status.bases.is_empty() && !status.needs_base) {
            return false;
        }
        if !status.needs_base {
            self.ineffective_backups = 0;
        }
        // Back off while new backups fail to clear `needs_base`.
        let listed = last_taken(&status.bases, now).unwrap_or_default();
        let delay = match self.ineffective_backups {
            0 => None,
            // The primary has seen that backup, so the cause is probably a new one, such as a gap or another member's failure.
            1 if listed >= self.started_at => Some(RETRY_MIN),
            count => Some(DISCOVERY_DELAY * 2_i32.pow((count - 1).min(7))),
        };
        let last = listed.max(self.succeeded_at);
        let is_due = (status.needs_base && delay.is_none_or(|delay| now.duration_since(self.succeeded_at) > delay))
            || schedule.and_then(|schedule| schedule.next(last)).is_some_and(|next| next <= now);
        self.other_seen.take_if(|_| !is_due);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minute(minute: i64) -> Timestamp {
        "2026-11-21T12:00:00Z".parse::<Timestamp>().expect("a valid timestamp") + SignedDuration::from_mins(minute)
    }

    fn status_needing_backup() -> BackupStatus {
        BackupStatus { archives: true, needs_base: true, ..BackupStatus::default() }
    }

    fn run(schedule: &mut BackupSchedule, succeeded: bool, at: i64) {
        schedule.record_start(minute(at));
        schedule.record_end(succeeded, minute(at));
    }

    #[test]
    fn backup_interval_grows_if_a_backup_is_still_needed_after_a_successful_one() {
        let mut schedule = BackupSchedule::default();
        let first_due = |schedule: &mut BackupSchedule, from| {
            (from..).find(|at| schedule.is_due(&status_needing_backup(), None, minute(*at)))
        };
        assert_eq!(first_due(&mut schedule, 0), Some(0));
        run(&mut schedule, true, 0);
        assert_eq!(first_due(&mut schedule, 0), Some(4));
        run(&mut schedule, true, 4);
        assert_eq!(first_due(&mut schedule, 4), Some(11));
    }

    #[test]
    fn backup_that_the_primary_has_seen_delays_the_next_by_only_a_minute() {
        let mut schedule = BackupSchedule::default();
        run(&mut schedule, true, 0);
        let base = BaseStatus { at_ms: clock::unix_ms(minute(0)), ..BaseStatus::default() };
        let status = BackupStatus { bases: vec![base], ..status_needing_backup() };
        assert_eq!((0..).find(|at| schedule.is_due(&status, None, minute(*at))), Some(2));
    }

    #[test]
    fn due_backup_waits_for_that_of_another_member_while_its_archiver_lives() {
        let other =
            |at| BackupStatus { doing: "a backup".to_owned(), at_ms: clock::unix_ms(minute(at)), ..BackupStatus::default() };
        let start = |status_at: &dyn Fn(i64) -> BackupStatus| {
            let mut schedule = BackupSchedule::default();
            (0..100).find(|at| !schedule.waits_for_others(&[status_at(*at)], minute(*at)))
        };
        assert_eq!(start(&|_| BackupStatus::default()), Some(0));
        assert_eq!(start(&|at| if at <= 20 { other(at) } else { BackupStatus::default() }), Some(21));
        assert_eq!(start(&|at| other(at.min(5))), Some(6));
        assert_eq!(start(&other), Some(60), "a backup that never ends");
    }

    #[test]
    fn failed_backup_is_retried_after_one_minute_up_to_one_hour() {
        let mut schedule = BackupSchedule::default();
        run(&mut schedule, false, 0);
        assert!(schedule.is_backing_off(minute(0)) && !schedule.is_backing_off(minute(1)));
        (0..40).for_each(|_| run(&mut schedule, false, 1));
        assert!(schedule.is_backing_off(minute(60)) && !schedule.is_backing_off(minute(61)));
    }

    #[test]
    fn backup_started_before_a_history_change_does_not_delay_the_next_backup() {
        for succeeded in [true, false] {
            let mut schedule = BackupSchedule::default();
            schedule.record_end(succeeded, minute(0));
            assert!(!schedule.is_backing_off(minute(0)) && schedule.is_due(&status_needing_backup(), None, minute(0)));
        }
    }

    #[test]
    fn new_gap_soon_after_an_effective_backup_starts_the_next_one_at_once() {
        let mut schedule = BackupSchedule::default();
        run(&mut schedule, true, 0);
        let content = BackupStatus { archives: true, bases: vec![BaseStatus::default()], ..BackupStatus::default() };
        assert!(!schedule.is_due(&content, None, minute(0)) && schedule.is_due(&status_needing_backup(), None, minute(1)));
    }
}
