//! The listing of the backup repository that users see. Pure.

use jiff::{SignedDuration, Timestamp};
use regent_archive::catalogue::Base;
use regent_archive::{Damage, Failure, Overview, Scrub, Task};
use regent_core::Reason;
use regent_core::backup::BaseStatus;

use super::backup_schedule::last_taken;
use super::drill_schedule::DrillSchedule;
use super::periodic::Timing;
use super::problems;
use super::scan::Scope;
use crate::repository::listing::listed;

/// A copied backup is verified soon after its upload, or not at all.
const VERIFIED_WITHIN: SignedDuration = SignedDuration::from_hours(2);

/// What was read of one backup history.
pub(super) struct History<'a> {
    /// Empty for the current one.
    pub(super) id: &'a str,
    pub(super) backups: Overview,
    pub(super) dumps: &'a Overview,
    pub(super) scrub: &'a Scrub,
}

/// What is known only of the current history.
#[derive(Default)]
pub(super) struct Current<'a> {
    /// Why its latest state cannot be restored.
    pub(super) refusal: Option<String>,
    pub(super) failures: Vec<Failure>,
    pub(super) forks: &'a [String],
}

/// Of all lives of a cluster. Instants are ms since 1970.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Inventory {
    /// Those of the data that the cluster has stand last.
    pub(super) bases: Vec<BaseStatus>,
    /// To which instants these data can be brought.
    pub(super) own: Vec<(u64, u64)>,
    /// The same of those that a restore has replaced.
    pub(super) older: Vec<(u64, u64)>,
    pub(super) stored_bytes: u64,
    /// The log follows the newest base without a gap.
    pub(super) follows: bool,
    pub(super) gaps: u32,
    pub(super) planned: u64,
    pub(super) made: u64,
    /// That the newest base was not tried out, or not yet; empty: it was.
    pub(super) untried: String,
    pub(super) dumps: Vec<BaseStatus>,
    /// A base backup would help, although the latest state can be restored.
    pub(super) wants_base: bool,
    pub(super) base_due_ms: Option<u64>,
    pub(super) verification_due_ms: Option<u64>,
    pub(super) scrub_ms: Option<u64>,
    /// What no operator has acknowledged.
    pub(super) damage: Vec<Damage>,
    pub(super) problems: Vec<String>,
}

// === impl Inventory ===

impl Inventory {
    /// Adds a history from before a restore or a fork. `is_past` says that a restore uses it without being told to.
    pub(super) fn add(&mut self, history: &History<'_>, is_owned: bool, is_past: bool, scope: &Scope, now: Timestamp) {
        self.take(history, scope, now);
        if is_past {
            self.older.extend(spans(&history.backups));
        }
        let deadline = scope.backup.dispose_after_days.filter(|_| !is_owned);
        self.problems.extend(deadline.and_then(|days| problems::past_deadline(history.id, &history.backups, days, now)));
    }

    /// Adds the current history, after all others.
    pub(super) fn complete(&mut self, history: &History<'_>, current: &Current<'_>, scope: &Scope, now: Timestamp) {
        self.take(history, scope, now);
        let own = &history.backups;
        let usable: Vec<Base> = own.bases.iter().filter(|base| !own.unusable.contains_key(&base.id)).cloned().collect();
        self.own = without_pending_gaps(spans(own), own.log_end.map(ms));
        self.gaps = gaps(&self.own, ms(scope.backup.keep.window_start(now)));
        self.follows = current.refusal.is_none() && own.window.last().is_some_and(|newest| Some(newest.to) >= own.log_end);
        self.scrub_ms = history.scrub.at.map(ms);
        self.problems.extend(problems::fork(&scope.founding, current.forks).into_iter().chain(problems::damage(&self.damage)));
        match &current.refusal {
            Some(refusal) if !Reason::NoBaseBackup.is_in(refusal) => self.problems.push(refusal.clone()),
            None if !self.follows => self.problems.push(problems::GAP.to_owned()),
            _ => {}
        }
        self.check_newest(own, usable.last(), scope);
        self.check_failures(&current.failures, scope, now);
        self.check_schedules(&own.bases, scope, now);
        self.check_verification(&usable, scope, now);
    }

