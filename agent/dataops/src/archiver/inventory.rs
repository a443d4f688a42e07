//! Builds the list of backups, recovery windows and problems that the backup status shows. No I/O.

use jiff::{SignedDuration, Timestamp};
use regent_archive::catalogue::BaseBackup;
use regent_archive::{Damage, Failure, Overview, Scrub, Task, Unreplayable};
use regent_core::Reason;
use regent_core::backup::BaseStatus;
use regent_node::clock::unix_ms;

use super::backup_schedule::last_taken;
use super::drill_schedule::DrillSchedule;
use super::periodic::Timing;
use super::problems;
use super::scan::BackupScope;
use crate::repository::listing::backup_statuses;

/// A non-streamed backup is verified within this time of its upload, or never.
const VERIFICATION_DEADLINE: SignedDuration = SignedDuration::from_hours(2);

/// The contents of one backup history: the backups and log archive of a cluster until a restore or fork starts a new one.
pub(super) struct HistoryContents<'a> {
    /// Empty for the current history.
    pub(super) id: &'a str,
    pub(super) backups: Overview,
    pub(super) dumps: &'a Overview,
    /// The result of the last integrity check of the stored objects.
    pub(super) scrub: &'a Scrub,
}

/// State that is read only for the history to which the cluster now writes.
#[derive(Default)]
pub(super) struct CurrentHistory<'a> {
    /// Why its latest state cannot be restored.
    pub(super) restore_blocker: Option<String>,
    /// A transaction that cannot be replayed, and that the newest base backup lacks.
    pub(super) unreplayable: Option<Unreplayable>,
    pub(super) failures: Vec<Failure>,
    pub(super) forks: &'a [String],
}

/// The backups, recovery windows and problems of all backup histories of a cluster. Times are Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Inventory {
    /// The current history's backups come last.
    pub(super) base_backups: Vec<BaseStatus>,
    /// Recovery windows of the current history.
    pub(super) windows: Vec<(u64, u64)>,
    /// Recovery windows of histories that a restore has replaced.
    pub(super) older_windows: Vec<(u64, u64)>,
    pub(super) stored_bytes: u64,
    /// The archived WAL or binlog has no gap after the newest base backup.
    pub(super) is_continuous: bool,
    pub(super) gaps: u32,
    pub(super) scheduled_backups: u64,
    pub(super) completed_backups: u64,
    /// Warning that the newest base backup is unverified. Empty if there is nothing to report.
    pub(super) unverified_warning: String,
    pub(super) dumps: Vec<BaseStatus>,
    /// A new base backup should be taken even if the latest state is restorable, for example after a key change.
    pub(super) wants_base_backup: bool,
    pub(super) base_due_ms: Option<u64>,
    pub(super) verification_due_ms: Option<u64>,
    pub(super) last_scrub_ms: Option<u64>,
    /// Damage that no operator has acknowledged.
    pub(super) damage: Vec<Damage>,
    pub(super) problems: Vec<String>,
}

impl Inventory {
    /// Adds a history from before a restore or a fork. `is_owned` means that this cluster may delete its backups.
    /// `is_auto_selected` means that a restore to a time before the current history uses this one by default.
    pub(super) fn add_other_history(
        &mut self,
        history: &HistoryContents<'_>,
        is_owned: bool,
        is_auto_selected: bool,
        scope: &BackupScope,
        now: Timestamp,
    ) {
        self.add_backups_and_damage(history, scope, now);
        if is_auto_selected {
            self.older_windows.extend(recovery_windows(&history.backups));
        }
        let deadline = scope.backup.dispose_after_days.filter(|_| !is_owned);
        self.problems.extend(deadline.and_then(|days| problems::past_deadline(history.id, &history.backups, days, now)));
    }

