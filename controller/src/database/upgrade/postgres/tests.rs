use k8s_openapi::api::apps::v1::StatefulSet;
use serde_json::json;

use super::*;
use crate::cluster::objects::Kind;
use crate::database::observed::ObservedStatefulSet;
use crate::database::plan::tests::{condition_summary, database, healthy_state, spec_hash};
use crate::database::plan::{Plan, plan};
use crate::database::restore::RestoreReport;

const NOW: &str = "2026-01-01T00:00:00Z";
const OLD_IMAGE: &str = "docker.io/library/postgres:17";

/// A PostgreSQL 17 database with backups, whose spec asks for 18.
fn before_upgrade() -> (Database, ObservedState) {
    let mut database = database(json!({ "engine": "postgres", "version": "18", "backup": { "store": "s3://b/p" } }));
    database.metadata.uid = Some("u".to_owned());
    let mut observed = healthy_state(&database);
    observed.set.as_mut().unwrap().image = OLD_IMAGE.to_owned();
    observed.view.as_mut().unwrap().members.iter_mut().for_each(|member| member.version = "17.6 (Debian 17.6-1)".to_owned());
    observed.set.as_mut().unwrap().made_of = spec_hash(&database, &observed);
    (database, observed)
}

/// Plans once, and applies the StatefulSet and the status. Also returns the requests to the last pod's member.
fn reconcile(database: &mut Database, observed: &mut ObservedState) -> (Plan, Vec<UpgradeStep>) {
    let (plan, mut sent) = (plan(database, observed, NOW), Vec::new());
    for step in &plan.steps {
        match step {
            Step::Apply(object) if object.kind == Kind::StatefulSet => {
                let set: StatefulSet = serde_json::from_value(object.body.clone()).unwrap();
                observed.set = Some(ObservedStatefulSet::of(&set));
            }
            Step::Upgrade { pod, step } => {
                assert_eq!(pod, "shop-2");
                sent.push(*step);
            }
            _ => {}
        }
    }
    database.status = Some(plan.status.clone());
    (plan, sent)
}

fn confirm(database: &mut Database, value: &str) {
    database.metadata.annotations = Some([(UPGRADE.to_owned(), value.to_owned())].into());
}

/// Makes the last pod's member report `status` and a rehearsal of 40 s.
fn set_restore_report(observed: &mut ObservedState, status: RestoreStatus) {
    let rehearsal = Some(Rehearsal { from: 17, to: 18, seconds: 40, ..Rehearsal::default() });
    let status = Some(RestoreStatus { rehearsal, wish: "what it was asked for".to_owned(), ..status });
    observed.restores = [("shop-2".to_owned(), RestoreReport { status, kept: false })].into();
}

/// Makes the last pod the primary, with data of `version` that the others lack.
fn make_sole_primary(observed: &mut ObservedState, version: &str) {
    let view = observed.view.as_mut().unwrap();
    (view.primary, view.kept_by) = (Some(3), Some(3));
    for member in &mut view.members {
        member.state = if member.id == 3 { "running" } else { "starting" }.to_owned();
    }
    version.clone_into(&mut view.members[2].version);
}

fn sync_replicas(observed: &mut ObservedState) {
    observed.view.as_mut().unwrap().members[..2].iter_mut().for_each(|member| member.state = "streaming".to_owned());
}

/// The image tag, the rollout partition, and whether the pods have the old binaries.
fn rollout_state(observed: &ObservedState) -> (&str, i32, bool) {
    let set = observed.set.as_ref().unwrap();
    (&set.version, set.partition, set.older.as_deref() == Some(OLD_IMAGE))
}

/// The last pod has the binaries of both versions and has finished a rehearsal.
fn after_rehearsal() -> (Database, ObservedState) {
    let (mut database, mut observed) = before_upgrade();
    reconcile(&mut database, &mut observed);
    observed.renewed = [2].into();
    set_restore_report(&mut observed, RestoreStatus { over: true, ..RestoreStatus::default() });
    (database, observed)
}

