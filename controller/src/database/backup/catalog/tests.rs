use serde_json::json;

use super::*;
use crate::cluster::members::{Member, View};
use crate::database::backup::BackupSpec;

const NOW: &str = "2026-01-01T12:00:00Z";

fn now() -> Timestamp {
    NOW.parse().unwrap()
}

fn ms_ago(age_s: u64) -> u64 {
    u64::try_from(now().as_millisecond()).unwrap() - age_s * 1000
}

fn database() -> Database {
    let mut database =
        Database::new("shop", serde_json::from_value(json!({ "engine": "mysql", "backup": { "store": "s3://b/p" } })).unwrap());
    database.metadata.uid = Some("u".to_owned());
    database
}

fn base_backup(id: &str, age_s: u64) -> BaseStatus {
    BaseStatus { id: id.to_owned(), at_ms: ms_ago(age_s), member: "shop-2".to_owned(), stored: 3 << 30, ..BaseStatus::default() }
}

fn observed(bases: Vec<BaseStatus>, records: Vec<Backup>) -> ObservedState {
    let member =
        |id: u64, state: &str| Member { id, name: format!("shop-{}", id - 1), state: state.to_owned(), ..Member::default() };
    let members = vec![member(1, "running"), member(2, "streaming"), member(3, "streaming")];
    let report = BackupStatus {
        at_ms: ms_ago(2),
        archives: true,
        restorable_ms: Some(ms_ago(4)),
        window: vec![(ms_ago(9000), ms_ago(4))],
        bases,
        ..BackupStatus::default()
    };
    ObservedState {
        view: Some(View {
            leader: Some(1),
            primary: Some(1),
            members,
            life: 0,
            kept_by: None,
            history: Vec::new(),
            serving: None,
        }),
        backups: Some(report),
        records,
        ..ObservedState::default()
    }
}

fn backup_record(name: &str, state: Option<BackupState>) -> Backup {
    let mut backup = Backup::new(name, BackupSpec { database: "shop".to_owned(), ..BackupSpec::default() });
    backup.status = state;
    backup
}

fn describe(steps: &[Step]) -> Vec<String> {
    let summary = |step: &Step| match step {
        Step::Apply(object) => format!("apply {}", object.name),
        Step::Note { backup, state } => format!("{backup} is {} {}", state.state, state.id),
        Step::Save { backup, pod, .. } => format!("{pod} makes {backup}"),
        Step::Forget(backup) => format!("forget {backup}"),
        other => format!("{other:?}"),
    };
    steps.iter().map(summary).collect()
}

#[test]
fn backup_objects_mirror_the_base_backups_in_the_repository() {
    let gone = backup_record("shop-a", Some(BackupState { id: "A".to_owned(), ..BackupState::default() }));
    let steps = steps(&database(), &observed(vec![base_backup("B", 100)], vec![gone.clone()]), now());
    assert_eq!(describe(&steps), ["forget shop-a", "apply shop-b", "shop-b is Ready B"]);
    let Step::Note { state, .. } = &steps[2] else { panic!("{steps:?}") };
    let existing = backup_record("shop-b", Some(state.clone()));
    assert_eq!(super::steps(&database(), &observed(vec![base_backup("B", 100)], vec![existing]), now()), []);
    // A repository that was not read yet lists nothing, so an empty listing deletes no Backup.
    assert_eq!(super::steps(&database(), &observed(vec![], vec![gone]), now()), []);
    let replaced = BaseStatus { founding: "4f0c".to_owned(), ..base_backup("C", 200) };
    assert_eq!(super::steps(&database(), &observed(vec![replaced.clone()], vec![]), now()), []);
    let before = backup_record("shop-c", Some(state_of(&base_backup("C", 200))));
    let kept = super::steps(&database(), &observed(vec![replaced, base_backup("B", 100)], vec![before]), now());
    assert_eq!(describe(&kept), ["shop-c is Ready C", "apply shop-b", "shop-b is Ready B"]);
    assert!(matches!(&kept[0], Step::Note { state, .. } if state.founding == "4f0c"), "{kept:?}");
}

