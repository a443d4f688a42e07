use super::*;
use crate::database::backup::{BackupSpec, Method};
use crate::database::plan::tests::{database, healthy_state};

const NOW: &str = "2026-01-01T12:00:00Z";

fn now() -> Timestamp {
    NOW.parse().unwrap()
}

fn backup(state: BackupState) -> Backup {
    let spec = BackupSpec { database: "shop".to_owned(), method: Method::Snapshot, snapshot_class: Some("fast".to_owned()) };
    let mut backup = Backup::new("noon", spec);
    backup.metadata.uid = Some("u".to_owned());
    backup.status = Some(state);
    backup
}

/// A snapshot that was taken at noon.
fn taken_snapshot() -> SnapshotInfo {
    SnapshotInfo { made: now(), cut: Some(NOW.to_owned()), ready: true, size: "12Gi".to_owned(), ..SnapshotInfo::default() }
}

/// Summarizes the steps planned for one snapshot.
fn planned_steps(state: &str, at: &str, volume: Option<SnapshotInfo>, verification: Verification) -> String {
    let database = database(json!({ "engine": "postgres" }));
    let mut observed = healthy_state(&database);
    let before = BackupState { state: state.to_owned(), at: at.to_owned(), by: "shop-2".to_owned(), ..BackupState::default() };
    observed.snapshots = vec![PendingSnapshot { backup: backup(before), volume: Ok(volume), trial: verification }];
    let summaries = steps(&database, &observed, now()).into_iter().map(|step| match step {
        Step::Snapshot(SnapshotStep::Cut { pod, snapshot, .. }) => {
            let spec = &snapshot.body["spec"];
            format!("cut {pod} {} {}", spec["source"]["persistentVolumeClaimName"], spec["volumeSnapshotClassName"])
        }
        Step::Snapshot(SnapshotStep::End { id, pod }) => format!("end {pod} {id}"),
        Step::Snapshot(SnapshotStep::TryOut { pod, claim, .. }) => {
            format!("try {pod} {} {}", claim["dataSource"]["name"], claim["resources"]["requests"]["storage"])
        }
        Step::Note { state, .. } => format!("{} {}", state.state, if state.says.is_empty() { &state.at } else { &state.says }),
        other => format!("{other:?}"),
    });
    summaries.collect::<Vec<_>>().join(", ")
}

#[test]
fn snapshot_is_taken_from_a_replica_and_then_verified() {
    let not_taken = SnapshotInfo { cut: None, ready: false, ..taken_snapshot() };
    let saving = SnapshotInfo { ready: false, ..taken_snapshot() };
    for (state, at, volume, verification, expected) in [
        ("", "", None, Verification::None, r#"cut shop-2 "data-shop-2" "fast""#),
        ("Making", "", Some(not_taken.clone()), Verification::None, ""),
        ("Making", "", Some(taken_snapshot()), Verification::None, "end shop-2 u, Making 2026-01-01T12:00:00Z"),
        ("Making", NOW, Some(saving), Verification::None, "Making the storage has taken the snapshot and is saving it"),
        ("Making", NOW, Some(taken_snapshot()), Verification::None, r#"try shop-2 "noon" "12Gi""#),
        ("Taken", NOW, Some(taken_snapshot()), Verification::Good, "Verified 2026-01-01T12:00:00Z"),
        ("Taken", NOW, Some(taken_snapshot()), Verification::Bad("torn".to_owned()), "Failed torn"),
        (
            "Taken",
            NOW,
            Some(taken_snapshot()),
            Verification::Untold("evicted".to_owned()),
            "Ready usable, but could not be verified: evicted",
        ),
        ("Taken", NOW, None, Verification::None, "Failed its VolumeSnapshot is gone: create another Backup"),
    ] {
        assert_eq!(planned_steps(state, at, volume, verification), expected, "{state} {at}");
    }
    let foreign = planned_steps("", "", Some(SnapshotInfo { foreign: true, ..taken_snapshot() }), Verification::None);
    assert!(foreign.starts_with("Failed VolumeSnapshot noon exists and was not created for this Backup"), "{foreign}");
    let late = planned_steps("Making", "", Some(SnapshotInfo { made: Timestamp::UNIX_EPOCH, ..not_taken }), Verification::None);
    assert!(late.starts_with("Failed the storage did not start the snapshot"), "{late}");
}

#[test]
fn snapshots_are_taken_one_at_a_time_and_polled_every_second() {
    let database = database(json!({ "engine": "postgres" }));
    let mut observed = healthy_state(&database);
    let pending =
        |volume| PendingSnapshot { backup: backup(BackupState::default()), volume: Ok(volume), trial: Verification::None };
    assert_eq!(max_requeue_delay(&observed), Duration::MAX);
    observed.snapshots = vec![pending(None), pending(None)];
    let steps = steps(&database, &observed, now());
    assert!(
        matches!(&steps[..], [Step::Snapshot(SnapshotStep::Cut { .. }), Step::Note { state, .. }] if state.state == "Waiting")
    );
    observed.snapshots = vec![pending(Some(SnapshotInfo { cut: None, ..taken_snapshot() }))];
    assert_eq!(max_requeue_delay(&observed), POLL_INTERVAL);
}

#[test]
fn snapshot_records_the_server_version_of_its_member() {
    let database = database(json!({ "engine": "postgres" }));
    let mut observed = healthy_state(&database);
    observed.snapshots =
        vec![PendingSnapshot { backup: backup(BackupState::default()), volume: Ok(None), trial: Verification::None }];
    for (version, expected) in [("", "17"), ("17.6 (Debian 17.6-1)", "17"), ("16.10", "16")] {
        version.clone_into(&mut observed.view.as_mut().unwrap().members[2].version);
        let steps = steps(&database, &observed, now());
        let [Step::Snapshot(SnapshotStep::Cut { snapshot, .. })] = &steps[..] else { panic!("{steps:?}") };
        assert_eq!(snapshot.body["metadata"]["annotations"][VERSION_ANNOTATION], expected, "{version}");
    }
}

#[test]
fn snapshot_avoids_a_lagging_replica() {
    let chosen = |lag_ms| {
        let mut view = healthy_state(&database(json!({ "engine": "mysql" }))).view.unwrap();
        view.members.iter_mut().find(|member| member.name == "shop-2").unwrap().lag_ms = Some(lag_ms);
        snapshot_pod(&view).map(str::to_owned).unwrap()
    };
    assert_eq!([chosen(300), chosen(90_000)], ["shop-2", "shop-1"]);
}
