//! Major upgrades of MySQL and MariaDB. The new server changes the data irreversibly at its first start, so a rollback needs a
//! backup.
//!
//! ```text
//!   version: "9.7" ─► a backup ─► canary: the last pod replicates on 9.7 ─► user checks it ─► regent.dev/upgrade=9.7 ─► the others
//!                                   └─► version: "8.4": it is recloned
//! ```
//!
//! An upgrade does not start without a primary. A database that is stopped before the confirmation restarts with the old version.

pub(crate) mod postgres;

use kube::ResourceExt;
use regent_core::Reason;
use regent_core::versions::{Version, intermediate_lts};

use super::backup::catalog;
use super::kind::{Database, Upgrade};
use super::observed::ObservedState;
use super::plan::{Step, name, synced_pods};
use super::rollout::{RolloutPlan, maintenance_window_blocker, refuse_version_change, same_major};
use super::{restore, scale};

/// Annotation: confirms the version for all members, after the canary has it. Any suffix after a `/` makes it a new confirmation.
pub const UPGRADE: &str = "regent.dev/upgrade";

/// A change of the major version.
#[derive(Clone, Copy)]
pub(super) struct VersionChange<'c> {
    /// Tag of the image in the pod template.
    pub(super) tag: &'c str,
    /// The server version that last ran on the data.
    pub(super) current: &'c str,
    /// The tag in the spec.
    pub(super) wanted: &'c str,
}

