use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use regent_core::versions::DATA_TOO_NEW;
use serde_json::json;

use super::super::backup::{Backup, BackupSpec, BackupState};
use super::super::plan::tests::{condition_summary, database, healthy_state, spec_hash};
use super::super::plan::{Plan, plan};
use super::*;
use crate::cluster::objects::Kind;
use crate::database::observed::ObservedStatefulSet;

const NOW: &str = "2026-01-01T00:00:00Z";

/// A MySQL 8.4 database that matches `spec`, except that the spec asks for 9.7.
fn before_upgrade(mut spec: serde_json::Value) -> (Database, ObservedState) {
    (spec["engine"], spec["version"]) = (json!("mysql"), json!("9.7"));
    let mut database = database(spec);
    database.metadata.uid = Some("u".to_owned());
    let mut observed = healthy_state(&database);
    observed.set.as_mut().unwrap().version = "8.4".to_owned();
    observed.set.as_mut().unwrap().made_of = spec_hash(&database, &observed);
    observed.view.as_mut().unwrap().members.iter_mut().for_each(|member| member.version = "8.4.9".to_owned());
    (database, observed)
}

/// Plans once, and applies the objects and the status.
fn reconcile(database: &mut Database, observed: &mut ObservedState, now: &str) -> Plan {
    let plan = plan(database, observed, now);
    for step in &plan.steps {
        match step {
            Step::Apply(object) if object.kind == Kind::StatefulSet => {
                let set: StatefulSet = serde_json::from_value(object.body.clone()).unwrap();
                observed.set = Some(ObservedStatefulSet::of(&set));
            }
            Step::Apply(object) if object.kind == Kind::Backup => {
                observed
                    .records
                    .push(Backup::new(&object.name, BackupSpec { database: "shop".to_owned(), ..BackupSpec::default() }));
            }
            _ => {}
        }
    }
    database.status = Some(plan.status.clone());
    plan
}

/// Marks these pods as recreated and replicating on 9.7.
fn mark_upgraded(observed: &mut ObservedState, pods: &[i32]) {
    observed.renewed = pods.iter().copied().collect::<BTreeSet<i32>>();
    for ordinal in pods {
        observed.view.as_mut().unwrap().members[usize::try_from(*ordinal).unwrap()].version = "9.7.4".to_owned();
    }
}

fn confirm(database: &mut Database) {
    database.metadata.annotations = Some([(UPGRADE.to_owned(), "9.7".to_owned())].into());
}

fn tag_and_partition(observed: &ObservedState) -> (&str, i32) {
    let set = observed.set.as_ref().unwrap();
    (&set.version, set.partition)
}

#[test]
fn one_replica_is_upgraded_first_and_the_others_wait_for_confirmation() {
    let (mut database, mut observed) = before_upgrade(json!({}));
    reconcile(&mut database, &mut observed, NOW);
    assert_eq!(tag_and_partition(&observed), ("9.7", 2));
    observed.renewed.clear();
    let canary = reconcile(&mut database, &mut observed, NOW);
    assert_eq!(condition_summary(&canary, "Settled"), "False RollingOut");
    mark_upgraded(&mut observed, &[2]);
    let waiting = reconcile(&mut database, &mut observed, NOW);
    assert_eq!(
        (condition_summary(&waiting, "Settled").as_str(), tag_and_partition(&observed)),
        ("False WaitsForWord", ("9.7", 2))
    );
    assert!(
        waiting.status.says.contains("regent.dev/upgrade=9.7") && waiting.status.says.contains("`version: \"8.4\"`"),
        "{waiting:?}"
    );
    assert!(waiting.status.upgrade.is_some_and(|upgrade| upgrade.says.contains("becomes primary")));
    confirm(&mut database);
    reconcile(&mut database, &mut observed, NOW);
    assert_eq!(tag_and_partition(&observed), ("9.7", 1));
    mark_upgraded(&mut observed, &[2, 1, 0]);
    observed.set.as_mut().unwrap().rolled_out = true;
    reconcile(&mut database, &mut observed, NOW);
    assert_eq!((tag_and_partition(&observed), &database.status.as_ref().unwrap().upgrade), (("9.7", 0), &None));
}

