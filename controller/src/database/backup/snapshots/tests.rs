use super::*;
use crate::database::backup::{BackupSpec, Method};
use crate::database::plan::tests::{database, healthy};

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

/// Of one that was cut at noon.
fn taken() -> Taken {
    Taken { made: now(), cut: Some(NOW.to_owned()), ready: true, size: "12Gi".to_owned(), ..Taken::default() }
}

/// What follows from what is seen of one, in words.
fn next(state: &str, at: &str, volume: Option<Taken>, trial: Trial) -> String {
    let database = database(json!({ "engine": "postgres" }));
    let mut seen = healthy(&database);
    let before = BackupState { state: state.to_owned(), at: at.to_owned(), by: "shop-2".to_owned(), ..BackupState::default() };
    seen.snapshots = vec![Wish { backup: backup(before), volume: Ok(volume), trial }];
    let words = steps(&database, &seen, now()).into_iter().map(|step| match step {
        Step::Snapshot(Order::Cut { pod, snapshot, .. }) => {
            let spec = &snapshot.body["spec"];
            format!("cut {pod} {} {}", spec["source"]["persistentVolumeClaimName"], spec["volumeSnapshotClassName"])
        }
        Step::Snapshot(Order::End { id, pod }) => format!("end {pod} {id}"),
        Step::Snapshot(Order::TryOut { pod, claim, .. }) => {
            format!("try {pod} {} {}", claim["dataSource"]["name"], claim["resources"]["requests"]["storage"])
        }
        Step::Note { state, .. } => format!("{} {}", state.state, if state.says.is_empty() { &state.at } else { &state.says }),
        other => format!("{other:?}"),
    });
    words.collect::<Vec<_>>().join(", ")
}

#[test]
fn a_snapshot_is_cut_of_a_replica_and_counts_when_a_copy_has_worked() {
    let uncut = Taken { cut: None, ready: false, ..taken() };
    let stored = Taken { ready: false, ..taken() };
    for (state, at, volume, trial, expected) in [
        ("", "", None, Trial::None, r#"cut shop-2 "data-shop-2" "fast""#),
        ("Making", "", Some(uncut.clone()), Trial::None, ""),
        ("Making", "", Some(taken()), Trial::None, "end shop-2 u, Making 2026-01-01T12:00:00Z"),
        ("Making", NOW, Some(stored), Trial::None, "Making the storage has taken the snapshot and is saving it"),
        ("Making", NOW, Some(taken()), Trial::None, r#"try shop-2 "noon" "12Gi""#),
        ("Taken", NOW, Some(taken()), Trial::Good, "Verified 2026-01-01T12:00:00Z"),
        ("Taken", NOW, Some(taken()), Trial::Bad("torn".to_owned()), "Failed torn"),
        ("Taken", NOW, Some(taken()), Trial::Untold("evicted".to_owned()), "Ready usable, but could not be verified: evicted"),
        ("Taken", NOW, None, Trial::None, "Failed its VolumeSnapshot is gone: create another Backup"),
    ] {
        assert_eq!(next(state, at, volume, trial), expected, "{state} {at}");
    }
    let foreign = next("", "", Some(Taken { foreign: true, ..taken() }), Trial::None);
    assert!(foreign.starts_with("Failed VolumeSnapshot noon exists and was not created for this Backup"), "{foreign}");
    let late = next("Making", "", Some(Taken { made: Timestamp::UNIX_EPOCH, ..uncut }), Trial::None);
    assert!(late.starts_with("Failed the storage did not start the snapshot"), "{late}");
}

#[test]
fn one_is_cut_at_a_time_and_looked_at_every_second() {
    let database = database(json!({ "engine": "postgres" }));
    let mut seen = healthy(&database);
    let wish = |volume| Wish { backup: backup(BackupState::default()), volume: Ok(volume), trial: Trial::None };
    assert_eq!(pause(&seen), Duration::MAX);
    seen.snapshots = vec![wish(None), wish(None)];
    let steps = steps(&database, &seen, now());
    assert!(matches!(&steps[..], [Step::Snapshot(Order::Cut { .. }), Step::Note { state, .. }] if state.state == "Waiting"));
    seen.snapshots = vec![wish(Some(Taken { cut: None, ..taken() }))];
    assert_eq!(pause(&seen), AT_ONCE);
}

#[test]
fn a_snapshot_is_of_the_version_that_its_member_has() {
    let database = database(json!({ "engine": "postgres" }));
    let mut seen = healthy(&database);
    seen.snapshots = vec![Wish { backup: backup(BackupState::default()), volume: Ok(None), trial: Trial::None }];
    for (own, expected) in [("", "17"), ("17.6 (Debian 17.6-1)", "17"), ("16.10", "16")] {
        own.clone_into(&mut seen.view.as_mut().unwrap().members[2].version);
        let steps = steps(&database, &seen, now());
        let [Step::Snapshot(Order::Cut { snapshot, .. })] = &steps[..] else { panic!("{steps:?}") };
        assert_eq!(snapshot.body["metadata"]["annotations"][VERSION], expected, "{own}");
    }
}

#[test]
fn a_replica_that_lags_is_not_waited_for_while_another_one_does_not() {
    let chosen = |lag_ms| {
        let mut view = healthy(&database(json!({ "engine": "mysql" }))).view.unwrap();
        view.members.iter_mut().find(|member| member.name == "shop-2").unwrap().lag_ms = Some(lag_ms);
        freshest(&view).map(str::to_owned).unwrap()
    };
    assert_eq!([chosen(300), chosen(90_000)], ["shop-2", "shop-1"]);
}
