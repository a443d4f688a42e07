//! Major upgrades of PostgreSQL. The new server cannot read the old data, so one member upgrades its data and the others reclone.
//!
//! ```text
//!   version: "18" ─► the last pod gets both binaries and runs 17 ─► a rehearsal on a copy measures the write downtime
//!      ─► regent.dev/upgrade=18 ─► that member upgrades its data ─► the others reclone on 18 ─► regent.dev/restore=done
//!           └─► version: "17": its pod is reverted                                               └─► undo: the data of 17
//! ```
//!
//! A confirmation (`regent.dev/upgrade`) applies once, and only if given after `version` changed. So an upgrade never restarts by
//! itself.

use jiff::Timestamp;
use regent_core::backup::{Rehearsal, RestoreStatus, UpgradeStep};

use super::{UPGRADE, VersionChange, confirmed_version, last_pod, previous_tag};
use crate::database::kind::{Database, Engine, Upgrade};
use crate::database::observed::ObservedState;
use crate::database::plan::{Step, name, running_primary, synced_pods};
use crate::database::rollout::{
    RolloutPlan, data_version, is_mid_upgrade, maintenance_window_blocker, refuse_version_change, same_major,
};
use crate::database::serving;
use crate::database::{restore, scale};

/// Reason code: a member is rehearsing or running the upgrade.
pub(crate) const UPGRADING: &str = "Upgrading";
/// A failed rehearsal is retried rarely, because it copies all data.
const REHEARSAL_RETRY_MS: u64 = 24 * 3600 * 1000;