    /// Adds the current history, after all others.
    pub(super) fn add_current(
        &mut self,
        history: &HistoryContents<'_>,
        current: &CurrentHistory<'_>,
        scope: &BackupScope,
        now: Timestamp,
    ) {
        self.add_backups_and_damage(history, scope, now);
        let own = &history.backups;
        let usable: Vec<BaseBackup> = own.bases.iter().filter(|base| !own.unusable.contains_key(&base.id)).cloned().collect();
        self.windows = without_pending_gaps(recovery_windows(own), own.log_end.map(unix_ms));
        self.gaps = count_gaps(&self.windows, unix_ms(scope.backup.keep.window_start(now)));
        self.is_continuous = current.restore_blocker.is_none()
            && current.unreplayable.is_none()
            && own.window.last().is_some_and(|newest| Some(newest.to) >= own.log_end);
        self.last_scrub_ms = history.scrub.at.map(unix_ms);
        self.problems.extend(problems::fork(&scope.history_id, current.forks).into_iter().chain(problems::damage(&self.damage)));
        match (&current.restore_blocker, &current.unreplayable) {
            (Some(refusal), _) if !regent_core::Reasons::parse(refusal).has(Reason::NoBaseBackup) => {
                self.problems.push(refusal.clone())
            }
            (None, Some(record)) => self.problems.push(problems::unreplayable(record)),
            (None, None) if !self.is_continuous => self.problems.push(problems::gap()),
            _ => {}
        }
        self.check_newest_backup(own, usable.last(), scope);
        self.check_failures(&current.failures, scope, now);
        self.check_schedules(&own.bases, scope, now);
        self.check_verification(&usable, scope, now);
    }

    fn add_backups_and_damage(&mut self, history: &HistoryContents<'_>, scope: &BackupScope, now: Timestamp) {
        self.base_backups.extend(backup_statuses(&history.backups, history.id));
        self.dumps.extend(backup_statuses(history.dumps, history.id));
        for overview in [&history.backups, history.dumps] {
            self.stored_bytes += overview.log_bytes + overview.bases.iter().map(|base| base.manifest.stored).sum::<u64>();
            let is_accepted = |damage: &Damage| {
                damage.is_acknowledged_in(&history.scrub.damage) || damage.is_offline_before(scope.backup.keep.window_start(now))
            };
            for mut damage in overview.damage.iter().filter(|damage| !damage.needs_another_key() && !is_accepted(damage)).cloned()
            {
                damage.object = format!("{}/{}", history.id, damage.object).trim_start_matches('/').to_owned();
                self.damage.push(damage);
            }
        }
    }

    /// Requests a base backup if the newest one is damaged or does not use the current encryption keys.
    fn check_newest_backup(&mut self, own: &Overview, usable: Option<&BaseBackup>, scope: &BackupScope) {
        let keys = scope.store.recipients();
        let has_other_keys = own.bases.last().map(|base| &base.manifest).is_some_and(|newest| {
            newest.encrypted == keys.is_empty() || !newest.recipients.is_empty() && newest.recipients != keys
        });
        self.problems.extend(has_other_keys.then(|| problems::KEY_CHANGED.to_owned()));
        let mut lost = own.damage.iter().filter(|damage| !damage.harmless).filter_map(Damage::base);
        self.wants_base_backup = has_other_keys || lost.any(|lost| usable.is_none_or(|usable| lost > usable.id));
    }

    /// Reports failed backups, dumps and scrubs as problems, unless the same task has succeeded since. Such outdated failure
    /// records are left behind by older releases, or when the repository credentials do not allow deletion.
    fn check_failures(&mut self, failures: &[Failure], scope: &BackupScope, now: Timestamp) {
        for failure in failures {
            let succeeded_ms = match (failure.task, Timing::of(failure.task, &scope.backup)) {
                (Task::Backup, _) => last_taken(&self.base_backups, now).map(unix_ms),
                (_, Timing::Dump(_)) => last_taken(&self.dumps, now).map(unix_ms),
                (_, Timing::Scrub(_)) => self.last_scrub_ms,
                (_, Timing::Off) => continue,
            };
            if Some(unix_ms(failure.at)) > succeeded_ms {
                self.problems.push(problems::failure(failure));
                self.wants_base_backup |= failure.task == Task::Backup;
            }
        }
    }

