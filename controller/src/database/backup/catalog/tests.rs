use serde_json::json;

use super::*;
use crate::cluster::members::{Member, View};
use crate::database::backup::BackupSpec;

const NOW: &str = "2026-01-01T12:00:00Z";

fn now() -> Timestamp {
    NOW.parse().unwrap()
}

fn ms(ago: u64) -> u64 {
    u64::try_from(now().as_millisecond()).unwrap() - ago * 1000
}

fn database() -> Database {
    let mut database =
        Database::new("shop", serde_json::from_value(json!({ "engine": "mysql", "backup": { "store": "s3://b/p" } })).unwrap());
    database.metadata.uid = Some("u".to_owned());
    database
}

fn base(id: &str, ago: u64) -> BaseStatus {
    BaseStatus { id: id.to_owned(), at_ms: ms(ago), member: "shop-2".to_owned(), stored: 3 << 30, ..BaseStatus::default() }
}

fn seen(bases: Vec<BaseStatus>, records: Vec<Backup>) -> ObservedState {
    let member =
        |id: u64, state: &str| Member { id, name: format!("shop-{}", id - 1), state: state.to_owned(), ..Member::default() };
    let members = vec![member(1, "running"), member(2, "streaming"), member(3, "streaming")];
    let told = BackupStatus {
        at_ms: ms(2),
        archives: true,
        restorable_ms: Some(ms(4)),
        window: vec![(ms(9000), ms(4))],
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
        backups: Some(told),
        records,
        ..ObservedState::default()
    }
}

fn record(name: &str, state: Option<BackupState>) -> Backup {
    let mut backup = Backup::new(name, BackupSpec { database: "shop".to_owned(), ..BackupSpec::default() });
    backup.status = state;
    backup
}

/// Each step in a word or two.
fn words(steps: &[Step]) -> Vec<String> {
    let word = |step: &Step| match step {
        Step::Apply(object) => format!("apply {}", object.name),
        Step::Note { backup, state } => format!("{backup} is {} {}", state.state, state.id),
        Step::Save { backup, pod, .. } => format!("{pod} makes {backup}"),
        Step::Forget(backup) => format!("forget {backup}"),
        other => format!("{other:?}"),
    };
    steps.iter().map(word).collect()
}

#[test]
fn every_copy_in_the_store_has_an_object_and_every_object_a_copy() {
    let gone = record("shop-a", Some(BackupState { id: "A".to_owned(), ..BackupState::default() }));
    let steps = steps(&database(), &seen(vec![base("B", 100)], vec![gone.clone()]), now());
    assert_eq!(words(&steps), ["forget shop-a", "apply shop-b", "shop-b is Ready B"]);
    let Step::Note { state, .. } = &steps[2] else { panic!("{steps:?}") };
    let there = record("shop-b", Some(state.clone()));
    assert_eq!(super::steps(&database(), &seen(vec![base("B", 100)], vec![there]), now()), []);
    // A store that was not read yet lists nothing.
    assert_eq!(super::steps(&database(), &seen(vec![], vec![gone]), now()), []);
    let replaced = BaseStatus { founding: "4f0c".to_owned(), ..base("C", 200) };
    assert_eq!(super::steps(&database(), &seen(vec![replaced.clone()], vec![]), now()), []);
    let before = record("shop-c", Some(state_of(&base("C", 200))));
    let stays = super::steps(&database(), &seen(vec![replaced, base("B", 100)], vec![before]), now());
    assert_eq!(words(&stays), ["shop-c is Ready C", "apply shop-b", "shop-b is Ready B"]);
    assert!(matches!(&stays[0], Step::Note { state, .. } if state.founding == "4f0c"), "{stays:?}");
}

