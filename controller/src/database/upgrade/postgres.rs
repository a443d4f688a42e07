//! Major upgrades of PostgreSQL. The new server cannot read the old data, so one member upgrades its data and the others reclone.
//!
//! ```text
//!   version: "18" ─► the last pod alone: the programs of both, and 17 serves ─► a copy is upgraded: for how long nobody could write
//!      ─► regent.dev/upgrade=18 ─► that member upgrades its data ─► the others get 18, and copy ─► regent.dev/restore=done
//!           └─► version: "17": its pod is as before                                               └─► undo: the data of 17
//! ```
//!
//! A confirmation applies once, and only if it was given after the version changed. So an upgrade never restarts by itself.

use jiff::Timestamp;
use regent_core::backup::{Rehearsal, RestoreStatus, UpgradeStep};

use super::{Change, UPGRADE, before, last_of, word};
use crate::database::kind::{Database, Engine, Upgrade};
use crate::database::observed::ObservedState;
use crate::database::plan::{Step, copies_of, name, server};
use crate::database::rollout::{RolloutPlan, data_version, is_between, refused, same_series, waits};
use crate::database::serving;
use crate::database::{restore, scale};

/// Reason: a member works on the data.
pub(crate) const UPGRADING: &str = "Upgrading";
/// A rehearsal that has failed is repeated after this, ms: it copies everything.
const AGAIN: u64 = 24 * 3600 * 1000;