struct Stage {
    /// Whether the last pod has, or is getting, the new image.
    has_canary: bool,
    /// The request to send to the last pod's member.
    step: Option<UpgradeStep>,
    /// The reason code and message that explain why the other pods wait.
    reason: (&'static str, String),
}

/// Plans the next step of a major upgrade.
pub(in crate::database) fn plan_upgrade(
    database: &Database,
    observed: &ObservedState,
    change: VersionChange<'_>,
    now: &str,
) -> RolloutPlan {
    let VersionChange { tag, current, wanted } = change;
    if database.backup_config().is_none() {
        let message = format!(
            "PostgreSQL {wanted} cannot read the data of {current}, and a major upgrade requires backups: set `backup: {{store: …}}`"
        );
        return refuse_version_change(database, observed, tag, current, ("MajorVersion", message));
    }
    let recorded = database.status.as_ref().and_then(|status| status.upgrade.clone()).filter(|recorded| recorded.to == wanted);
    let mut upgrade = recorded.unwrap_or_else(|| {
        let from = same_major(database, tag, current).then(|| tag.to_owned()).or_else(|| previous_tag(database, current));
        let from = from.unwrap_or_else(|| current.split(['.', ' ']).next().unwrap_or_default().to_owned());
        let (to, since, asked) = (wanted.to_owned(), now.to_owned(), upgrade_annotation(database).to_owned());
        Upgrade { from, to, since, asked, ..Upgrade::default() }
    });
    let stage = current_stage(database, observed, change, &mut upgrade, now);
    let tag = if stage.has_canary { wanted } else { upgrade.from.as_str() };
    let mut rollout = RolloutPlan::hold_version(tag.to_owned(), stage.reason.clone());
    if stage.has_canary {
        rollout.min_partition = scale::pod_count(database, observed) - 1;
    }
    let pod = last_pod(database, observed);
    rollout.steps.extend(stage.step.map(|step| Step::Upgrade { pod, step }));
    (_, upgrade.says) = stage.reason;
    rollout.upgrade = Some(upgrade);
    rollout
}

/// Plans the rollout to all pods once `wanted` can read the cluster's current data.
pub(in crate::database) fn plan_rollout(database: &Database, observed: &ObservedState, wanted: String) -> RolloutPlan {
    let last = last_pod(database, observed);
    let recorded = database.status.as_ref().and_then(|status| status.upgrade.clone());
    let has_old_image = observed.set.as_ref().is_some_and(|set| set.older.is_some());
    let progress = match observed.restores.get(&last).and_then(|report| report.status.as_ref()) {
        Some(report) => (!report.over && report.upgrade == Some(UpgradeStep::Begin)).then_some(report.doing.as_str()),
        // An upgrading primary may not reply because its disk is busy, so assume that the upgrade is still running.
        None => (has_old_image && is_live_primary(observed, &last)).then_some("it does not report its progress"),
    };
    if let Some((set, progress)) = observed.set.as_ref().zip(progress) {
        // Replace no pod: only the last has the upgraded data, and the others must serve if the upgrade fails.
        let message = format!("{last}: {progress}. {} cancels the upgrade", restore::next_annotation(database, "undo"));
        return RolloutPlan {
            min_partition: set.partition,
            upgrade: recorded,
            ..RolloutPlan::hold_version(set.version.clone(), (UPGRADING, message))
        };
    }
    let is_only_copy =
        observed.view.as_ref().is_some_and(|view| running_primary(view) == Some(last.as_str()) && synced_pods(view).count() == 1);
    if let Some(set) = observed
        .set
        .as_ref()
        .filter(|_| is_only_copy && scale::pod_count(database, observed) > 1 && is_mid_upgrade(database, observed))
    {
        // After a rollback only the last pod has the data, so do not replace it until another member has caught up.
        let message = format!("the rollout of {wanted} starts when a member other than {last} has caught up");
        return RolloutPlan {
            min_partition: set.partition,
            ..RolloutPlan::hold_version(set.version.clone(), ("UpgradeWaits", message))
        };
    }
    let upgrade = recorded.filter(|recorded| has_old_image && same_major(database, &recorded.to, &wanted)).map(|recorded| {
        let (name, Upgrade { from, to, .. }) = (name(database), &recorded);
        let [done, undo] = ["done", "undo"].map(|action| restore::next_annotation(database, action));
        let says = format!(
            "the data was upgraded to PostgreSQL {to}: ANALYZE and check each database. kubectl annotate database {name} \
             --overwrite {done} deletes the retained data of {from}; {undo} rolls back to it and loses all writes since the \
             upgrade"
        );
        Upgrade { says, failed: String::new(), ..recorded }
    });
    RolloutPlan { upgrade, ..RolloutPlan::rolling(wanted) }
}

/// Whether `pod` is the primary and no pod has a problem.
fn is_live_primary(observed: &ObservedState, pod: &str) -> bool {
    observed.trouble.is_none() && observed.view.as_ref().is_some_and(|view| view.is_primary(pod))
}

/// Explains how to roll back data that `wanted` cannot read.
pub(crate) fn rollback_hint(database: &Database, observed: &ObservedState, wanted: &str) -> String {
    if observed.set.as_ref().is_some_and(|set| set.older.is_some()) {
        let name = name(database);
        return format!(
            "kubectl annotate database {name} --overwrite {} rolls back to the pre-upgrade data, if it is still retained",
            restore::next_annotation(database, "undo")
        );
    }
    format!("restore a backup of {wanted} into another Database")
}

/// The previous image, for data that `version` cannot read. Pods need it until the upgrade is done and can no longer be rolled
/// back.
pub(crate) fn older_image(database: &Database, observed: &ObservedState, version: &str) -> Option<String> {
    let set = observed.set.as_ref().filter(|_| database.spec.engine == Engine::Postgres)?;
    let Some(current) = data_version(database, observed).filter(|current| !current.is_empty()) else { return set.older.clone() };
    let has_major = |image: &str, other: &str| image.rsplit_once(':').is_some_and(|(_, tag)| same_major(database, tag, other));
    let is_readable = same_major(database, version, &current);
    match &set.older {
        Some(older) => {
            (!has_major(older, version) && (!is_readable || retains_old_data(database, observed))).then(|| older.clone())
        }
        None => (!is_readable && has_major(&set.image, &current)).then(|| set.image.clone()),
    }
}

/// Whether a member may still have data of the older version.
fn retains_old_data(database: &Database, observed: &ObservedState) -> bool {
    let Some(view) = &observed.view else { return true };
    let holder = view.members.iter().find(|member| Some(member.id) == view.kept_by);
    let report = holder.map(|holder| observed.restores.get(&holder.name).and_then(|report| report.status.as_ref()));
    // A status without a restore request (`wish` is empty) does not prove that the old data was deleted: the member may have lost
    // its state, or its agent is starting.
    let reports_deleted = |status: &RestoreStatus| status.over && !status.kept && !status.wish.is_empty();
    let is_gone = report.is_none_or(|report| report.is_some_and(reports_deleted));
    !is_gone || synced_pods(view).count() < usize::try_from(scale::pod_count(database, observed)).unwrap_or(0)
}

fn current_stage(
    database: &Database,
    observed: &ObservedState,
    change: VersionChange<'_>,
    upgrade: &mut Upgrade,
    now: &str,
) -> Stage {
    let wanted = change.wanted;
    let has_canary = observed.set.is_some() && !same_major(database, change.tag, change.current);
    let waiting = |message: &str| Stage {
        has_canary,
        step: None,
        reason: ("UpgradeWaits", format!("the upgrade to {wanted} is waiting: {message}")),
    };
    let pods = usize::try_from(scale::pod_count(database, observed)).unwrap_or(0);
    match &observed.view {
        _ if !database.spec.running => waiting("the database is stopped"),
        _ if has_canary => canary_stage(database, observed, wanted, upgrade, now),
        _ if restore::is_pending(database) => {
            waiting(&format!("a restore is in progress; {} cancels it", restore::next_annotation(database, "undo")))
        }
        _ if observed.set.as_ref().is_some_and(|set| set.older.is_some()) => waiting(&format!(
            "the data from before the last upgrade is still retained; kubectl annotate database {} --overwrite {} deletes it",
            name(database),
            restore::next_annotation(database, "done")
        )),
        Some(view) if serving::writable_pod(view).is_some() && synced_pods(view).count() >= pods => {
            Stage { has_canary: true, step: None, reason: ("RollingOut", canary_message(&last_pod(database, observed), upgrade)) }
        }
        Some(view) if running_primary(view).is_some() => waiting("not all members have caught up"),
        _ => waiting("there is no primary"),
    }
}

/// The stage once the last pod has, or is getting, the binaries of both versions.
fn canary_stage(database: &Database, observed: &ObservedState, wanted: &str, upgrade: &mut Upgrade, now: &str) -> Stage {
    let stage = |step: Option<UpgradeStep>, reason: &'static str, message: String| Stage {
        has_canary: true,
        step,
        reason: (reason, message),
    };
    let (name, pod, last) = (name(database), last_pod(database, observed), scale::pod_count(database, observed) - 1);
    let report = observed.restores.get(&pod).and_then(|report| report.status.as_ref());
    if let Some(report) = report.filter(|report| !report.over) {
        upgrade.failed.clear();
        return stage(None, UPGRADING, format!("{pod}: {}", report.doing));
    }
    let is_synced = observed.view.as_ref().is_some_and(|view| synced_pods(view).any(|copy| copy == pod));
    if !is_synced || !observed.renewed.contains(&last) {
        return match maintenance_window_blocker(database, now).filter(|_| observed.renewed.is_empty()) {
            Some(message) => stage(None, "WaitsForWindow", message),
            None => stage(None, "RollingOut", observed.trouble.clone().unwrap_or_else(|| canary_message(&pod, upgrade))),
        };
    }
    let hint = format!("`version: \"{}\"` rolls back", upgrade.from);
    let Some(report) = report else {
        return stage(
            None,
            "UpgradeWaits",
            format!("the upgrade to {wanted} is waiting: {pod} does not report its progress; {hint}"),
        );
    };
    if report.kept {
        let message = format!(
            "the upgrade to {wanted} is waiting: {pod} still retains earlier data, which kubectl annotate database {name} \
             --overwrite {} deletes; {hint}",
            restore::next_annotation(database, "done")
        );
        return stage(None, "UpgradeWaits", message);
    }
    let recorded = report.rehearsal.as_ref().filter(|recorded| same_major(database, &recorded.to.to_string(), wanted));
    let Some(rehearsal) = recorded.filter(|recorded| recorded.error.is_empty()) else {
        let failed = last_rehearsal_failure(report, recorded, unix_ms(&upgrade.since))
            .filter(|(_, at_ms)| unix_ms(now).saturating_sub(*at_ms) < REHEARSAL_RETRY_MS);
        let Some((error, _)) = failed else {
            let message = format!("{pod} is rehearsing the upgrade on a copy of its data to measure the duration");
            return stage(Some(UpgradeStep::Rehearse), UPGRADING, message);
        };
        let message = format!(
            "the upgrade to {wanted} is waiting: the rehearsal on a copy of the data failed: {error}. It is retried daily; to \
             retry now, run kubectl regent upgrade {name} --member {pod} --rehearse; {hint}"
        );
        return stage(None, "UpgradeWaits", message);
    };
    if confirmed_version(database) == Some(wanted) && upgrade_annotation(database) != upgrade.asked {
        if let Some(message) = maintenance_window_blocker(database, now) {
            return stage(None, "WaitsForWindow", message);
        }
        (upgrade.asked, upgrade.failed) = (upgrade_annotation(database).to_owned(), String::new());
        return stage(Some(UpgradeStep::Begin), UPGRADING, format!("{pod} is upgrading its data"));
    }
    if report.upgrade == Some(UpgradeStep::Begin) && upgrade.failed.is_empty() {
        upgrade.failed.clone_from(&report.error);
    }
    let failed = match upgrade.failed.as_str() {
        "" => String::new(),
        error => format!("the upgrade did not complete, and the data is unchanged: {error}. "),
    };
    let (seconds, next) = (rehearsal.seconds, next_confirmation(upgrade_annotation(database), wanted));
    let message = format!(
        "{failed}PostgreSQL {wanted} passed the rehearsal, and the upgrade will block writes for about {seconds} s: kubectl \
         annotate database {name} --overwrite {UPGRADE}={next} starts it; {hint}"
    );
    stage(None, "WaitsForWord", message)
}

