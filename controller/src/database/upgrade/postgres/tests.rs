use k8s_openapi::api::apps::v1::StatefulSet;
use serde_json::json;

use super::*;
use crate::cluster::objects::Kind;
use crate::database::observed::Set;
use crate::database::plan::tests::{database, healthy, made_of, reason};
use crate::database::plan::{Plan, plan};
use crate::database::restore::Told;

const NOW: &str = "2026-01-01T00:00:00Z";
const OLD: &str = "docker.io/library/postgres:17";

/// A database with backups, of PostgreSQL 17, for which 18 is wanted.
fn old() -> (Database, ObservedState) {
    let mut database = database(json!({ "engine": "postgres", "version": "18", "backup": { "store": "s3://b/p" } }));
    database.metadata.uid = Some("u".to_owned());
    let mut seen = healthy(&database);
    seen.set.as_mut().unwrap().image = OLD.to_owned();
    seen.view.as_mut().unwrap().members.iter_mut().for_each(|member| member.version = "17.6 (Debian 17.6-1)".to_owned());
    seen.set.as_mut().unwrap().made_of = made_of(&database, &seen);
    (database, seen)
}

/// One look, after which the objects are as it wanted them, and the status is told; with what the last pod's member was asked for.
fn look(database: &mut Database, seen: &mut ObservedState) -> (Plan, Vec<UpgradeStep>) {
    let (plan, mut asked) = (plan(database, seen, NOW), Vec::new());
    for step in &plan.steps {
        match step {
            Step::Apply(object) if object.kind == Kind::StatefulSet => {
                let set: StatefulSet = serde_json::from_value(object.body.clone()).unwrap();
                seen.set = Some(Set::of(&set));
            }
            Step::Upgrade { pod, step } => {
                assert_eq!(pod, "shop-2");
                asked.push(*step);
            }
            _ => {}
        }
    }
    database.status = Some(plan.status.clone());
    (plan, asked)
}

fn say(database: &mut Database, word: &str) {
    database.metadata.annotations = Some([(UPGRADE.to_owned(), word.to_owned())].into());
}

/// The last pod's member says so of what it was asked for, and that a rehearsal took 40 s.
fn tells(seen: &mut ObservedState, status: RestoreStatus) {
    let rehearsal = Some(Rehearsal { from: 17, to: 18, seconds: 40, ..Rehearsal::default() });
    let status = Some(RestoreStatus { rehearsal, wish: "what it was asked for".to_owned(), ..status });
    seen.restores = [("shop-2".to_owned(), Told { status, kept: false })].into();
}

/// The last pod's member serves data of `version`, and the others have none of them.
fn serves_alone(seen: &mut ObservedState, version: &str) {
    let view = seen.view.as_mut().unwrap();
    (view.primary, view.kept_by) = (Some(3), Some(3));
    for member in &mut view.members {
        member.state = if member.id == 3 { "running" } else { "starting" }.to_owned();
    }
    version.clone_into(&mut view.members[2].version);
}

fn all_copy(seen: &mut ObservedState) {
    seen.view.as_mut().unwrap().members[..2].iter_mut().for_each(|member| member.state = "streaming".to_owned());
}

/// Tag of the image, the first pod that gets it, and whether the old programs come along.
fn servers(seen: &ObservedState) -> (&str, i32, bool) {
    let set = seen.set.as_ref().unwrap();
    (&set.version, set.partition, set.older.as_deref() == Some(OLD))
}

/// The last pod has both, and a rehearsal has told how long it takes.
fn rehearsed() -> (Database, ObservedState) {
    let (mut database, mut seen) = old();
    look(&mut database, &mut seen);
    seen.renewed = [2].into();
    tells(&mut seen, RestoreStatus { over: true, ..RestoreStatus::default() });
    (database, seen)
}

#[test]
fn the_last_pod_rehearses_and_a_person_has_the_data_upgraded_once() {
    let (mut database, mut seen) = old();
    look(&mut database, &mut seen);
    assert_eq!(servers(&seen), ("18", 2, true));
    seen.renewed.clear();
    assert_eq!(reason(&look(&mut database, &mut seen).0, "Settled"), "False RollingOut");
    seen.renewed = [2].into();
    assert!(look(&mut database, &mut seen).1.is_empty(), "it does not tell whether it was asked before");
    seen.restores = [("shop-2".to_owned(), Told { status: Some(Told::never()), kept: false })].into();
    assert_eq!(look(&mut database, &mut seen).1, [UpgradeStep::Rehearse]);
    tells(&mut seen, RestoreStatus { over: true, ..RestoreStatus::default() });
    let (waits, asked) = look(&mut database, &mut seen);
    assert_eq!((reason(&waits, "Settled").as_str(), asked), ("False WaitsForWord", vec![]));
    assert!(waits.status.says.contains("about 40 s") && waits.status.says.contains("upgrade=18 "), "{}", waits.status.says);
    say(&mut database, "18");
    assert_eq!(look(&mut database, &mut seen).1, [UpgradeStep::Begin]);
    assert!(look(&mut database, &mut seen).1.is_empty(), "asked for once");
    let (doing, upgrade) = ("the data are upgraded".to_owned(), Some(UpgradeStep::Begin));
    tells(&mut seen, RestoreStatus { doing, upgrade, ..RestoreStatus::default() });
    seen.view.as_mut().unwrap().primary = None;
    assert_eq!(look(&mut database, &mut seen).0.status.says, "shop-2: the data are upgraded");
    assert_eq!(servers(&seen), ("18", 2, true), "the others keep what they have");
    database.spec.version = Some("17".to_owned());
    assert!(look(&mut database, &mut seen).0.status.says.contains("regent.dev/restore=undo"));
    assert_eq!(servers(&seen), ("18", 2, true), "nobody replaces the pod that has the new data");
    database.spec.version = Some("18".to_owned());
    tells(&mut seen, RestoreStatus { error: "no room".to_owned(), over: true, upgrade, ..RestoreStatus::default() });
    seen.view.as_mut().unwrap().primary = Some(1);
    let (failed, asked) = look(&mut database, &mut seen);
    assert!(asked.is_empty() && failed.status.says.contains("no room. "), "{}", failed.status.says);
    assert!(failed.status.says.contains("upgrade=18/2 "), "{}", failed.status.says);
}

