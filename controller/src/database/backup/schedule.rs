//! Scheduled snapshots and their retention.

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use serde_json::json;

use super::Backup;
use super::snapshots::is_over;
use crate::cluster::objects::{Kind, Object};
use crate::database::kind::{Database, Snapshots};
use crate::database::observed::ObservedState;
use crate::database::plan::{Step, server};
use crate::database::template::MAKER;
use crate::names;

/// Annotation of such a Backup: the Database that has asked for it. Those of an earlier one of its name are nobody's to remove.
pub(crate) const ASKED_BY: &str = "regent.dev/asked-by";
/// The shortest time between two.
const LEAST: SignedDuration = SignedDuration::from_mins(5);

/// The next one if it is due, and the end of those that are too many.
pub(crate) fn steps(database: &Database, seen: &ObservedState, now: Timestamp) -> Vec<Step> {
    let Some(plan) = &database.spec.snapshots else { return Vec::new() };
    let mut steps: Vec<Step> = expired(&seen.planned, plan.keep).map(|old| Step::Forget(old.name_any())).collect();
    let last = seen.planned.last();
    let waits = last.is_some_and(|last| !is_over(last) && last.state().state != "Taken");
    let made = last.and_then(|last| last.metadata.creation_timestamp.as_ref());
    let due = made.is_none_or(|made| now.duration_since(made.0) >= plan.pause());
    if due && !waits && seen.view.as_ref().and_then(server).is_some() {
        steps.push(Step::Make(wish(database, plan, now)));
    }
    steps
}

/// Why the newest one cannot be used. Nobody else asks for it, so nobody else would see.
pub(crate) fn warning(database: &Database, seen: &ObservedState) -> Option<String> {
    let newest = seen.planned.last().filter(|_| database.spec.snapshots.is_some())?;
    let state = newest.state();
    matches!(state.state.as_str(), "Failed" | "Waiting").then(|| format!("the snapshot {}: {}", newest.name_any(), state.says))
}

/// Of `planned`, the oldest first: those that work beyond the newest `keep`, those that nobody could try out if there are as many newer ones,
/// and those that failed, but for the last one if none works since.
fn expired(planned: &[Backup], keep: i32) -> impl Iterator<Item = &Backup> {
    let (mut usable, mut good, mut told) = (0, 0, false);
    planned.iter().rev().filter(move |backup| match backup.state().state.as_str() {
        "Verified" => {
            (usable, good, told) = (usable + 1, good + 1, true);
            good > keep.max(1)
        }
        "Taken" | "Ready" => {
            usable += 1;
            usable > keep.max(1)
        }
        "Failed" => std::mem::replace(&mut told, true),
        _ => false,
    })
}

/// It has no owner: snapshots outlive the database that they are of.
fn wish(database: &Database, plan: &Snapshots, now: Timestamp) -> Object {
    let own = database.name_any();
    let name = format!("{own}-{}", now.strftime("%Y%m%dt%H%M%Sz"));
    let mut body = json!({
        "apiVersion": Kind::Backup.api_version(), "kind": Kind::Backup.as_str(),
        "metadata": {
            "name": name, "namespace": database.metadata.namespace,
            "labels": { names::MANAGED_BY: MAKER, names::CLUSTER: own }, "annotations": { ASKED_BY: database.metadata.uid },
        },
        "spec": { "database": own, "method": "snapshot" },
    });
    if let Some(class) = &plan.class {
        body["spec"]["snapshotClass"] = json!(class);
    }
    Object { kind: Kind::Backup, name, body }
}

// === impl Snapshots ===

impl Snapshots {
    fn pause(&self) -> SignedDuration {
        regent_sys::duration::parse(&self.every).and_then(|every| every.try_into().ok()).unwrap_or(LEAST).max(LEAST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::backup::{BackupSpec, BackupState};
    use crate::database::plan::plan;
    use crate::database::plan::tests::{database, healthy};

    const NOW: &str = "2026-01-02T12:00:00Z";

    /// What follows two hours after the last of these, in words.
    fn follows(every: &str, states: &str) -> String {
        let states: Vec<&str> = states.split_whitespace().collect();
        let database = database(json!({ "engine": "mysql", "snapshots": { "every": every, "keep": 2 } }));
        let mut seen = healthy(&database);
        let now: Timestamp = NOW.parse().unwrap();
        let made = states.iter().enumerate().map(|(number, state)| {
            let mut backup = Backup::new(&number.to_string(), BackupSpec::default());
            backup.status = Some(BackupState { state: (*state).to_owned(), ..BackupState::default() });
            let time = now - SignedDuration::from_hours(2 * i64::try_from(states.len() - number).unwrap());
            backup.metadata.creation_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(time));
            backup
        });
        seen.planned = made.collect();
        let words = steps(&database, &seen, now).into_iter().map(|step| match step {
            Step::Make(object) => object.name,
            Step::Forget(name) => format!("-{name}"),
            other => format!("{other:?}"),
        });
        words.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_schedule_that_takes_none_is_told_by_its_database() {
        let database = database(json!({ "engine": "postgres", "snapshots": { "every": "6h" } }));
        let says = |state: &str| {
            let mut backup = Backup::new("noon", BackupSpec::default());
            backup.status = Some(BackupState { state: state.to_owned(), says: "no class".to_owned(), ..BackupState::default() });
            let seen = ObservedState { planned: vec![backup], ..healthy(&database) };
            plan(&database, &seen, NOW).status.says
        };
        assert_eq!(
            ["Failed", "Waiting", "Making", "Verified"].map(says),
            ["the snapshot noon: no class", "the snapshot noon: no class", "", ""]
        );
    }

    #[test]
    fn one_is_taken_when_it_is_due_and_the_newest_that_work_stay() {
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
            assert_eq!(follows(every, states), expected, "{every} {states}");
        }
    }
}
