use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use regent_core::versions::DATA_OF_NEWER;
use serde_json::json;

use super::super::backup::{Backup, BackupSpec, BackupState};
use super::super::plan::tests::{database, healthy, made_of, reason};
use super::super::plan::{Plan, plan};
use super::*;
use crate::cluster::objects::Kind;
use crate::database::observed::Set;

const NOW: &str = "2026-01-01T00:00:00Z";

/// A database of MySQL 8.4 that is as `spec` wants it, but for the version: 9.7 is wanted.
fn old(mut spec: serde_json::Value) -> (Database, ObservedState) {
    (spec["engine"], spec["version"]) = (json!("mysql"), json!("9.7"));
    let mut database = database(spec);
    database.metadata.uid = Some("u".to_owned());
    let mut seen = healthy(&database);
    seen.set.as_mut().unwrap().version = "8.4".to_owned();
    seen.set.as_mut().unwrap().made_of = made_of(&database, &seen);
    seen.view.as_mut().unwrap().members.iter_mut().for_each(|member| member.version = "8.4.9".to_owned());
    (database, seen)
}

/// One look, after which the objects are as it wanted them, and the status is told.
fn look(database: &mut Database, seen: &mut ObservedState, now: &str) -> Plan {
    let plan = plan(database, seen, now);
    for step in &plan.steps {
        match step {
            Step::Apply(object) if object.kind == Kind::StatefulSet => {
                let set: StatefulSet = serde_json::from_value(object.body.clone()).unwrap();
                seen.set = Some(Set::of(&set));
            }
            Step::Apply(object) if object.kind == Kind::Backup => {
                seen.records.push(Backup::new(&object.name, BackupSpec { database: "shop".to_owned(), ..BackupSpec::default() }));
            }
            _ => {}
        }
    }
    database.status = Some(plan.status.clone());
    plan
}

/// These pods have been made anew, and their servers follow.
fn renewed(seen: &mut ObservedState, pods: &[i32]) {
    seen.renewed = pods.iter().copied().collect::<BTreeSet<i32>>();
    for number in pods {
        seen.view.as_mut().unwrap().members[usize::try_from(*number).unwrap()].version = "9.7.4".to_owned();
    }
}

fn decide(database: &mut Database) {
    database.metadata.annotations = Some([(UPGRADE.to_owned(), "9.7".to_owned())].into());
}

fn servers(seen: &ObservedState) -> (&str, i32) {
    let set = seen.set.as_ref().unwrap();
    (&set.version, set.partition)
}

#[test]
fn another_series_is_tried_by_one_replica_and_the_others_wait_for_a_person() {
    let (mut database, mut seen) = old(json!({}));
    look(&mut database, &mut seen, NOW);
    assert_eq!(servers(&seen), ("9.7", 2));
    seen.renewed.clear();
    let tries = look(&mut database, &mut seen, NOW);
    assert_eq!(reason(&tries, "Settled"), "False RollingOut");
    renewed(&mut seen, &[2]);
    let waits = look(&mut database, &mut seen, NOW);
    assert_eq!((reason(&waits, "Settled").as_str(), servers(&seen)), ("False WaitsForWord", ("9.7", 2)));
    assert!(
        waits.status.says.contains("regent.dev/upgrade=9.7") && waits.status.says.contains("`version: \"8.4\"`"),
        "{waits:?}"
    );
    assert!(waits.status.upgrade.is_some_and(|upgrade| upgrade.says.contains("becomes primary")));
    decide(&mut database);
    look(&mut database, &mut seen, NOW);
    assert_eq!(servers(&seen), ("9.7", 1));
    renewed(&mut seen, &[2, 1, 0]);
    seen.set.as_mut().unwrap().rolled_out = true;
    look(&mut database, &mut seen, NOW);
    assert_eq!((servers(&seen), &database.status.as_ref().unwrap().upgrade), (("9.7", 0), &None));
}

#[test]
fn a_backup_comes_before_it_and_one_that_is_taken_back_leads_to_the_old_servers() {
    let (mut database, mut seen) = old(json!({ "backup": { "store": "s3://b/p" } }));
    look(&mut database, &mut seen, NOW);
    assert_eq!(seen.records[0].name_any(), "shop-before-9-7-20260101t000000");
    look(&mut database, &mut seen, "2026-01-01T00:01:00Z");
    assert_eq!((seen.records.len(), servers(&seen).0), (1, "8.4"));
    seen.records[0].status = Some(BackupState { id: "x".to_owned(), state: "Ready".to_owned(), ..BackupState::default() });
    look(&mut database, &mut seen, "2026-01-01T00:02:00Z");
    assert_eq!(servers(&seen), ("9.7", 2));
    renewed(&mut seen, &[2]);
    // What is refused in between does not make it forget where it came from.
    database.spec.version = Some("8.0".to_owned());
    assert_eq!(reason(&look(&mut database, &mut seen, NOW), "Settled"), "False VersionTooLow");
    assert_eq!(servers(&seen), ("9.7", 2));
    for version in [Some("8.4".to_owned()), None] {
        database.spec.version = version;
        assert_eq!(plan(&database, &seen, NOW).status.version, "8.4");
    }
}

#[test]
fn no_second_server_gets_another_series_while_nobody_serves() {
    let (mut database, mut seen) = old(json!({}));
    let view = seen.view.take();
    for now in [NOW, "2026-01-01T01:00:00Z"] {
        look(&mut database, &mut seen, now);
        assert_eq!(servers(&seen).0, "8.4", "{now}");
    }
    seen.view = view;
    look(&mut database, &mut seen, NOW);
    renewed(&mut seen, &[2]);
    look(&mut database, &mut seen, NOW);
    seen.view = None;
    for now in [NOW, "2026-01-01T01:00:00Z"] {
        look(&mut database, &mut seen, now);
        assert_eq!(servers(&seen), ("9.7", 2), "{now}");
    }
    // Kubernetes itself would finish the roll-out.
    database.spec.running = false;
    look(&mut database, &mut seen, NOW);
    assert_eq!(servers(&seen).0, "8.4");
    decide(&mut database);
    database.spec.running = true;
    look(&mut database, &mut seen, NOW);
    assert_eq!(servers(&seen).0, "8.4", "nobody serves yet");
}

#[test]
fn an_only_server_that_was_taken_back_too_late_gets_the_newer_one_again() {
    let (mut database, mut seen) = old(json!({ "members": 1 }));
    let view = seen.view.as_mut().unwrap();
    view.members.truncate(1);
    (view.primary, view.members[0].state) = (None, "stopped".to_owned());
    look(&mut database, &mut seen, NOW);
    assert_eq!(servers(&seen).0, "8.4", "it may come back");
    seen.view.as_mut().unwrap().members[0].why_not = format!("must be copied anew: {DATA_OF_NEWER}");
    look(&mut database, &mut seen, NOW);
    assert_eq!(servers(&seen).0, "9.7");
}

#[test]
fn a_version_whose_servers_never_ran_can_be_corrected() {
    let (mut database, mut seen) = old(json!({}));
    (seen.view, seen.set.as_mut().unwrap().version) = (None, "97".to_owned());
    seen.trouble = Some("pod shop-0, container database: ErrImagePull".to_owned());
    database.status = Some(super::super::kind::DatabaseStatus { data_version: Some(String::new()), ..Default::default() });
    assert_eq!(plan(&database, &seen, NOW).status.version, "9.7");
    seen.trouble = None;
    assert_eq!(reason(&plan(&database, &seen, NOW), "Settled"), "False VersionTooLow", "they may have run unseen");
}
