use super::*;
use crate::state::{ClusterIdentity, HistoryEntry, Outcome};
use crate::{EngineKind, MemberId};

/// A cluster with one promotion for each of these reasons, from epoch 1 on.
fn state_after(reasons: &[PromotionReason]) -> ClusterState {
    let entry = |(epoch, reason): (u64, &PromotionReason)| HistoryEntry {
        epoch: Epoch(epoch),
        member: MemberId(1),
        former: None,
        reason: *reason,
        at_ms: 0,
        outcome: Outcome::Served,
        phases_ms: BTreeMap::new(),
        lost: 0,
        why: String::new(),
        in_vain: 0,
    };
    let created =
        ClusterIdentity { name: "shop".to_owned(), cluster_id: "a".to_owned(), generation: 1, engine: EngineKind::Postgres };
    let history = (1..).zip(reasons).map(entry).collect();
    ClusterState { created: Some(created), epoch: Epoch(reasons.len() as u64), history, ..ClusterState::default() }
}

fn following_record() -> MigrationRecord {
    let copies = [("shop".to_owned(), Some("7".to_owned()))].into();
    MigrationRecord {
        voucher: PrimaryStamp::of(&state_after(&[PromotionReason::Bootstrap])),
        copies,
        ..MigrationRecord::default()
    }
}

fn state_after_crash() -> ClusterState {
    state_after(&[PromotionReason::Bootstrap, PromotionReason::Crash])
}

fn source_database() -> SourceDatabase {
    let here = Some(Progress { tables: 3, copied: 3, last_mark: 9, ..Progress::default() });
    SourceDatabase { definitions: "7".to_owned(), behind: Some(4096), last_mark: Some(9), here }
}

fn shop_databases(source: SourceDatabase) -> BTreeMap<String, SourceDatabase> {
    [("shop".to_owned(), source)].into()
}

#[test]
fn copied_databases_stay_valid_only_after_a_lossless_failover() {
    let is_valid = |state: &ClusterState| following_record().resumed(state).copies["shop"].is_some();
    assert!(is_valid(&state_after_crash()));
    assert!(!is_valid(&state_after(&[PromotionReason::Bootstrap, PromotionReason::Forced, PromotionReason::Crash])));
    let lossy_changes: [fn(&mut ClusterState); 4] = [
        |state| state.settings.durability = Durability::Async,
        |state| state.life = 1,
        |state| state.history[1].lost = 1,
        |state| drop(state.history.pop_front()),
    ];
    for (number, change) in lossy_changes.into_iter().enumerate() {
        let mut state = state_after_crash();
        change(&mut state);
        assert!(!is_valid(&state), "case {number}");
    }
}

#[test]
fn databases_copied_with_async_durability_are_invalid_after_failover() {
    let mut state = state_after(&[PromotionReason::Bootstrap]);
    state.settings.durability = Durability::Async;
    let record = following_record().resumed(&state);
    assert!(record.copies["shop"].is_some(), "the copy stays valid until a failover");
    assert!(record.resumed(&state_after_crash()).copies["shop"].is_none());
}

#[test]
fn interrupted_cutover_is_rolled_back_and_completed_one_is_not() {
    let stage = |stage| following_record().with_stage(stage).resumed(&state_after_crash()).stage;
    assert_eq!(Stage::READ_ONLY.map(stage), [Stage::Following, Stage::Opening, Stage::Opening]);
    assert_eq!([Stage::Taken, Stage::Tidying, Stage::Done].map(stage), [Stage::Taken, Stage::Tidying, Stage::Done]);
}

#[test]
fn restored_cluster_neither_fences_nor_unfences_the_original_source() {
    let mut other = state_after(&[PromotionReason::Bootstrap]);
    other.created.iter_mut().for_each(|created| created.cluster_id = "b".to_owned());
    let found = following_record().with_stage(Stage::Closing).resumed(&other);
    assert_eq!((found.stage, &found.copies["shop"]), (Stage::Following, &None));
    assert_eq!(following_record().with_stage(Stage::Tidying).resumed(&other).stage, Stage::Done);
}

#[test]
fn invalid_copy_is_abandoned_even_if_the_source_fails_its_checks() {
    assert_eq!(next_step(&following_record(), &shop_databases(source_database()), false), None);
    let gap = Some(Progress { has_gap: true, ..Progress::default() });
    let changed = SourceDatabase { definitions: "8".to_owned(), ..source_database() };
    let reverted = SourceDatabase { last_mark: Some(4), ..source_database() };
    for invalid in [
        changed,
        reverted,
        SourceDatabase { behind: None, ..source_database() },
        SourceDatabase { here: None, ..source_database() },
        SourceDatabase { here: gap, ..source_database() },
    ] {
        assert!(matches!(next_step(&following_record(), &shop_databases(invalid), true), Some(Step::GiveUp(..))));
    }
}

#[test]
fn interrupted_copy_drops_its_publication_if_the_source_fails_its_checks() {
    let record = MigrationRecord { copies: [("shop".to_owned(), None)].into(), ..following_record() };
    assert!(matches!(next_step(&record, &shop_databases(source_database()), true), Some(Step::GiveUp(..))));
    assert_eq!(next_step(&record, &shop_databases(SourceDatabase { last_mark: None, ..source_database() }), true), None);
}

#[test]
fn nothing_is_copied_or_dropped_while_the_source_fails_its_checks() {
    let steps = |record: &MigrationRecord, source| [false, true].map(|is_refused| next_step(record, source, is_refused));
    let (present, gone) = (shop_databases(source_database()), BTreeMap::new());
    assert_eq!(steps(&MigrationRecord::default(), &present), [Some(Step::Copy("shop".to_owned())), None]);
    assert_eq!(steps(&following_record(), &gone), [Some(Step::Remove("shop".to_owned())), None]);
}

#[test]
fn status_shows_table_progress_first_and_then_lag() {
    let half = Some(Progress { tables: 3, copied: 1, ..Progress::default() });
    assert_eq!(describe_lag(&shop_databases(SourceDatabase { here: half, ..source_database() })), "1 of 3 tables are copied");
    assert_eq!(describe_lag(&shop_databases(source_database())), "4 KiB behind");
}