    fn check_schedules(&mut self, bases: &[BaseBackup], scope: &BackupScope, now: Timestamp) {
        let Some(schedule) = scope.schedule() else { return };
        // Count scheduled and completed backups only within the retention window, and only since the first backup under this
        // schedule.
        let text = scope.backup.at.clone().unwrap_or_default();
        let since_change = bases.iter().rev().take_while(|base| base.manifest.schedule.as_ref().is_none_or(|then| *then == text));
        let times: Vec<Timestamp> = since_change.map(|base| base.manifest.at).collect();
        let first = times.last().map_or(now, |first| scope.backup.keep.window_start(now).max(*first));
        (self.scheduled_backups, self.completed_backups) = schedule.adherence(first, now, &times);
        let due = last_taken(&self.base_backups, now).and_then(|last| schedule.overdue_at(last));
        self.base_due_ms = due.map(unix_ms);
        self.problems.extend(problems::overdue("base backup", due, now));
        if let Timing::Dump(schedule) = Timing::of(Task::Dump, &scope.backup) {
            let due = last_taken(&self.dumps, now).and_then(|last| schedule.overdue_at(last));
            self.problems.extend(problems::overdue("dump", due, now));
        }
    }

    fn check_verification(&mut self, bases: &[BaseBackup], scope: &BackupScope, now: Timestamp) {
        let oldest = bases.iter().rev().take_while(|base| base.verified.is_none()).last();
        let Some((BaseBackup { id, manifest, .. }, oldest)) = bases.last().zip(oldest) else { return };
        if !manifest.streamed {
            self.verification_due_ms = manifest.at.checked_add(VERIFICATION_DEADLINE).ok().map(unix_ms);
            let remedy = format!("see the log of `regent archive` on {}", manifest.member);
            self.unverified_warning = format!("the newest backup ({id}) was stored, but could not be verified: {remedy}");
            return;
        }
        // Only a drill verifies a streamed backup.
        let due = match DrillSchedule::from_config(&scope.backup, &scope.cluster) {
            Some(DrillSchedule::Explicit(schedule)) => schedule.overdue_at(oldest.manifest.at),
            _ => oldest.manifest.at.checked_add(SignedDuration::from_hours(24)).ok(),
        };
        self.verification_due_ms = due.map(unix_ms);
        if due.is_some_and(|due| due < now) {
            self.unverified_warning =
                format!("no backup since {} is verified: enable restore drills, or run `regent verify-backup`", oldest.id);
        }
    }
}

/// Merges the recovery windows past the end of the archived WAL or binlog. A base backup can be newer than that end, but the next
/// upload closes the gap.
fn without_pending_gaps(mut spans: Vec<(u64, u64)>, log_end: Option<u64>) -> Vec<(u64, u64)> {
    spans.dedup_by(|(_, to), (_, before)| {
        let is_pending = log_end.is_some_and(|end| *before >= end);
        if is_pending {
            *before = *to;
        }
        is_pending
    });
    spans
}

/// Counts the gaps that end after `begin`.
fn count_gaps(spans: &[(u64, u64)], begin: u64) -> u32 {
    spans.iter().skip(1).filter(|(from, _)| *from > begin).count().try_into().unwrap_or(u32::MAX)
}

fn recovery_windows(overview: &Overview) -> Vec<(u64, u64)> {
    overview.window.iter().map(|span| (unix_ms(span.from), unix_ms(span.to))).collect()
}