    fn take(&mut self, history: &History<'_>, scope: &Scope, now: Timestamp) {
        self.bases.extend(listed(&history.backups, history.id));
        self.dumps.extend(listed(history.dumps, history.id));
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

    /// Asks for a base backup if the newest one is damaged, or has other keys than new objects get.
    fn check_newest(&mut self, own: &Overview, usable: Option<&Base>, scope: &Scope) {
        let keys = scope.store.recipients();
        let has_other_keys = own.bases.last().map(|base| &base.manifest).is_some_and(|newest| {
            newest.encrypted == keys.is_empty() || !newest.recipients.is_empty() && newest.recipients != keys
        });
        self.problems.extend(has_other_keys.then(|| problems::KEY_CHANGED.to_owned()));
        let mut lost = own.damage.iter().filter(|damage| !damage.harmless).filter_map(Damage::base);
        self.wants_base = has_other_keys || lost.any(|lost| usable.is_none_or(|usable| lost > usable.id));
    }

    /// A success deletes the record of a failure, but not in an earlier release, or without the right to delete.
    fn check_failures(&mut self, failures: &[Failure], scope: &Scope, now: Timestamp) {
        for failure in failures {
            let succeeded_ms = match (failure.task, Timing::of(failure.task, &scope.backup)) {
                (Task::Backup, _) => last_taken(&self.bases, now).map(ms),
                (_, Timing::Dump(_)) => last_taken(&self.dumps, now).map(ms),
                (_, Timing::Scrub(_)) => self.scrub_ms,
                (_, Timing::Off) => continue,
            };
            if Some(ms(failure.at)) > succeeded_ms {
                self.problems.push(problems::failure(failure));
                self.wants_base |= failure.task == Task::Backup;
            }
        }
    }

    fn check_schedules(&mut self, bases: &[Base], scope: &Scope, now: Timestamp) {
        let Some(schedule) = scope.schedule() else { return };
        // Of older days not all bases are kept, and nothing was planned before the first one of this schedule.
        let text = scope.backup.at.clone().unwrap_or_default();
        let since_change = bases.iter().rev().take_while(|base| base.manifest.schedule.as_ref().is_none_or(|then| *then == text));
        let times: Vec<Timestamp> = since_change.map(|base| base.manifest.at).collect();
        let first = times.last().map_or(now, |first| scope.backup.keep.window_start(now).max(*first));
        (self.planned, self.made) = schedule.kept(first, now, &times);
        let due = last_taken(&self.bases, now).and_then(|last| schedule.overdue_at(last));
        self.base_due_ms = due.map(ms);
        self.problems.extend(problems::missed("base backup", due, now));
        if let Timing::Dump(schedule) = Timing::of(Task::Dump, &scope.backup) {
            let due = last_taken(&self.dumps, now).and_then(|last| schedule.overdue_at(last));
            self.problems.extend(problems::missed("dump", due, now));
        }
    }

    fn check_verification(&mut self, bases: &[Base], scope: &Scope, now: Timestamp) {
        let oldest = bases.iter().rev().take_while(|base| base.verified.is_none()).last();
        let Some((Base { id, manifest, .. }, oldest)) = bases.last().zip(oldest) else { return };
        if !manifest.streamed {
            self.verification_due_ms = manifest.at.checked_add(VERIFIED_WITHIN).ok().map(ms);
            let remedy = format!("see the log of `regent archive` on {}", manifest.member);
            self.untried = format!("the newest backup ({id}) was stored, but could not be verified: {remedy}");
            return;
        }
        // Only a drill verifies a streamed backup.
        let due = match DrillSchedule::of(&scope.backup, &scope.cluster) {
            Some(DrillSchedule::At(schedule)) => schedule.overdue_at(oldest.manifest.at),
            _ => oldest.manifest.at.checked_add(SignedDuration::from_hours(24)).ok(),
        };
        self.verification_due_ms = due.map(ms);
        if due.is_some_and(|due| due < now) {
            self.untried =
                format!("no backup since {} is verified: enable restore drills, or run `regent verify-backup`", oldest.id);
        }
    }
}

/// A base backup can be newer than the end of the archived log. The time between them is not lost: the next upload covers it.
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

/// Those that end after `begin`.
fn gaps(spans: &[(u64, u64)], begin: u64) -> u32 {
    spans.iter().skip(1).filter(|(from, _)| *from > begin).count().try_into().unwrap_or(u32::MAX)
}

fn spans(overview: &Overview) -> Vec<(u64, u64)> {
    overview.window.iter().map(|span| (ms(span.from), ms(span.to))).collect()
}

/// All of them, oldest first; those that overlap are one.
pub(super) fn joined(spans: impl Iterator<Item = (u64, u64)>) -> Vec<(u64, u64)> {
    let mut all: Vec<(u64, u64)> = spans.collect();
    all.sort_unstable();
    let mut joined: Vec<(u64, u64)> = Vec::with_capacity(all.len());
    for (from, to) in all {
        match joined.last_mut() {
            Some((_, last)) if from <= *last => *last = to.max(*last),
            _ => joined.push((from, to)),
        }
    }
    joined
}

pub(super) fn ms(at: Timestamp) -> u64 {
    u64::try_from(at.as_millisecond()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use regent_archive::{BaseId, Catalogue, Manifest, Store, StoreSettings, founding_id};
    use regent_core::{EngineKind, Position};
    use serde_json::json;

    use super::*;

    const CLUSTER: &str = "4f0c0000-0000-4000-8000-000000000001";

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("an instant")
    }

    /// With one base.
    fn life(second: i64) -> Overview {
        let manifest = Manifest {
            member: "m2".to_owned(),
            ..Manifest::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql), at(second))
        };
        let base = Base { id: BaseId::new(at(second), 1), manifest, verified: None };
        Overview::from(&Catalogue::new(vec![base], BTreeMap::new(), BTreeMap::new()))
    }

    /// Of the `current` history and two others, of which one was replaced and one rolled back.
    fn inventory(current: &Overview, mut backup: serde_json::Value, now: i64) -> Inventory {
        backup["store"] = "file:///".into();
        let store = Store::open(&StoreSettings { store: "file:///".to_owned(), ..StoreSettings::default() }).unwrap();
        let scope = Scope::new(&store, "shop", &founding_id(CLUSTER, 1), &serde_json::from_value(backup).unwrap());
        let (mut seen, dumps, scrub) = (Inventory::default(), &Overview::from(&Catalogue::default()), &Scrub::default());
        for (number, second) in [(0, 500), (2, 700)] {
            let history = History { id: &founding_id(CLUSTER, number), backups: life(second), dumps, scrub };
            seen.add(&history, true, number == 0, &scope, at(now));
        }
        let known = Current { forks: std::slice::from_ref(&scope.founding), ..Current::default() };
        seen.complete(&History { id: "", backups: current.clone(), dumps, scrub }, &known, &scope, at(now));
        seen
    }

    #[test]
    fn a_base_backup_is_overdue_by_its_own_schedule() {
        let problems = |at: &str| inventory(&life(1000), json!({ "at": at }), 3 * 86_400).problems.concat();
        assert!(problems("02:00").contains("base backup is overdue"));
        assert_eq!(problems("0 2 15 * *"), "");
    }

    #[test]
    fn data_that_a_restore_has_replaced_are_listed_and_do_not_count_as_backups_of_those_that_there_are() {
        let seen = inventory(&life(1000), json!({}), 1100);
        assert_eq!(seen.bases.iter().map(|base| base.at_ms).collect::<Vec<_>>(), [500_000, 700_000, 1_000_000]);
        assert!(seen.bases[0].founding == CLUSTER && seen.bases[2].founding.is_empty());
        assert_eq!((seen.own, seen.older), (vec![(1_000_000, 1_000_000)], vec![(500_000, 500_000)]));
        assert!(seen.untried.contains("could not be verified") && seen.untried.contains("m2"), "{}", seen.untried);
    }

    #[test]
    fn streamed_backups_may_stay_unverified_for_a_day_or_until_their_drill() {
        let mut own = Overview { bases: [0, 80_000].map(|second| life(second).bases[0].clone()).to_vec(), ..life(0) };
        own.bases[1].manifest.streamed = true;
        assert_eq!([80_000, 90_000].map(|now| inventory(&own, json!({}), now).untried.is_empty()), [true, false]);
        assert_eq!(inventory(&own, json!({ "drill_at": "0 2 15 * *" }), 90_000).untried, "");
    }

    #[test]
    fn spans_that_overlap_are_one() {
        assert_eq!(joined([(7, 8), (1, 3), (2, 5)].into_iter()), [(1, 5), (7, 8)]);
    }

    #[test]
    fn between_the_bases_of_older_months_there_are_no_gaps() {
        assert_eq!([0, 500].map(|begin| gaps(&[(100, 100), (200, 200), (400, 600), (700, 900)], begin)), [3, 1]);
    }

    #[test]
    fn a_base_made_in_a_quiet_moment_is_no_gap() {
        assert_eq!(without_pending_gaps(vec![(1, 3), (5, 10), (14, 14)], Some(10)), [(1, 3), (5, 14)]);
    }
}
