//! The restore drill schedule. Pure.

use jiff::{SignedDuration, Timestamp};
use regent_archive::Schedule;
use regent_core::backup::BackupStatus;
use regent_node::clock::instant;
use regent_node::config::Backup;

/// Just before a base backup the log to replay is longest, so the drill measures the worst restore time.
const LEAD: SignedDuration = SignedDuration::from_hours(1);
const AT_LEAST_APART: SignedDuration = SignedDuration::from_hours(20);
/// After the first base backup.
const FIRST: SignedDuration = SignedDuration::from_mins(30);
/// After a failure, unless a newer base backup comes first.
const RETRY: SignedDuration = SignedDuration::from_hours(4);

pub(super) enum DrillSchedule {
    At(Schedule),
    BeforeBases(Schedule),
}

impl DrillSchedule {
    /// `None`: drills are off.
    pub(super) fn of(backup: &Backup, cluster: &str) -> Option<Self> {
        match backup.drill_at.as_deref() {
            Some("off") => None,
            Some(at) => Schedule::read(Some(at), cluster).ok().map(Self::At),
            None => Schedule::read(backup.at.as_deref(), cluster).ok().map(Self::BeforeBases),
        }
    }

    /// `ended` is when this member's last drill ended, which the primary may not have seen yet.
    pub(super) fn next(&self, told: &BackupStatus, ended: Option<Timestamp>) -> Option<Timestamp> {
        let newest = instant(told.newest().filter(|_| !told.needs_base)?.at_ms)?;
        let first = instant(told.bases.iter().find(|base| base.founding.is_empty())?.at_ms)?;
        let last = told.drill.as_ref().and_then(|drill| instant(drill.at_ms)).max(ended);
        let planned = match (self, last) {
            (Self::At(schedule), _) => schedule.next(last.unwrap_or(first)),
            (Self::BeforeBases(_), None) => first.checked_add(FIRST).ok(),
            (Self::BeforeBases(schedule), Some(last)) => {
                schedule.next(last.checked_add(AT_LEAST_APART).ok()?).map(|base| base - LEAD)
            }
        };
        let failed = last.filter(|_| told.drill.as_ref().is_some_and(|drill| !drill.error.is_empty()));
        let retry = failed.and_then(|last| if newest > last { Some(newest) } else { last.checked_add(RETRY).ok() });
        planned.into_iter().chain(retry).min()
    }
}

#[cfg(test)]
mod tests {
    use regent_core::backup::{BaseStatus, Drill};

    use super::*;

    const HOUR: u64 = 3_600_000;

    #[test]
    fn a_drill_follows_the_first_base_precedes_later_ones_and_repeats_after_a_failure() {
        let schedule = DrillSchedule::BeforeBases(Schedule::read(Some("03:00"), "shop").expect("a schedule"));
        let next = |base: u64, drill: Option<(u64, &str)>| {
            let drill = drill.map(|(hour, error)| Drill { at_ms: hour * HOUR, error: error.to_owned(), ..Drill::default() });
            let told = BackupStatus {
                bases: vec![BaseStatus { at_ms: base * HOUR, ..BaseStatus::default() }],
                drill,
                ..BackupStatus::default()
            };
            schedule.next(&told, None).map(|at| at.strftime("%d %H:%M").to_string()).unwrap_or_default()
        };
        assert_eq!(next(1, None), "01 01:30");
        assert_eq!(next(3, Some((2, ""))), "02 02:00");
        assert_eq!(next(1, Some((2, "damaged"))), "01 06:00");
        assert_eq!(next(3, Some((2, "damaged"))), "01 03:00");
        assert_eq!(schedule.next(&BackupStatus::default(), None), None);
    }
}
