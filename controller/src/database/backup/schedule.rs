//! Scheduled snapshots and their retention.

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use serde_json::json;

use super::Backup;
use super::snapshots::is_finished;
use crate::cluster::objects::{Kind, Object};
use crate::database::kind::{Database, Snapshots};
use crate::database::observed::ObservedState;
use crate::database::plan::{Step, running_primary};
use crate::database::template::MANAGER;
use crate::names;

/// Annotation of a scheduled Backup: the UID of its Database. Snapshots of an earlier Database with that name never expire.
pub(crate) const SCHEDULED_BY: &str = "regent.dev/asked-by";
const MIN_INTERVAL: SignedDuration = SignedDuration::from_mins(5);

/// Deletes expired snapshots, and requests the next one if it is due.
pub(crate) fn steps(database: &Database, observed: &ObservedState, now: Timestamp) -> Vec<Step> {
    let Some(schedule) = &database.spec.snapshots else { return Vec::new() };
    let mut steps: Vec<Step> =
        expired_snapshots(&observed.planned, schedule.keep).map(|old| Step::Forget(old.name_any())).collect();
    let last = observed.planned.last();
    let is_pending = last.is_some_and(|last| !is_finished(last) && last.state().state != "Taken");
    let created = last.and_then(|last| last.metadata.creation_timestamp.as_ref());
    let due = created.is_none_or(|created| now.duration_since(created.0) >= schedule.interval());
    if due && !is_pending && observed.view.as_ref().and_then(running_primary).is_some() {
        steps.push(Step::Make(backup_request(database, schedule, now)));
    }
    steps
}

/// Why the newest scheduled snapshot is unusable. No user requested it, so the failure would otherwise go unnoticed.
pub(crate) fn warning(database: &Database, observed: &ObservedState) -> Option<String> {
    let newest = observed.planned.last().filter(|_| database.spec.snapshots.is_some())?;
    let state = newest.state();
    matches!(state.state.as_str(), "Failed" | "Waiting").then(|| format!("the snapshot {}: {}", newest.name_any(), state.says))
}

/// The snapshots to delete. `scheduled` must be sorted oldest first.
///
/// A verified snapshot expires once `keep` newer ones are verified. An unverified snapshot expires once `keep` newer ones are
/// usable. A failed snapshot expires once a newer one has failed or is verified.
fn expired_snapshots(scheduled: &[Backup], keep: i32) -> impl Iterator<Item = &Backup> {
    let (mut usable, mut verified, mut superseded) = (0, 0, false);
    scheduled.iter().rev().filter(move |backup| match backup.state().state.as_str() {
        "Verified" => {
            (usable, verified, superseded) = (usable + 1, verified + 1, true);
            verified > keep.max(1)
        }
        "Taken" | "Ready" => {
            usable += 1;
            usable > keep.max(1)
        }
        "Failed" => std::mem::replace(&mut superseded, true),
        _ => false,
    })
}

/// The `Backup` object that requests the next scheduled snapshot. It has no owner, because snapshots outlive their database.
fn backup_request(database: &Database, schedule: &Snapshots, now: Timestamp) -> Object {
    let cluster = database.name_any();
    let name = format!("{cluster}-{}", now.strftime("%Y%m%dt%H%M%Sz"));
    let mut body = json!({
        "apiVersion": Kind::Backup.api_version(), "kind": Kind::Backup.as_str(),
        "metadata": {
            "name": name, "namespace": database.metadata.namespace,
            "labels": { names::MANAGED_BY: MANAGER, names::CLUSTER: cluster }, "annotations": { SCHEDULED_BY: database.metadata.uid },
        },
        "spec": { "database": cluster, "method": "snapshot" },
    });
    if let Some(class) = &schedule.class {
        body["spec"]["snapshotClass"] = json!(class);
    }
    Object { kind: Kind::Backup, name, body }
}

impl Snapshots {
    fn interval(&self) -> SignedDuration {
        regent_sys::duration::parse(&self.every).and_then(|every| every.try_into().ok()).unwrap_or(MIN_INTERVAL).max(MIN_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::backup::{BackupSpec, BackupState};
    use crate::database::plan::plan;
    use crate::database::plan::tests::{database, healthy_state};

    const NOW: &str = "2026-01-02T12:00:00Z";

    /// Summarizes the steps planned two hours after the last of the snapshots in `states`.
    fn next_steps(every: &str, states: &str) -> String {
        let states: Vec<&str> = states.split_whitespace().collect();
        let database = database(json!({ "engine": "mysql", "snapshots": { "every": every, "keep": 2 } }));
        let mut observed = healthy_state(&database);
        let now: Timestamp = NOW.parse().unwrap();
        let backups = states.iter().enumerate().map(|(number, state)| {
            let mut backup = Backup::new(&number.to_string(), BackupSpec::default());
            backup.status = Some(BackupState { state: (*state).to_owned(), ..BackupState::default() });
            let time = now - SignedDuration::from_hours(2 * i64::try_from(states.len() - number).unwrap());
            backup.metadata.creation_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(time));
            backup
        });
        observed.planned = backups.collect();
        let summaries = steps(&database, &observed, now).into_iter().map(|step| match step {
            Step::Make(object) => object.name,
            Step::Forget(name) => format!("-{name}"),
            other => format!("{other:?}"),
        });
        summaries.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn failing_snapshot_schedule_is_reported_in_the_database_status() {
        let database = database(json!({ "engine": "postgres", "snapshots": { "every": "6h" } }));
        let message = |state: &str| {
            let mut backup = Backup::new("noon", BackupSpec::default());
            backup.status = Some(BackupState { state: state.to_owned(), says: "no class".to_owned(), ..BackupState::default() });
            let observed = ObservedState { planned: vec![backup], ..healthy_state(&database) };
            plan(&database, &observed, NOW).status.says
        };
        assert_eq!(
            ["Failed", "Waiting", "Making", "Verified"].map(message),
            ["the snapshot noon: no class", "the snapshot noon: no class", "", ""]
        );
    }

    #[test]
    fn snapshot_is_taken_when_due_and_the_newest_usable_ones_are_retained() {
        for (every, states, expected) in [
            ("6h", "", "shop-20260102t120000z"),
            ("2h", "Verified", "shop-20260102t120000z"),
            ("3h", "Verified", ""),
            ("1h", "Making", ""),
            ("1d", "Verified Verified Verified Taken", "-0"),
            ("1d", "Verified Ready Ready Taken", "-1"),
            ("1d", "Failed Verified Failed", "-0"),
            ("1d", "Verified Failed Failed", "-1"),
        ] {
            assert_eq!(next_steps(every, states), expected, "{every} {states}");
        }
    }
}