/// Sorts spans, oldest first, and merges those that overlap.
pub(super) fn merge_spans(spans: impl Iterator<Item = (u64, u64)>) -> Vec<(u64, u64)> {
    let mut all: Vec<(u64, u64)> = spans.collect();
    all.sort_unstable();
    let mut merged: Vec<(u64, u64)> = Vec::with_capacity(all.len());
    for (from, to) in all {
        match merged.last_mut() {
            Some((_, last)) if from <= *last => *last = to.max(*last),
            _ => merged.push((from, to)),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use regent_archive::{BaseId, Catalogue, Manifest, Repository, StoreSettings, history_id};
    use regent_core::{EngineKind, Position};
    use serde_json::json;

    use super::*;

    const CLUSTER: &str = "4f0c0000-0000-4000-8000-000000000001";

    fn timestamp(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a valid timestamp")
    }

    /// A history with one base backup.
    fn overview(second: i64) -> Overview {
        let manifest = Manifest {
            member: "m2".to_owned(),
            ..Manifest::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql), timestamp(second))
        };
        let base = BaseBackup { id: BaseId::new(timestamp(second), 1), manifest, verified: None };
        Overview::from(&Catalogue::new(vec![base], BTreeMap::new(), BTreeMap::new()))
    }

    /// Builds an inventory of three histories: `current`, one that a restore replaced, and one from a rolled-back restore.
    fn inventory(current: &Overview, mut backup: serde_json::Value, now: i64) -> Inventory {
        backup["store"] = "file:///".into();
        let store = Repository::open(&StoreSettings { store: "file:///".to_owned(), ..StoreSettings::default() }).unwrap();
        let scope = BackupScope::new(&store, "shop", &history_id(CLUSTER, 1), &serde_json::from_value(backup).unwrap());
        let (mut listing, dumps, scrub) = (Inventory::default(), &Overview::from(&Catalogue::default()), &Scrub::default());
        for (number, second) in [(0, 500), (2, 700)] {
            let history = HistoryContents { id: &history_id(CLUSTER, number), backups: overview(second), dumps, scrub };
            listing.add_other_history(&history, true, number == 0, &scope, timestamp(now));
        }
        let known = CurrentHistory { forks: std::slice::from_ref(&scope.history_id), ..CurrentHistory::default() };
        listing.add_current(&HistoryContents { id: "", backups: current.clone(), dumps, scrub }, &known, &scope, timestamp(now));
        listing
    }

    #[test]
    fn configured_schedule_determines_when_a_base_backup_is_overdue() {
        let problems = |at: &str| inventory(&overview(1000), json!({ "at": at }), 3 * 86_400).problems.concat();
        assert!(problems("02:00").contains("base backup is overdue"));
        assert_eq!(problems("0 2 15 * *"), "");
    }

    #[test]
    fn replaced_histories_are_listed_but_do_not_count_as_current_backups() {
        let listing = inventory(&overview(1000), json!({}), 1100);
        assert_eq!(listing.base_backups.iter().map(|base| base.at_ms).collect::<Vec<_>>(), [500_000, 700_000, 1_000_000]);
        assert!(listing.base_backups[0].founding == CLUSTER && listing.base_backups[2].founding.is_empty());
        assert_eq!((listing.windows, listing.older_windows), (vec![(1_000_000, 1_000_000)], vec![(500_000, 500_000)]));
        assert!(
            listing.unverified_warning.contains("could not be verified") && listing.unverified_warning.contains("m2"),
            "{}",
            listing.unverified_warning
        );
    }

    #[test]
    fn streamed_backups_may_stay_unverified_for_a_day_or_until_their_drill() {
        let mut own = Overview { bases: [0, 80_000].map(|second| overview(second).bases[0].clone()).to_vec(), ..overview(0) };
        own.bases[1].manifest.streamed = true;
        assert_eq!([80_000, 90_000].map(|now| inventory(&own, json!({}), now).unverified_warning.is_empty()), [true, false]);
        assert_eq!(inventory(&own, json!({ "drill_at": "0 2 15 * *" }), 90_000).unverified_warning, "");
    }

    #[test]
    fn overlapping_spans_are_merged() {
        assert_eq!(merge_spans([(7, 8), (1, 3), (2, 5)].into_iter()), [(1, 5), (7, 8)]);
    }

    #[test]
    fn gaps_before_the_retention_window_are_not_counted() {
        assert_eq!([0, 500].map(|begin| count_gaps(&[(100, 100), (200, 200), (400, 600), (700, 900)], begin)), [3, 1]);
    }

    #[test]
    fn backup_newer_than_the_archive_end_does_not_split_the_recovery_window() {
        assert_eq!(without_pending_gaps(vec![(1, 3), (5, 10), (14, 14)], Some(10)), [(1, 3), (5, 14)]);
    }
}