#[test]
fn a_rehearsal_that_ends_without_a_word_of_its_own_is_told_and_repeated_each_day() {
    let (mut database, mut seen) = old();
    look(&mut database, &mut seen);
    seen.renewed = [2].into();
    let ends = |ended_ms: u64| {
        let (upgrade, error) = (Some(UpgradeStep::Rehearse), "it was killed".to_owned());
        let status = RestoreStatus { upgrade, error, ended_ms, over: true, ..RestoreStatus::default() };
        [("shop-2".to_owned(), Told { status: Some(status), kept: false })].into()
    };
    seen.restores = ends(ms(NOW) - 1);
    assert_eq!(look(&mut database, &mut seen).1, [UpgradeStep::Rehearse], "that was another version's");
    seen.restores = ends(ms(NOW));
    let (waits, asked) = look(&mut database, &mut seen);
    assert!(asked.is_empty() && waits.status.says.contains("it was killed. "), "{}", waits.status.says);
    let asks = |now: &str| plan(&database, &seen, now).steps.iter().any(|step| matches!(step, Step::Upgrade { .. }));
    assert!(!asks("2026-01-01T23:59:59Z") && asks("2026-01-02T00:00:00Z"));
}

#[test]
fn the_others_follow_and_the_old_programs_go_with_the_old_data() {
    let (mut database, mut seen) = rehearsed();
    serves_alone(&mut seen, "18.1");
    tells(&mut seen, RestoreStatus { over: true, kept: true, ..RestoreStatus::default() });
    let (upgraded, _) = look(&mut database, &mut seen);
    assert_eq!(servers(&seen), ("18", 1, true));
    assert!(upgraded.status.upgrade.unwrap().says.contains("regent.dev/restore=undo"));
    all_copy(&mut seen);
    seen.renewed = [0, 1, 2].into();
    look(&mut database, &mut seen);
    assert_eq!(servers(&seen), ("18", 0, true));
    database.spec.version = Some("19".to_owned());
    assert!(look(&mut database, &mut seen).0.status.says.contains("regent.dev/restore=done"), "first the one, then the other");
    database.spec.version = Some("18".to_owned());
    tells(&mut seen, RestoreStatus { over: true, ..RestoreStatus::default() });
    look(&mut database, &mut seen);
    assert_eq!(servers(&seen), ("18", 2, false));
    assert_eq!(look(&mut database, &mut seen).0.status.upgrade, None);
}

#[test]
fn what_was_taken_back_does_not_begin_again_and_the_old_servers_come_when_others_have_the_data() {
    let (mut database, mut seen) = rehearsed();
    say(&mut database, "18");
    assert_eq!(look(&mut database, &mut seen).1, [UpgradeStep::Begin]);
    serves_alone(&mut seen, "18.1");
    look(&mut database, &mut seen);
    serves_alone(&mut seen, "17.6");
    all_copy(&mut seen);
    tells(&mut seen, RestoreStatus { over: true, kept: true, ..RestoreStatus::default() });
    assert!(look(&mut database, &mut seen).0.status.says.contains("regent.dev/restore=done"));
    tells(&mut seen, RestoreStatus { over: true, ..RestoreStatus::default() });
    let (waits, asked) = look(&mut database, &mut seen);
    assert_eq!((reason(&waits, "Settled").as_str(), asked), ("False WaitsForWord", vec![]));
    serves_alone(&mut seen, "17.6");
    database.spec.version = Some("17".to_owned());
    assert_eq!(reason(&look(&mut database, &mut seen).0, "Settled"), "False UpgradeWaits");
    assert_eq!(servers(&seen), ("18", 2, true));
    all_copy(&mut seen);
    look(&mut database, &mut seen);
    assert_eq!(servers(&seen), ("17", 2, false));
}

#[test]
fn nothing_begins_without_backups_or_a_primary_or_by_an_old_word() {
    let (mut database, seen) = old();
    let mut down = ObservedState { view: None, ..seen.clone() };
    assert_eq!(reason(&look(&mut database, &mut down).0, "Settled"), "False UpgradeWaits");
    assert_eq!(servers(&down), ("17", 0, false));
    database.spec.backup.as_mut().unwrap().store = "none".to_owned();
    assert_eq!(reason(&plan(&database, &seen, NOW), "Settled"), "False MajorVersion");
    let (mut database, mut seen) = old();
    say(&mut database, "18");
    look(&mut database, &mut seen);
    seen.renewed = [2].into();
    tells(&mut seen, RestoreStatus { over: true, ..RestoreStatus::default() });
    let (waits, asked) = look(&mut database, &mut seen);
    assert!(asked.is_empty() && waits.status.says.contains("upgrade=18/2 "), "{}", waits.status.says);
}
