//! Major upgrades of MySQL and MariaDB. The new server changes the data irreversibly at its first start, so a rollback needs a
//! backup.
//!
//! ```text
//!   version: "9.7" ─► a backup ─► the last pod alone: a replica of 9.7 ─► a person looks at it ─► regent.dev/upgrade=9.7 ─► the others
//!                                   └─► version: "8.4": it is recloned
//! ```
//!
//! An upgrade does not start without a primary. A database that is stopped before the confirmation restarts with the old version.

pub(crate) mod postgres;

use kube::ResourceExt;
use regent_core::Reason;
use regent_core::versions::{Version, by_way_of};

use super::backup::catalog;
use super::kind::{Database, Upgrade};
use super::observed::ObservedState;
use super::plan::{Step, copies_of, name};
use super::rollout::{RolloutPlan, refused, same_series, waits};
use super::{restore, scale};

/// Annotation: the version that all members shall have. One of them has it already when a person is asked for this word. Behind a `/`
/// anything that makes it another word than the last one.
pub const UPGRADE: &str = "regent.dev/upgrade";

/// From one series to another.
#[derive(Clone, Copy)]
pub(super) struct Change<'c> {
    /// Tag of the image in the pod template.
    pub(super) tag: &'c str,
    /// What the data have been in last, as that server says it.
    pub(super) has: &'c str,
    /// The tag that is asked for.
    pub(super) wanted: &'c str,
}