/// Which pods get the new major version. The fields of `Canary` are the reason code and the status message.
enum Stage {
    /// No pod yet: a backup must be requested first.
    NeedsBackup,
    /// No pod yet, for the given reason.
    Waiting(String),
    /// Only the last pod.
    Canary(&'static str, String),
    AllPods,
}

/// The tag from before an unfinished upgrade, if the data still has that major version.
pub(super) fn previous_tag(database: &Database, current: &str) -> Option<String> {
    let from = database.status.as_ref()?.upgrade.as_ref()?.from.clone();
    same_major(database, &from, current).then_some(from)
}

/// Plans the next step of a major upgrade.
pub(super) fn plan_upgrade(database: &Database, observed: &ObservedState, change: VersionChange<'_>, now: &str) -> RolloutPlan {
    let VersionChange { tag, current, wanted } = change;
    let versions = Version::of(current).zip(Version::of(wanted));
    let engine = database.spec.engine.kind();
    if let Some(via) = versions.and_then(|(current, wanted)| intermediate_lts(engine, current, wanted)) {
        let via = format!("{}.{}", via.0, via.1);
        let message = format!("an upgrade from {current} to {wanted} must go through {via}: set `version: \"{via}\"` first");
        return refuse_version_change(database, observed, tag, current, ("VersionTooFar", message));
    }
    let from = match same_major(database, tag, current) {
        true => tag.to_owned(),
        // If the old tag was not recorded, use the full server version, which is also a tag of the official images.
        false => previous_tag(database, current)
            .unwrap_or_else(|| versions.map_or_else(|| tag.to_owned(), |(current, _)| current.display(engine))),
    };
    let recorded = database.status.as_ref().and_then(|status| status.upgrade.as_ref()).filter(|recorded| recorded.to == wanted);
    let since = recorded.map_or(now, |recorded| &recorded.since).to_owned();
    let mut upgrade = Upgrade { from, to: wanted.to_owned(), since, ..Upgrade::default() };
    let mut rollout = match current_stage(database, observed, change, &upgrade, now) {
        Stage::NeedsBackup => {
            let record = catalog::backup_object(database, &backup_name(database, &upgrade));
            let message = format!("the upgrade to {wanted} is waiting for a running backup");
            RolloutPlan {
                steps: vec![Step::Apply(record)],
                ..RolloutPlan::hold_version(upgrade.from.clone(), ("UpgradeWaits", message))
            }
        }
        Stage::Waiting(message) => RolloutPlan::hold_version(upgrade.from.clone(), ("UpgradeWaits", message)),
        Stage::Canary(reason, message) => RolloutPlan {
            min_partition: scale::pod_count(database, observed) - 1,
            ..RolloutPlan::hold_version(wanted.to_owned(), (reason, message))
        },
        Stage::AllPods => RolloutPlan::rolling(wanted.to_owned()),
    };
    upgrade.says = match &rollout.version_check {
        Ok(()) => format!("upgrading the servers to {wanted} one at a time, the primary last"),
        Err(("WaitsForWord", message)) => {
            format!(
                "{message}. If the others fail first and it becomes primary, they are upgraded to {wanted} too: otherwise they \
                 could not replicate from it"
            )
        }
        Err((_, message)) => message.clone(),
    };
    rollout.upgrade = Some(upgrade);
    rollout
}

fn current_stage(
    database: &Database,
    observed: &ObservedState,
    change: VersionChange<'_>,
    upgrade: &Upgrade,
    now: &str,
) -> Stage {
    let started = observed.set.is_some() && !same_major(database, change.tag, change.current);
    let confirmed = confirmed_version(database) == Some(change.wanted);
    match (database.spec.running, started) {
        // A StatefulSet without pods counts as rolled out, so all pods would start with the new version. A stopped database
        // therefore keeps the new tag only if the user has confirmed the upgrade.
        (false, true) if confirmed => Stage::AllPods,
        (false, _) => Stage::Waiting(format!("the upgrade to {} is waiting: the database is stopped", change.wanted)),
        (true, true) => canary_stage(database, observed, change.wanted, confirmed, now),
        (true, false) => initial_stage(database, observed, change.wanted, confirmed, upgrade),
    }
}

/// The stage while no server has the new major version.
fn initial_stage(database: &Database, observed: &ObservedState, wanted: &str, confirmed: bool, upgrade: &Upgrade) -> Stage {
    let (spec, waiting) =
        (&database.spec, |message: String| Stage::Waiting(format!("the upgrade to {wanted} is waiting: {message}")));
    let Some(view) = observed.view.as_ref().filter(|view| !super::serving::has_no_primary(view)) else {
        // If all data is already upgraded, the old version cannot start and a rollback is too late. Finish the upgrade then.
        return if all_data_too_new(observed, "") { Stage::AllPods } else { waiting("there is no primary".to_owned()) };
    };
    if restore::is_pending(database) {
        return waiting("a restore is in progress; see `status.restore`".to_owned());
    }
    if database.backup_config().is_some() {
        let id = backup_name(database, upgrade);
        match observed.records.iter().find(|record| record.name_any() == id) {
            None => return Stage::NeedsBackup,
            Some(record) if record.id().is_none() => {
                let detail = record.state().says;
                return waiting(format!("a backup must complete first{}{detail}", if detail.is_empty() { "" } else { ": " }));
            }
            Some(_) => {}
        }
    }
    if synced_pods(view).count() < usize::try_from(scale::pod_count(database, observed)).unwrap_or(0) {
        return waiting("not all members have caught up".to_owned());
    }
    if spec.members < 2 && !confirmed {
        let name = name(database);
        return waiting(format!(
            "there is no replica to test it on, and a rollback needs a backup: kubectl annotate database {name} --overwrite \
             {UPGRADE}={wanted} upgrades the only server"
        ));
    }
    Stage::Canary("RollingOut", canary_message(database, observed, wanted, &upgrade.from))
}

/// Whether the data of all members but `except` is too new for their current server.
fn all_data_too_new(observed: &ObservedState, except: &str) -> bool {
    let mut members = observed
        .view
        .iter()
        .flat_map(|view| &view.members)
        .filter(|member| member.name != except && !member.is_witness())
        .peekable();
    members.peek().is_some() && members.all(|member| member.problems().has(Reason::DataTooNew))
}

/// The stage once the last pod has, or is getting, the new major version.
fn canary_stage(database: &Database, observed: &ObservedState, wanted: &str, confirmed: bool, now: &str) -> Stage {
    let (name, pod, last) = (name(database), last_pod(database, observed), scale::pod_count(database, observed) - 1);
    let from = database.status.as_ref().and_then(|status| status.upgrade.as_ref()).map_or("", |recorded| &recorded.from);
    let canary_ready = observed.view.as_ref().is_some_and(|view| {
        let last = view.members.iter().find(|member| member.name == pod && !member.version.is_empty());
        last.is_some_and(|last| same_major(database, &last.version, wanted)) && synced_pods(view).any(|copy| copy == pod)
    });
    let past_canary = observed.renewed.iter().any(|number| *number < last) || all_data_too_new(observed, &pod);
    match (canary_ready, confirmed, maintenance_window_blocker(database, now)) {
        // Finish the upgrade if it has already reached a member other than the canary.
        _ if past_canary => Stage::AllPods,
        (false, _, Some(message)) if observed.renewed.is_empty() => Stage::Canary("WaitsForWindow", message),
        (false, ..) => Stage::Canary(
            "RollingOut",
            observed.trouble.clone().unwrap_or_else(|| canary_message(database, observed, wanted, from)),
        ),
        (true, false, _) => Stage::Canary(
            "WaitsForWord",
            format!(
                "{pod} runs {wanted} and is replicating: check it. kubectl annotate database {name} --overwrite \
                 {UPGRADE}={wanted} upgrades the others, after which a rollback needs a backup; `version: \"{from}\"` rolls \
                 back now"
            ),
        ),
        (true, true, Some(message)) => Stage::Canary("WaitsForWindow", message),
        (true, true, None) => Stage::AllPods,
    }
}

pub(super) fn last_pod(database: &Database, observed: &ObservedState) -> String {
    format!("{}-{}", name(database), scale::pod_count(database, observed) - 1)
}

fn canary_message(database: &Database, observed: &ObservedState, wanted: &str, from: &str) -> String {
    let pod = last_pod(database, observed);
    if scale::pod_count(database, observed) < 2 {
        return format!(
            "upgrading pod {pod} to {wanted}, after which a rollback needs a backup: see kubectl logs {pod} -c regent-agent"
        );
    }
    format!(
        "upgrading pod {pod} to {wanted} first, and the others wait until it has caught up: see kubectl logs {pod} -c \
         regent-agent; `version: \"{from}\"` rolls back"
    )
}

/// The name of the rollback backup, which is unique to each upgrade attempt.
fn backup_name(database: &Database, upgrade: &Upgrade) -> String {
    let since: String = upgrade.since.chars().filter(char::is_ascii_alphanumeric).take(15).collect();
    format!("{}-before-{}-{}", name(database), upgrade.to.replace('.', "-"), since.to_ascii_lowercase())
}

pub(super) fn confirmed_version(database: &Database) -> Option<&str> {
    database.metadata.annotations.as_ref()?.get(UPGRADE)?.split('/').next()
}

#[cfg(test)]
mod tests;