#[test]
fn upgrade_is_rehearsed_on_the_last_pod_and_starts_exactly_once_after_confirmation() {
    let (mut database, mut observed) = before_upgrade();
    reconcile(&mut database, &mut observed);
    assert_eq!(rollout_state(&observed), ("18", 2, true));
    observed.renewed.clear();
    assert_eq!(condition_summary(&reconcile(&mut database, &mut observed).0, "Settled"), "False RollingOut");
    observed.renewed = [2].into();
    assert!(reconcile(&mut database, &mut observed).1.is_empty(), "an earlier request cannot be ruled out");
    observed.restores =
        [("shop-2".to_owned(), RestoreReport { status: Some(RestoreReport::never_requested()), kept: false })].into();
    assert_eq!(reconcile(&mut database, &mut observed).1, [UpgradeStep::Rehearse]);
    set_restore_report(&mut observed, RestoreStatus { over: true, ..RestoreStatus::default() });
    let (waiting, sent) = reconcile(&mut database, &mut observed);
    assert_eq!((condition_summary(&waiting, "Settled").as_str(), sent), ("False WaitsForWord", vec![]));
    assert!(waiting.status.says.contains("about 40 s") && waiting.status.says.contains("upgrade=18 "), "{}", waiting.status.says);
    confirm(&mut database, "18");
    assert_eq!(reconcile(&mut database, &mut observed).1, [UpgradeStep::Begin]);
    assert!(reconcile(&mut database, &mut observed).1.is_empty(), "the request is not repeated");
    let (doing, upgrade) = ("the data are upgraded".to_owned(), Some(UpgradeStep::Begin));
    set_restore_report(&mut observed, RestoreStatus { doing, upgrade, ..RestoreStatus::default() });
    observed.view.as_mut().unwrap().primary = None;
    assert_eq!(reconcile(&mut database, &mut observed).0.status.says, "shop-2: the data are upgraded");
    assert_eq!(rollout_state(&observed), ("18", 2, true), "the other pods keep their version");
    database.spec.version = Some("17".to_owned());
    assert!(reconcile(&mut database, &mut observed).0.status.says.contains("regent.dev/restore=undo"));
    assert_eq!(rollout_state(&observed), ("18", 2, true), "the pod with the upgraded data is not replaced");
    database.spec.version = Some("18".to_owned());
    set_restore_report(
        &mut observed,
        RestoreStatus { error: "no room".to_owned(), over: true, upgrade, ..RestoreStatus::default() },
    );
    observed.view.as_mut().unwrap().primary = Some(1);
    let (failed, sent) = reconcile(&mut database, &mut observed);
    assert!(sent.is_empty() && failed.status.says.contains("no room. "), "{}", failed.status.says);
    assert!(failed.status.says.contains("upgrade=18/2 "), "{}", failed.status.says);
}

#[test]
fn killed_upgrade_rehearsal_is_reported_and_retried_daily() {
    let (mut database, mut observed) = before_upgrade();
    reconcile(&mut database, &mut observed);
    observed.renewed = [2].into();
    let killed_at = |ended_ms: u64| {
        let (upgrade, error) = (Some(UpgradeStep::Rehearse), "it was killed".to_owned());
        let status = RestoreStatus { upgrade, error, ended_ms, over: true, ..RestoreStatus::default() };
        [("shop-2".to_owned(), RestoreReport { status: Some(status), kept: false })].into()
    };
    observed.restores = killed_at(unix_ms(NOW) - 1);
    assert_eq!(reconcile(&mut database, &mut observed).1, [UpgradeStep::Rehearse], "the earlier result was for another version");
    observed.restores = killed_at(unix_ms(NOW));
    let (waiting, sent) = reconcile(&mut database, &mut observed);
    assert!(sent.is_empty() && waiting.status.says.contains("it was killed. "), "{}", waiting.status.says);
    let retries = |now: &str| plan(&database, &observed, now).steps.iter().any(|step| matches!(step, Step::Upgrade { .. }));
    assert!(!retries("2026-01-01T23:59:59Z") && retries("2026-01-02T00:00:00Z"));
}

