//! The schedule of restore drills (test restores). No I/O.

use jiff::{SignedDuration, Timestamp};
use regent_archive::Schedule;
use regent_core::backup::BackupStatus;
use regent_node::clock::from_unix_ms;
use regent_node::config::Backup;

/// A drill runs this long before a base backup. The WAL or binlog to replay is longest then, so the drill measures the worst
/// restore time.
const LEAD_TIME: SignedDuration = SignedDuration::from_hours(1);
const MIN_INTERVAL: SignedDuration = SignedDuration::from_hours(20);
/// The delay from the first base backup to the first drill.
const FIRST_DELAY: SignedDuration = SignedDuration::from_mins(30);
/// The delay after a failed drill, unless a newer base backup comes first.
const RETRY_DELAY: SignedDuration = SignedDuration::from_hours(4);

pub(super) enum DrillSchedule {
    Explicit(Schedule),
    BeforeBackups(Schedule),
}

impl DrillSchedule {
    /// `None`: drills are off.
    pub(super) fn from_config(backup: &Backup, cluster: &str) -> Option<Self> {
        match backup.drill_at.as_deref() {
            Some("off") => None,
            Some(at) => Schedule::parse(Some(at), cluster).ok().map(Self::Explicit),
            None => Schedule::parse(backup.at.as_deref(), cluster).ok().map(Self::BeforeBackups),
        }
    }

    /// Returns when the next drill is due. `ended` is when this member's last drill ended. The primary's `status` may not show
    /// that drill yet.
    pub(super) fn next(&self, status: &BackupStatus, ended: Option<Timestamp>) -> Option<Timestamp> {
        let newest = from_unix_ms(status.newest().filter(|_| !status.needs_base)?.at_ms)?;
        let first = from_unix_ms(status.bases.iter().find(|base| base.founding.is_empty())?.at_ms)?;
        let last = status.drill.as_ref().and_then(|drill| from_unix_ms(drill.at_ms)).max(ended);
        let planned = match (self, last) {
            (Self::Explicit(schedule), _) => schedule.next(last.unwrap_or(first)),
            (Self::BeforeBackups(_), None) => first.checked_add(FIRST_DELAY).ok(),
            (Self::BeforeBackups(schedule), Some(last)) => {
                schedule.next(last.checked_add(MIN_INTERVAL).ok()?).map(|base| base - LEAD_TIME)
            }
        };
        let failed = last.filter(|_| status.drill.as_ref().is_some_and(|drill| !drill.error.is_empty()));
        let retry = failed.and_then(|last| if newest > last { Some(newest) } else { last.checked_add(RETRY_DELAY).ok() });
        planned.into_iter().chain(retry).min()
    }
}

#[cfg(test)]
mod tests {
    use regent_core::backup::{BaseStatus, Drill};

    use super::*;

    const HOUR: u64 = 3_600_000;

    #[test]
    fn restore_drill_is_due_after_the_first_backup_before_later_backups_and_after_a_failure() {
        let schedule = DrillSchedule::BeforeBackups(Schedule::parse(Some("03:00"), "shop").expect("a schedule"));
        let next = |base: u64, drill: Option<(u64, &str)>| {
            let drill = drill.map(|(hour, error)| Drill { at_ms: hour * HOUR, error: error.to_owned(), ..Drill::default() });
            let status = BackupStatus {
                bases: vec![BaseStatus { at_ms: base * HOUR, ..BaseStatus::default() }],
                drill,
                ..BackupStatus::default()
            };
            schedule.next(&status, None).map(|at| at.strftime("%d %H:%M").to_string()).unwrap_or_default()
        };
        assert_eq!(next(1, None), "01 01:30");
        assert_eq!(next(3, Some((2, ""))), "02 02:00");
        assert_eq!(next(1, Some((2, "damaged"))), "01 06:00");
        assert_eq!(next(3, Some((2, "damaged"))), "01 03:00");
        assert_eq!(schedule.next(&BackupStatus::default(), None), None);
    }
}