#[test]
fn upgrade_starts_with_a_backup_and_can_roll_back_to_the_old_version() {
    let (mut database, mut observed) = before_upgrade(json!({ "backup": { "store": "s3://b/p" } }));
    reconcile(&mut database, &mut observed, NOW);
    assert_eq!(observed.records[0].name_any(), "shop-before-9-7-20260101t000000");
    reconcile(&mut database, &mut observed, "2026-01-01T00:01:00Z");
    assert_eq!((observed.records.len(), tag_and_partition(&observed).0), (1, "8.4"));
    observed.records[0].status = Some(BackupState { id: "x".to_owned(), state: "Ready".to_owned(), ..BackupState::default() });
    reconcile(&mut database, &mut observed, "2026-01-01T00:02:00Z");
    assert_eq!(tag_and_partition(&observed), ("9.7", 2));
    mark_upgraded(&mut observed, &[2]);
    // A refused version change must not erase the original version.
    database.spec.version = Some("8.0".to_owned());
    assert_eq!(condition_summary(&reconcile(&mut database, &mut observed, NOW), "Settled"), "False VersionTooLow");
    assert_eq!(tag_and_partition(&observed), ("9.7", 2));
    for version in [Some("8.4".to_owned()), None] {
        database.spec.version = version;
        assert_eq!(plan(&database, &observed, NOW).status.version, "8.4");
    }
}

#[test]
fn upgrade_does_not_advance_without_a_primary() {
    let (mut database, mut observed) = before_upgrade(json!({}));
    let view = observed.view.take();
    for now in [NOW, "2026-01-01T01:00:00Z"] {
        reconcile(&mut database, &mut observed, now);
        assert_eq!(tag_and_partition(&observed).0, "8.4", "{now}");
    }
    observed.view = view;
    reconcile(&mut database, &mut observed, NOW);
    mark_upgraded(&mut observed, &[2]);
    reconcile(&mut database, &mut observed, NOW);
    observed.view = None;
    for now in [NOW, "2026-01-01T01:00:00Z"] {
        reconcile(&mut database, &mut observed, now);
        assert_eq!(tag_and_partition(&observed), ("9.7", 2), "{now}");
    }
    // A stopped database reverts to the old tag, because without pods Kubernetes would finish the rollout.
    database.spec.running = false;
    reconcile(&mut database, &mut observed, NOW);
    assert_eq!(tag_and_partition(&observed).0, "8.4");
    confirm(&mut database);
    database.spec.running = true;
    reconcile(&mut database, &mut observed, NOW);
    assert_eq!(tag_and_partition(&observed).0, "8.4", "there is no primary yet");
}

#[test]
fn single_server_gets_the_new_version_if_its_data_is_too_new_for_the_old_one() {
    let (mut database, mut observed) = before_upgrade(json!({ "members": 1 }));
    let view = observed.view.as_mut().unwrap();
    view.members.truncate(1);
    (view.primary, view.members[0].state) = (None, "stopped".to_owned());
    reconcile(&mut database, &mut observed, NOW);
    assert_eq!(tag_and_partition(&observed).0, "8.4", "the stopped server may still restart");
    observed.view.as_mut().unwrap().members[0].why_not = format!("must be copied anew: {DATA_TOO_NEW}");
    reconcile(&mut database, &mut observed, NOW);
    assert_eq!(tag_and_partition(&observed).0, "9.7");
}

#[test]
fn mistyped_version_can_be_lowered_if_no_server_ever_started() {
    let (mut database, mut observed) = before_upgrade(json!({}));
    (observed.view, observed.set.as_mut().unwrap().version) = (None, "97".to_owned());
    observed.trouble = Some("pod shop-0, container database: ErrImagePull".to_owned());
    database.status = Some(super::super::kind::DatabaseStatus { data_version: Some(String::new()), ..Default::default() });
    assert_eq!(plan(&database, &observed, NOW).status.version, "9.7");
    observed.trouble = None;
    assert_eq!(
        condition_summary(&plan(&database, &observed, NOW), "Settled"),
        "False VersionTooLow",
        "the servers may have run unobserved"
    );
}