/// How far it is.
struct Stage {
    /// Whether the last pod has the image of the new version, or gets it.
    is_tried: bool,
    /// What its member is asked for.
    step: Option<UpgradeStep>,
    /// Why not all have it: in one word, and for people.
    why: (&'static str, String),
}

/// How the data of `database` come to another major version.
pub(in crate::database) fn course(database: &Database, seen: &ObservedState, change: Change<'_>, now: &str) -> RolloutPlan {
    let Change { tag, has, wanted } = change;
    if database.saves().is_none() {
        let words = format!(
            "PostgreSQL {wanted} cannot read the data of {has}, and a major upgrade requires backups: set `backup: {{store: …}}`"
        );
        return refused(database, seen, tag, has, ("MajorVersion", words));
    }
    let known = database.status.as_ref().and_then(|status| status.upgrade.clone()).filter(|known| known.to == wanted);
    let mut upgrade = known.unwrap_or_else(|| {
        let from = same_series(database, tag, has).then(|| tag.to_owned()).or_else(|| before(database, has));
        let from = from.unwrap_or_else(|| has.split(['.', ' ']).next().unwrap_or_default().to_owned());
        let (to, since, asked) = (wanted.to_owned(), now.to_owned(), said(database).to_owned());
        Upgrade { from, to, since, asked, ..Upgrade::default() }
    });
    let stage = stage(database, seen, change, &mut upgrade, now);
    let tag = if stage.is_tried { wanted } else { upgrade.from.as_str() };
    let mut course = RolloutPlan::stay(tag.to_owned(), stage.why.clone());
    if stage.is_tried {
        course.least = scale::pods(database, seen) - 1;
    }
    let pod = last_of(database, seen);
    course.steps.extend(stage.step.map(|step| Step::Upgrade { pod, step }));
    (_, upgrade.says) = stage.why;
    course.told = Some(upgrade);
    course
}

/// Servers of `wanted` can serve the data that count: all get them.
pub(in crate::database) fn lands(database: &Database, seen: &ObservedState, wanted: String) -> RolloutPlan {
    let last = last_of(database, seen);
    let known = database.status.as_ref().and_then(|status| status.upgrade.clone());
    let has_both = seen.set.as_ref().is_some_and(|set| set.older.is_some());
    let doing = match seen.restores.get(&last).and_then(|told| told.status.as_ref()) {
        Some(told) => (!told.over && told.upgrade == Some(UpgradeStep::Begin)).then_some(told.doing.as_str()),
        // The disk of a primary that upgrades its data is busy.
        None => (has_both && is_up(seen, &last)).then_some("it does not report its progress"),
    };
    if let Some((set, doing)) = seen.set.as_ref().zip(doing) {
        // Its pod alone has the data that may count in a moment, and the others serve if they do not.
        let words = format!("{last}: {doing}. {} cancels the upgrade", restore::next(database, "undo"));
        return RolloutPlan { least: set.partition, told: known, ..RolloutPlan::stay(set.version.clone(), (UPGRADING, words)) };
    }
    let is_alone = seen.view.as_ref().is_some_and(|view| server(view) == Some(last.as_str()) && copies_of(view).count() == 1);
    if let Some(set) = seen.set.as_ref().filter(|_| is_alone && scale::pods(database, seen) > 1 && is_between(database, seen)) {
        // The data were taken back, and nobody would serve them while that pod is replaced.
        let words = format!("the rollout of {wanted} starts when a member other than {last} has caught up");
        return RolloutPlan { least: set.partition, ..RolloutPlan::stay(set.version.clone(), ("UpgradeWaits", words)) };
    }
    let told = known.filter(|known| has_both && same_series(database, &known.to, &wanted)).map(|known| {
        let (name, Upgrade { from, to, .. }) = (name(database), &known);
        let [done, undo] = ["done", "undo"].map(|word| restore::next(database, word));
        let says = format!(
            "the data was upgraded to PostgreSQL {to}: ANALYZE and check each database. kubectl annotate database {name} \
             --overwrite {done} deletes the retained data of {from}; {undo} rolls back to it and loses all writes since the \
             upgrade"
        );
        Upgrade { says, failed: String::new(), ..known }
    });
    RolloutPlan { told, ..RolloutPlan::plain(wanted) }
}

/// Whether `pod` has the appointed member, and nothing keeps pods from running.
fn is_up(seen: &ObservedState, pod: &str) -> bool {
    seen.trouble.is_none() && seen.view.as_ref().is_some_and(|view| view.is_primary(pod))
}

/// What leads back from data that servers of `wanted` cannot read.
pub(crate) fn way_back(database: &Database, seen: &ObservedState, wanted: &str) -> String {
    if seen.set.as_ref().is_some_and(|set| set.older.is_some()) {
        let name = name(database);
        return format!(
            "kubectl annotate database {name} --overwrite {} rolls back to the pre-upgrade data, if it is still retained",
            restore::next(database, "undo")
        );
    }
    format!("restore a backup of {wanted} into another Database")
}

/// The image whose programs serve data that those of `version` cannot read: until they are upgraded, and as long as they may come back.
pub(crate) fn older(database: &Database, seen: &ObservedState, version: &str) -> Option<String> {
    let set = seen.set.as_ref().filter(|_| database.spec.engine == Engine::Postgres)?;
    let Some(has) = data_version(database, seen).filter(|has| !has.is_empty()) else { return set.older.clone() };
    let is_of = |image: &str, other: &str| image.rsplit_once(':').is_some_and(|(_, tag)| same_series(database, tag, other));
    let is_read = same_series(database, version, &has);
    match &set.older {
        Some(older) => (!is_of(older, version) && (!is_read || is_kept(database, seen))).then(|| older.clone()),
        None => (!is_read && is_of(&set.image, &has)).then(|| set.image.clone()),
    }
}

/// Whether somebody has data of the older version, as far as is known.
fn is_kept(database: &Database, seen: &ObservedState) -> bool {
    let Some(view) = &seen.view else { return true };
    let keeper = view.members.iter().find(|member| Some(member.id) == view.kept_by);
    let told = keeper.map(|keeper| seen.restores.get(&keeper.name).and_then(|told| told.status.as_ref()));
    // One that was never asked for anything has lost what it knew, or its agent starts.
    let is_told = |status: &RestoreStatus| status.over && !status.kept && !status.wish.is_empty();
    let is_gone = told.is_none_or(|told| told.is_some_and(is_told));
    !is_gone || copies_of(view).count() < usize::try_from(scale::pods(database, seen)).unwrap_or(0)
}

fn stage(database: &Database, seen: &ObservedState, change: Change<'_>, upgrade: &mut Upgrade, now: &str) -> Stage {
    let wanted = change.wanted;
    let is_tried = seen.set.is_some() && !same_series(database, change.tag, change.has);
    let waits = |words: &str| Stage {
        is_tried,
        step: None,
        why: ("UpgradeWaits", format!("the upgrade to {wanted} is waiting: {words}")),
    };
    let all = usize::try_from(scale::pods(database, seen)).unwrap_or(0);
    match &seen.view {
        _ if !database.spec.running => waits("the database is stopped"),
        _ if is_tried => tried(database, seen, wanted, upgrade, now),
        _ if restore::is_open(database) => {
            waits(&format!("a restore is in progress; {} cancels it", restore::next(database, "undo")))
        }
        _ if seen.set.as_ref().is_some_and(|set| set.older.is_some()) => waits(&format!(
            "the data from before the last upgrade is still retained; kubectl annotate database {} --overwrite {} deletes it",
            name(database),
            restore::next(database, "done")
        )),
        Some(view) if serving::pod(view).is_some() && copies_of(view).count() >= all => {
            Stage { is_tried: true, step: None, why: ("RollingOut", first_words(&last_of(database, seen), upgrade)) }
        }
        Some(view) if server(view).is_some() => waits("not all members have caught up"),
        _ => waits("there is no primary"),
    }
}

/// The last pod has the programs of both versions, or gets them.
fn tried(database: &Database, seen: &ObservedState, wanted: &str, upgrade: &mut Upgrade, now: &str) -> Stage {
    let stage =
        |step: Option<UpgradeStep>, reason: &'static str, words: String| Stage { is_tried: true, step, why: (reason, words) };
    let (name, pod, last) = (name(database), last_of(database, seen), scale::pods(database, seen) - 1);
    let told = seen.restores.get(&pod).and_then(|told| told.status.as_ref());
    if let Some(told) = told.filter(|told| !told.over) {
        upgrade.failed.clear();
        return stage(None, UPGRADING, format!("{pod}: {}", told.doing));
    }
    let has_copy = seen.view.as_ref().is_some_and(|view| copies_of(view).any(|copy| copy == pod));
    if !has_copy || !seen.renewed.contains(&last) {
        return match waits(database, now).filter(|_| seen.renewed.is_empty()) {
            Some(words) => stage(None, "WaitsForWindow", words),
            None => stage(None, "RollingOut", seen.trouble.clone().unwrap_or_else(|| first_words(&pod, upgrade))),
        };
    }
    let back = format!("`version: \"{}\"` rolls back", upgrade.from);
    let Some(told) = told else {
        return stage(
            None,
            "UpgradeWaits",
            format!("the upgrade to {wanted} is waiting: {pod} does not report its progress; {back}"),
        );
    };
    if told.kept {
        let words = format!(
            "the upgrade to {wanted} is waiting: {pod} still retains earlier data, which kubectl annotate database {name} \
             --overwrite {} deletes; {back}",
            restore::next(database, "done")
        );
        return stage(None, "UpgradeWaits", words);
    }
    let known = told.rehearsal.as_ref().filter(|known| same_series(database, &known.to.to_string(), wanted));
    let Some(rehearsal) = known.filter(|known| known.error.is_empty()) else {
        let failed = failure(told, known, ms(&upgrade.since)).filter(|(_, at_ms)| ms(now).saturating_sub(*at_ms) < AGAIN);
        let Some((error, _)) = failed else {
            let words = format!("{pod} is rehearsing the upgrade on a copy of its data to measure the duration");
            return stage(Some(UpgradeStep::Rehearse), UPGRADING, words);
        };
        let words = format!(
            "the upgrade to {wanted} is waiting: the rehearsal on a copy of the data failed: {error}. It is retried daily; to \
             retry now, run kubectl regent upgrade {name} --member {pod} --rehearse; {back}"
        );
        return stage(None, "UpgradeWaits", words);
    };
    if word(database) == Some(wanted) && said(database) != upgrade.asked {
        if let Some(words) = waits(database, now) {
            return stage(None, "WaitsForWindow", words);
        }
        (upgrade.asked, upgrade.failed) = (said(database).to_owned(), String::new());
        return stage(Some(UpgradeStep::Begin), UPGRADING, format!("{pod} is upgrading its data"));
    }
    if told.upgrade == Some(UpgradeStep::Begin) && upgrade.failed.is_empty() {
        upgrade.failed.clone_from(&told.error);
    }
    let failed = match upgrade.failed.as_str() {
        "" => String::new(),
        why => format!("the upgrade did not complete, and the data is unchanged: {why}. "),
    };
    let (seconds, next) = (rehearsal.seconds, next_word(said(database), wanted));
    let words = format!(
        "{failed}PostgreSQL {wanted} passed the rehearsal, and the upgrade will block writes for about {seconds} s: kubectl \
         annotate database {name} --overwrite {UPGRADE}={next} starts it; {back}"
    );
    stage(None, "WaitsForWord", words)
}

fn first_words(pod: &str, upgrade: &Upgrade) -> String {
    let Upgrade { from, to, .. } = upgrade;
    format!(
        "pod {pod} gets the binaries of {to} and keeps running {from}; the others are unchanged, and `version: \"{from}\"` \
         rolls back"
    )
}

/// What a person has said last.
fn said(database: &Database) -> &str {
    database.metadata.annotations.as_ref().and_then(|all| all.get(UPGRADE)).map_or("", String::as_str)
}

/// The same word does not count again.
fn next_word(said: &str, wanted: &str) -> String {
    let number = said.strip_prefix(wanted).map(|rest| rest.strip_prefix('/').and_then(|text| text.parse().ok()).unwrap_or(1_u32));
    number.map_or_else(|| wanted.to_owned(), |number| format!("{wanted}/{}", number.saturating_add(1)))
}

/// Why the last rehearsal has failed, and when, ms since 1970. One that was killed, or found no room, has written nothing down: then the
/// member tells how it ended, which counts if it was `since` this version is wanted.
fn failure<'t>(told: &'t RestoreStatus, known: Option<&'t Rehearsal>, since: u64) -> Option<(&'t str, u64)> {
    let is_last = told.upgrade == Some(UpgradeStep::Rehearse) && !told.error.is_empty() && told.ended_ms >= since;
    let last = is_last.then_some((told.error.as_str(), told.ended_ms));
    last.or_else(|| known.map(|known| (known.error.as_str(), known.at_ms)))
}

/// Since 1970.
fn ms(instant: &str) -> u64 {
    instant.parse::<Timestamp>().map_or(0, |instant| u64::try_from(instant.as_millisecond()).unwrap_or(0))
}

#[cfg(test)]
mod tests;