#[test]
fn requested_backup_is_matched_to_the_next_base_backup() {
    let request = backup_record("before-the-upgrade", None);
    assert_eq!(describe(&steps(&database(), &observed(vec![], vec![request]), now())), ["shop-2 makes before-the-upgrade"]);
    let running = BackupState { state: "Making".to_owned(), asked: "2026-01-01T11:59:00Z".to_owned(), ..BackupState::default() };
    let running = backup_record("before-the-upgrade", Some(running));
    let old = backup_record("shop-a", Some(state_of(&base_backup("A", 7200))));
    let pending = steps(&database(), &observed(vec![base_backup("A", 7200)], vec![running.clone(), old.clone()]), now());
    assert_eq!(pending, [], "an earlier backup does not satisfy the request");
    let earlier = steps(&database(), &observed(vec![base_backup("C", 64)], vec![running.clone()]), now());
    assert_eq!(
        describe(&earlier),
        ["apply shop-c", "shop-c is Ready C"],
        "a backup that ended just before the request does not satisfy it"
    );
    let done = steps(&database(), &observed(vec![base_backup("A", 7200), base_backup("B", 10)], vec![running, old]), now());
    assert_eq!(describe(&done), ["before-the-upgrade is Ready B"]);
    let mut without = database();
    without.spec.backup = None;
    let refused = steps(&without, &ObservedState { backups: None, ..observed(vec![], vec![backup_record("b", None)]) }, now());
    assert!(matches!(&refused[..], [Step::Note { state, .. }] if state.says.contains("has no backup repository")), "{refused:?}");
}

#[test]
fn requested_backups_run_one_at_a_time_and_a_failed_one_is_retried() {
    let (first, second) = (backup_record("a", None), backup_record("b", None));
    let both = steps(&database(), &observed(vec![], vec![first, second]), now());
    assert_eq!(describe(&both), ["shop-2 makes a", "b is Waiting "]);
    let since = |time: &str| BackupState {
        state: "Making".to_owned(),
        asked: time.to_owned(),
        by: "shop-2".to_owned(),
        ..BackupState::default()
    };
    let failed = backup_record("a", Some(since("2026-01-01T11:50:00Z")));
    let mut observed = observed(vec![], vec![failed]);
    observed.maker = Some(BackupStatus { doing: "a backup is made here".to_owned(), ..BackupStatus::default() });
    assert_eq!(describe(&steps(&database(), &observed, now())), ["a is Making "], "a slow backup keeps running");
    observed.maker = Some(BackupStatus { trouble: "the disk is full".to_owned(), ..BackupStatus::default() });
    let retry = steps(&database(), &observed, now());
    assert!(
        matches!(&retry[..], [Step::Note { state, .. }] if state.state == "Waiting" && state.says == "the disk is full" && state.asked.is_empty())
    );
}

#[test]
fn backup_avoids_a_replica_with_row_differences() {
    let mut view = observed(vec![], vec![]).view.unwrap();
    for (diverged, expected) in [(2, "shop-1"), (1, "shop-0")] {
        view.members[diverged].why_not = "public.orders differs from the primary's".to_owned();
        assert_eq!(backup_pod(&view), Some(expected));
    }
}

#[test]
fn database_is_recoverable_only_while_archiving_works() {
    type Change = fn(&mut BackupStatus);
    let table: [(Change, &str); 5] = [
        (|_| {}, ""),
        (|report| report.at_ms = ms_ago(600), "Silent"),
        (|report| report.trouble = "the store refuses the key".to_owned(), "BackupsFail"),
        (|report| report.restorable_ms = None, "FirstBackupRuns"),
        (|report| report.restorable_ms = Some(ms_ago(3600)), "Behind"),
    ];
    for (change, reason) in table {
        let mut observed = observed(vec![], vec![]);
        change(observed.backups.as_mut().unwrap());
        let result = recoverable(&database(), &observed, now());
        assert_eq!(result.err().map_or("", |(reason, _)| reason), reason);
    }
}

#[test]
fn latest_restorable_time_is_refreshed_once_a_minute() {
    let mut database = database();
    let first = recovery_window(&database, &observed(vec![], vec![])).unwrap();
    assert_eq!(first.latest, "2026-01-01T11:59:56Z");
    database.status = Some(crate::database::kind::DatabaseStatus { recovery: Some(first.clone()), ..Default::default() });
    let later = |seconds: u64| {
        let mut observed = observed(vec![], vec![]);
        let report = observed.backups.as_mut().unwrap();
        report.restorable_ms = Some(ms_ago(4) + seconds * 1000);
        recovery_window(&database, &observed).unwrap()
    };
    assert_eq!(later(20), first);
    assert_eq!(later(60).latest, "2026-01-01T12:00:56Z");
}