#[test]
fn upgrade_rolls_out_to_all_pods_and_old_binaries_are_removed_with_the_old_data() {
    let (mut database, mut observed) = after_rehearsal();
    make_sole_primary(&mut observed, "18.1");
    set_restore_report(&mut observed, RestoreStatus { over: true, kept: true, ..RestoreStatus::default() });
    let (upgraded, _) = reconcile(&mut database, &mut observed);
    assert_eq!(rollout_state(&observed), ("18", 1, true));
    assert!(upgraded.status.upgrade.unwrap().says.contains("regent.dev/restore=undo"));
    sync_replicas(&mut observed);
    observed.renewed = [0, 1, 2].into();
    reconcile(&mut database, &mut observed);
    assert_eq!(rollout_state(&observed), ("18", 0, true));
    database.spec.version = Some("19".to_owned());
    assert!(
        reconcile(&mut database, &mut observed).0.status.says.contains("regent.dev/restore=done"),
        "the pre-restore data must be deleted first"
    );
    database.spec.version = Some("18".to_owned());
    set_restore_report(&mut observed, RestoreStatus { over: true, ..RestoreStatus::default() });
    reconcile(&mut database, &mut observed);
    assert_eq!(rollout_state(&observed), ("18", 3, false), "the last pod has the primary, which moves first");
    assert_eq!(reconcile(&mut database, &mut observed).0.status.upgrade, None);
}

#[test]
fn undone_upgrade_does_not_restart_and_image_rollback_waits_for_replicas() {
    let (mut database, mut observed) = after_rehearsal();
    confirm(&mut database, "18");
    assert_eq!(reconcile(&mut database, &mut observed).1, [UpgradeStep::Begin]);
    make_sole_primary(&mut observed, "18.1");
    reconcile(&mut database, &mut observed);
    make_sole_primary(&mut observed, "17.6");
    sync_replicas(&mut observed);
    set_restore_report(&mut observed, RestoreStatus { over: true, kept: true, ..RestoreStatus::default() });
    assert!(reconcile(&mut database, &mut observed).0.status.says.contains("regent.dev/restore=done"));
    set_restore_report(&mut observed, RestoreStatus { over: true, ..RestoreStatus::default() });
    let (waiting, sent) = reconcile(&mut database, &mut observed);
    assert_eq!((condition_summary(&waiting, "Settled").as_str(), sent), ("False WaitsForWord", vec![]));
    make_sole_primary(&mut observed, "17.6");
    database.spec.version = Some("17".to_owned());
    assert_eq!(condition_summary(&reconcile(&mut database, &mut observed).0, "Settled"), "False UpgradeWaits");
    assert_eq!(rollout_state(&observed), ("18", 2, true));
    sync_replicas(&mut observed);
    reconcile(&mut database, &mut observed);
    assert_eq!(rollout_state(&observed), ("17", 3, false), "the last pod has the primary, which moves first");
}

#[test]
fn upgrade_needs_backups_a_primary_and_a_fresh_confirmation() {
    let (mut database, observed) = before_upgrade();
    let mut down = ObservedState { view: None, ..observed.clone() };
    assert_eq!(condition_summary(&reconcile(&mut database, &mut down).0, "Settled"), "False UpgradeWaits");
    assert_eq!(rollout_state(&down), ("17", 0, false));
    database.spec.backup.as_mut().unwrap().store = "none".to_owned();
    assert_eq!(condition_summary(&plan(&database, &observed, NOW), "Settled"), "False MajorVersion");
    let (mut database, mut observed) = before_upgrade();
    confirm(&mut database, "18");
    reconcile(&mut database, &mut observed);
    observed.renewed = [2].into();
    set_restore_report(&mut observed, RestoreStatus { over: true, ..RestoreStatus::default() });
    let (waiting, sent) = reconcile(&mut database, &mut observed);
    assert!(sent.is_empty() && waiting.status.says.contains("upgrade=18/2 "), "{}", waiting.status.says);
}