fn canary_message(pod: &str, upgrade: &Upgrade) -> String {
    let Upgrade { from, to, .. } = upgrade;
    format!(
        "pod {pod} gets the binaries of {to} and keeps running {from}; the others are unchanged, and `version: \"{from}\"` \
         rolls back"
    )
}

/// The raw value of the [`UPGRADE`] annotation.
fn upgrade_annotation(database: &Database) -> &str {
    database.metadata.annotations.as_ref().and_then(|all| all.get(UPGRADE)).map_or("", String::as_str)
}

/// The annotation value for the next confirmation, because each value applies only once.
fn next_confirmation(previous: &str, wanted: &str) -> String {
    let number =
        previous.strip_prefix(wanted).map(|rest| rest.strip_prefix('/').and_then(|text| text.parse().ok()).unwrap_or(1_u32));
    number.map_or_else(|| wanted.to_owned(), |number| format!("{wanted}/{}", number.saturating_add(1)))
}

/// The error and Unix time (ms) of the last failed rehearsal. A rehearsal that was killed or ran out of disk space is missing
/// from `recorded`, so the error in `report` takes precedence. That error is ignored if it is older than `since`, the time at
/// which the user requested this version.
fn last_rehearsal_failure<'t>(report: &'t RestoreStatus, recorded: Option<&'t Rehearsal>, since: u64) -> Option<(&'t str, u64)> {
    let is_last = report.upgrade == Some(UpgradeStep::Rehearse) && !report.error.is_empty() && report.ended_ms >= since;
    let last = is_last.then_some((report.error.as_str(), report.ended_ms));
    last.or_else(|| recorded.map(|recorded| (recorded.error.as_str(), recorded.at_ms)))
}

fn unix_ms(time: &str) -> u64 {
    time.parse::<Timestamp>().map_or(0, |time| u64::try_from(time.as_millisecond()).unwrap_or(0))
}

#[cfg(test)]
mod tests;