#[test]
fn who_asks_for_a_backup_gets_the_next_one_that_is_made() {
    let asked = record("before-the-upgrade", None);
    assert_eq!(words(&steps(&database(), &seen(vec![], vec![asked]), now())), ["shop-2 makes before-the-upgrade"]);
    let making = BackupState { state: "Making".to_owned(), asked: "2026-01-01T11:59:00Z".to_owned(), ..BackupState::default() };
    let making = record("before-the-upgrade", Some(making));
    let old = record("shop-a", Some(state_of(&base("A", 7200))));
    let waits = steps(&database(), &seen(vec![base("A", 7200)], vec![making.clone(), old.clone()]), now());
    assert_eq!(waits, [], "the one that was there is not meant");
    let earlier = steps(&database(), &seen(vec![base("C", 64)], vec![making.clone()]), now());
    assert_eq!(words(&earlier), ["apply shop-c", "shop-c is Ready C"], "it ended just before the request, and is listed late");
    let made = steps(&database(), &seen(vec![base("A", 7200), base("B", 10)], vec![making, old]), now());
    assert_eq!(words(&made), ["before-the-upgrade is Ready B"]);
    let mut without = database();
    without.spec.backup = None;
    let refused = steps(&without, &ObservedState { backups: None, ..seen(vec![], vec![record("b", None)]) }, now());
    assert!(matches!(&refused[..], [Step::Note { state, .. }] if state.says.contains("has no backup repository")), "{refused:?}");
}

#[test]
fn two_wishes_are_two_backups_and_one_that_failed_is_made_again() {
    let (first, second) = (record("a", None), record("b", None));
    let both = steps(&database(), &seen(vec![], vec![first, second]), now());
    assert_eq!(words(&both), ["shop-2 makes a", "b is Waiting "]);
    let since = |asked: &str| BackupState {
        state: "Making".to_owned(),
        asked: asked.to_owned(),
        by: "shop-2".to_owned(),
        ..BackupState::default()
    };
    let failed = record("a", Some(since("2026-01-01T11:50:00Z")));
    let mut seen = seen(vec![], vec![failed]);
    seen.maker = Some(BackupStatus { doing: "a backup is made here".to_owned(), ..BackupStatus::default() });
    assert_eq!(words(&steps(&database(), &seen, now())), ["a is Making "], "it takes its time");
    seen.maker = Some(BackupStatus { trouble: "the disk is full".to_owned(), ..BackupStatus::default() });
    let again = steps(&database(), &seen, now());
    assert!(
        matches!(&again[..], [Step::Note { state, .. }] if state.state == "Waiting" && state.says == "the disk is full" && state.asked.is_empty())
    );
}

#[test]
fn no_backup_is_made_of_a_member_whose_rows_are_known_to_be_wrong() {
    let mut view = seen(vec![], vec![]).view.unwrap();
    for (wrong, other) in [(2, "shop-1"), (1, "shop-0")] {
        view.members[wrong].why_not = "public.orders differs from the primary's".to_owned();
        assert_eq!(maker(&view), Some(other));
    }
}

#[test]
fn a_database_is_recoverable_as_long_as_its_log_is_stored() {
    type Change = fn(&mut BackupStatus);
    let table: [(Change, &str); 5] = [
        (|_| {}, ""),
        (|told| told.at_ms = ms(600), "Silent"),
        (|told| told.trouble = "the store refuses the key".to_owned(), "BackupsFail"),
        (|told| told.restorable_ms = None, "FirstBackupRuns"),
        (|told| told.restorable_ms = Some(ms(3600)), "Behind"),
    ];
    for (change, reason) in table {
        let mut seen = seen(vec![], vec![]);
        change(seen.backups.as_mut().unwrap());
        let found = recoverable(&database(), &seen, now());
        assert_eq!(found.err().map_or("", |(reason, _)| reason), reason);
    }
}

#[test]
fn the_newest_instant_is_written_down_once_a_minute() {
    let mut database = database();
    let first = span(&database, &seen(vec![], vec![])).unwrap();
    assert_eq!(first.latest, "2026-01-01T11:59:56Z");
    database.status = Some(crate::database::kind::DatabaseStatus { recovery: Some(first.clone()), ..Default::default() });
    let later = |seconds: u64| {
        let mut seen = seen(vec![], vec![]);
        let told = seen.backups.as_mut().unwrap();
        told.restorable_ms = Some(ms(4) + seconds * 1000);
        span(&database, &seen).unwrap()
    };
    assert_eq!(later(20), first);
    assert_eq!(later(60).latest, "2026-01-01T12:00:56Z");
}