/// Who gets the new series; where not all do: why, in one word and for people.
enum Stage {
    /// Nobody yet: a backup is to be asked for.
    Saves,
    /// Nobody yet.
    Waits(String),
    /// The last pod alone.
    Tries(&'static str, String),
    /// All.
    Goes,
}

/// The tag that servers had before an upgrade that is not finished, if their data still fit it.
pub(super) fn before(database: &Database, has: &str) -> Option<String> {
    let from = database.status.as_ref()?.upgrade.as_ref()?.from.clone();
    same_series(database, &from, has).then_some(from)
}

/// How the servers of `database` come to another series.
pub(super) fn course(database: &Database, seen: &ObservedState, change: Change<'_>, now: &str) -> RolloutPlan {
    let Change { tag, has, wanted } = change;
    let versions = Version::of(has).zip(Version::of(wanted));
    let engine = database.spec.engine.kind();
    if let Some(first) = versions.and_then(|(has, wanted)| by_way_of(engine, has, wanted)) {
        let first = format!("{}.{}", first.0, first.1);
        let words = format!("an upgrade from {has} to {wanted} must go through {first}: set `version: \"{first}\"` first");
        return refused(database, seen, tag, has, ("VersionTooFar", words));
    }
    let from = match same_series(database, tag, has) {
        true => tag.to_owned(),
        // Official images have the whole number for a tag, too.
        false => before(database, has).unwrap_or_else(|| versions.map_or_else(|| tag.to_owned(), |(has, _)| has.shown(engine))),
    };
    let known = database.status.as_ref().and_then(|status| status.upgrade.as_ref()).filter(|known| known.to == wanted);
    let since = known.map_or(now, |known| &known.since).to_owned();
    let mut upgrade = Upgrade { from, to: wanted.to_owned(), since, ..Upgrade::default() };
    let mut course = match stage(database, seen, change, &upgrade, now) {
        Stage::Saves => {
            let record = catalog::record(database, &backup_of(database, &upgrade));
            let words = format!("the upgrade to {wanted} is waiting for a running backup");
            RolloutPlan { steps: vec![Step::Apply(record)], ..RolloutPlan::stay(upgrade.from.clone(), ("UpgradeWaits", words)) }
        }
        Stage::Waits(words) => RolloutPlan::stay(upgrade.from.clone(), ("UpgradeWaits", words)),
        Stage::Tries(reason, words) => {
            RolloutPlan { least: scale::pods(database, seen) - 1, ..RolloutPlan::stay(wanted.to_owned(), (reason, words)) }
        }
        Stage::Goes => RolloutPlan::plain(wanted.to_owned()),
    };
    upgrade.says = match &course.finding {
        Ok(()) => format!("upgrading the servers to {wanted} one at a time, the primary last"),
        Err(("WaitsForWord", words)) => {
            format!(
                "{words}. If the others fail first and it becomes primary, they are upgraded to {wanted} too: otherwise they \
                 could not replicate from it"
            )
        }
        Err((_, words)) => words.clone(),
    };
    course.told = Some(upgrade);
    course
}

fn stage(database: &Database, seen: &ObservedState, change: Change<'_>, upgrade: &Upgrade, now: &str) -> Stage {
    let begun = seen.set.is_some() && !same_series(database, change.tag, change.has);
    let decided = word(database) == Some(change.wanted);
    match (database.spec.running, begun) {
        // Kubernetes rolls out everything while there are no pods.
        (false, true) if decided => Stage::Goes,
        (false, _) => Stage::Waits(format!("the upgrade to {} is waiting: the database is stopped", change.wanted)),
        (true, true) => tried(database, seen, change.wanted, decided, now),
        (true, false) => begins(database, seen, change.wanted, decided, upgrade),
    }
}

/// No server has the new series yet.
fn begins(database: &Database, seen: &ObservedState, wanted: &str, decided: bool, upgrade: &Upgrade) -> Stage {
    let (spec, waits) = (&database.spec, |words: String| Stage::Waits(format!("the upgrade to {wanted} is waiting: {words}")));
    let Some(view) = seen.view.as_ref().filter(|view| !super::serving::has_no_primary(view)) else {
        // It was taken back too late: these servers never start again.
        return if has_gone(seen, "") { Stage::Goes } else { waits("there is no primary".to_owned()) };
    };
    if restore::is_open(database) {
        return waits("a restore is in progress; see `status.restore`".to_owned());
    }
    if database.saves().is_some() {
        let id = backup_of(database, upgrade);
        match seen.records.iter().find(|record| record.name_any() == id) {
            None => return Stage::Saves,
            Some(record) if record.id().is_none() => {
                let says = record.state().says;
                return waits(format!("a backup must complete first{}{says}", if says.is_empty() { "" } else { ": " }));
            }
            Some(_) => {}
        }
    }
    if copies_of(view).count() < usize::try_from(scale::pods(database, seen)).unwrap_or(0) {
        return waits("not all members have caught up".to_owned());
    }
    if spec.members < 2 && !decided {
        let name = name(database);
        return waits(format!(
            "there is no replica to test it on, and a rollback needs a backup: kubectl annotate database {name} --overwrite \
             {UPGRADE}={wanted} upgrades the only server"
        ));
    }
    Stage::Tries("RollingOut", first_words(database, seen, wanted, &upgrade.from))
}

/// Whether all data but those of pod `but` have had a newer server than they have now.
fn has_gone(seen: &ObservedState, but: &str) -> bool {
    let mut members =
        seen.view.iter().flat_map(|view| &view.members).filter(|member| member.name != but && !member.is_witness()).peekable();
    members.peek().is_some() && members.all(|member| Reason::DataTooNew.is_in(&member.why_not))
}

/// The last pod has the new series, or gets it.
fn tried(database: &Database, seen: &ObservedState, wanted: &str, decided: bool, now: &str) -> Stage {
    let (name, pod, last) = (name(database), last_of(database, seen), scale::pods(database, seen) - 1);
    let from = database.status.as_ref().and_then(|status| status.upgrade.as_ref()).map_or("", |known| &known.from);
    let is_there = seen.view.as_ref().is_some_and(|view| {
        let last = view.members.iter().find(|member| member.name == pod && !member.version.is_empty());
        last.is_some_and(|last| same_series(database, &last.version, wanted)) && copies_of(view).any(|copy| copy == pod)
    });
    let others = seen.renewed.iter().any(|number| *number < last) || has_gone(seen, &pod);
    match (is_there, decided, waits(database, now)) {
        // What has begun is finished.
        _ if others => Stage::Goes,
        (false, _, Some(words)) if seen.renewed.is_empty() => Stage::Tries("WaitsForWindow", words),
        (false, ..) => {
            Stage::Tries("RollingOut", seen.trouble.clone().unwrap_or_else(|| first_words(database, seen, wanted, from)))
        }
        (true, false, _) => Stage::Tries(
            "WaitsForWord",
            format!(
                "{pod} runs {wanted} and is replicating: check it. kubectl annotate database {name} --overwrite \
                 {UPGRADE}={wanted} upgrades the others, after which a rollback needs a backup; `version: \"{from}\"` rolls \
                 back now"
            ),
        ),
        (true, true, Some(words)) => Stage::Tries("WaitsForWindow", words),
        (true, true, None) => Stage::Goes,
    }
}

pub(super) fn last_of(database: &Database, seen: &ObservedState) -> String {
    format!("{}-{}", name(database), scale::pods(database, seen) - 1)
}

fn first_words(database: &Database, seen: &ObservedState, wanted: &str, from: &str) -> String {
    let pod = last_of(database, seen);
    if scale::pods(database, seen) < 2 {
        return format!(
            "upgrading pod {pod} to {wanted}, after which a rollback needs a backup: see kubectl logs {pod} -c regent-agent"
        );
    }
    format!(
        "upgrading pod {pod} to {wanted} first, and the others wait until it has caught up: see kubectl logs {pod} -c \
         regent-agent; `version: \"{from}\"` rolls back"
    )
}

/// The backup that leads back: another one for each wish.
fn backup_of(database: &Database, upgrade: &Upgrade) -> String {
    let since: String = upgrade.since.chars().filter(char::is_ascii_alphanumeric).take(15).collect();
    format!("{}-before-{}-{}", name(database), upgrade.to.replace('.', "-"), since.to_ascii_lowercase())
}

/// What a person has decided.
pub(super) fn word(database: &Database) -> Option<&str> {
    database.metadata.annotations.as_ref()?.get(UPGRADE)?.split('/').next()
}

#[cfg(test)]
mod tests;
