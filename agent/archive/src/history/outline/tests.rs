//! An outline (sparse catalog) gives the same results as the full catalog, with fewer requests. A piece is one archived log chunk.

use std::sync::Arc;

use object_store::memory::InMemory;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use regent_core::EngineKind;

use super::generator::{Step, TestHistory, steps, timestamp};
use crate::layout::name;
use crate::retention::Expired;
use crate::{
    BackupHistory, HistoryPlan, HistoryRecord, Incarnation, Outline, Overview, RecoveryTarget, Repository, RetentionPolicy,
    StoreSettings, Unreplayable, disposal,
};

async fn history(engine: EngineKind, steps: &[Step]) -> TestHistory {
    let repo = Repository::from_object_store(Arc::new(InMemory::new()), None);
    let mut history = TestHistory::new(BackupHistory::open(&repo, "shop", "1"), engine).await;
    history.run(steps).await;
    history
}

async fn plan(history: &TestHistory, target: &RecoveryTarget) -> HistoryPlan {
    history.backups.outline().await.unwrap().plan_restore(record(history), target).await.unwrap()
}

fn record(history: &TestHistory) -> HistoryRecord {
    HistoryRecord { cluster: "shop".to_owned(), id: "1".to_owned(), engine: history.engine, at: timestamp(0) }
}

async fn save_summary(history: &TestHistory) {
    history.backups.outline().await.unwrap().save().await.unwrap();
}

/// Asserts that an outline and the full catalog give the same restore plans, overview and expired objects. Each query gets a
/// fresh outline, so that it cannot use headers that an earlier query loaded. Saves the summary at the end.
async fn compare_with_catalog(history: &TestHistory, pick: Index) {
    let (backups, time) = (&history.backups, *pick.get(&history.times));
    let (full, names) = (backups.catalogue().await.unwrap(), backups.base_names().await.unwrap());
    for target in
        [RecoveryTarget::Latest, RecoveryTarget::At(time), RecoveryTarget::Before(pick.get(&history.transactions).clone())]
    {
        let (got, expected) = (plan(history, &target).await, HistoryPlan::of(record(history), &full, &target));
        assert_eq!((got.found, got.twice, got.last), (expected.found, expected.twice, expected.last), "{target:?}");
    }
    if let Some(copy) = full.bases().first() {
        let target = RecoveryTarget::At(time);
        assert_eq!(backups.plan_from(copy.clone(), &target).await.unwrap(), full.clone().plan_from(copy.clone(), &target));
    }
    let mut outline = backups.outline().await.unwrap();
    outline.load_needed(|catalogue| catalogue.needed_for_disposal(time)).await.unwrap();
    assert_eq!(disposal::due(&outline.catalogue, &names, time, true), disposal::due(&full, &names, time, true));
    let periods = RetentionPolicy { days: 0, weeks: 0, months: 0 }.periods(full.bases(), time);
    let expected = (Overview::from(&full), periods.expired(&full, &names, true));
    assert_eq!(Incarnation::read(backups.clone(), names).await.unwrap().survey(&periods, true).await.unwrap(), expected);
}

/// Expires the oldest indexes without updating the summary, like an older release, and leaves the last deleted index's pieces
/// behind.
async fn interrupt_expiry(backups: &BackupHistory, pick: Index) {
    let indexes = backups.repo.list(name::INDEX, None).await.unwrap();
    let Some((index, _)) = indexes.get(pick.index(indexes.len() + 1) / 2) else { return };
    let parts: Vec<&str> = index.split(['/', '-']).collect();
    let log_before = Some((parts[0].parse().unwrap(), parts[1].parse().unwrap()));
    backups.expire(&Expired { bases: Vec::new(), log_before }).await.unwrap();
    backups.repo.delete(&format!("{}/{index}", name::INDEX)).await.unwrap();
}

#[tokio::test]
async fn unreplayable_transaction_leaves_a_gap_until_a_base_backup_has_it() {
    let mysql = format!("{:036}:300", 1);
    for (engine, failed) in [(EngineKind::Mysql, &*mysql), (EngineKind::Mariadb, "0-1-300"), (EngineKind::Postgres, "0/12C")] {
        let mut history = history(engine, &[Step::Archive(1, 1, 1), Step::Base(0), Step::Archive(900, 1, 1)]).await;
        // Each piece has one transaction and takes one second. This one is in piece 291, amid a summarized block.
        let record = Unreplayable::new(failed.to_owned(), "m2".to_owned(), "no such row".to_owned());
        save_summary(&history).await;
        history.backups.record_unreplayable(&record).await.unwrap();
        let start = history.times[1].as_second() - 1;
        let spans = |outline: &Outline| -> Vec<_> {
            outline.overview().window.iter().map(|span| [span.from, span.to].map(|at| at.as_second() - start)).collect()
        };
        let outline = history.backups.outline().await.unwrap();
        assert_eq!((spans(&outline), outline.unreplayable_after_newest_base()), (vec![[1, 290]], Some(&record)));

        history.run(&[Step::Base(0), Step::Archive(9, 1, 1)]).await;
        let outline = history.backups.outline().await.unwrap();
        assert_eq!((spans(&outline), outline.unreplayable_after_newest_base()), (vec![[1, 290], [901, 910]], None));
        let at = |second| RecoveryTarget::At(timestamp(start + second));
        for (target, is_met) in
            [(at(290), false), (at(291), true), (at(905), false), (RecoveryTarget::Before(failed.to_owned()), false)]
        {
            let (plan, _) = plan(&history, &target).await.found.unwrap();
            assert_eq!(outline.unreplayable_in(&plan), Vec::from_iter(is_met.then(|| record.clone())), "{engine} {target:?}");
        }
    }
}

#[tokio::test]
async fn mariadb_backup_with_discarded_transactions_is_not_restored_before_the_archive_reaches_their_numbers() {
    let steps = [Step::Archive(3, 1, 1), Step::Base(0), Step::Archive(1, 1, 1), Step::Base(9), Step::Failover(2, 0, 0)];
    let mut history = history(EngineKind::Mariadb, &steps).await;
    history.run(&[Step::Archive(2, 1, 1)]).await;
    let (plan, _) = plan(&history, &RecoveryTarget::Latest).await.found.unwrap();
    assert_eq!(plan.position.to_string(), "0-1-12");
}

proptest! {
    // PROPTEST_CASES=2000 runs more.
    #![proptest_config(ProptestConfig {
        cases: 24, failure_persistence: None, rng_seed: RngSeed::Fixed(37), max_shrink_iters: 200, ..ProptestConfig::default()
    })]

    #[test]
    fn outline_matches_the_full_catalog_whether_the_summary_is_missing_current_or_stale(
        engine in select(&[EngineKind::Mysql, EngineKind::Mariadb, EngineKind::Postgres]),
        (first, later) in (steps(), steps()),
        picks: [Index; 6],
    ) {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
            let mut history = history(engine, &first).await;
            compare_with_catalog(&history, picks[0]).await;
            history.run(&later).await;
            for pick in &picks[1..4] {
                compare_with_catalog(&history, *pick).await;
            }
            interrupt_expiry(&history.backups, picks[4]).await;
            compare_with_catalog(&history, picks[5]).await;
        });
    }
}

#[tokio::test]
async fn download_count_is_independent_of_archive_size_and_unchanged_summary_is_not_rewritten() {
    let mut requests = Vec::new();
    for pieces in [672, 3 * 672] {
        let steps = [Step::Base(0), Step::Archive(pieces, 1, 1), Step::Base(-5), Step::Archive(50, 1, 1)];
        let history = history(EngineKind::Mysql, &steps).await;
        save_summary(&history).await;
        let before = history.backups.repo.requests();
        save_summary(&history).await;
        assert_eq!(plan(&history, &RecoveryTarget::Latest).await.found.unwrap().0.pieces.len(), 71);
        let after = history.backups.repo.requests();
        requests.push((after.get - before.get, after.put - before.put));
    }
    assert_eq!(requests[1], (requests[0].0, 0));
}

#[tokio::test]
async fn a_damaged_summary_is_ignored_and_replaced() {
    let history = history(EngineKind::Mysql, &[Step::Base(0), Step::Archive(100, 1, 1)]).await;
    history.backups.repo.put("summary/0000000007-20260101T000000Z-00000000", "damaged").await.unwrap();
    assert_eq!(plan(&history, &RecoveryTarget::Latest).await.found.unwrap().0.pieces.len(), 100);
    save_summary(&history).await;
    assert!(matches!(history.backups.summary_names().await.unwrap()[..], [(8, _)]));
}

#[tokio::test]
async fn log_chunk_deleted_during_planning_fails_the_plan() {
    let mut history = history(EngineKind::Mysql, &[Step::Base(0), Step::Archive(3, 1, 1)]).await;
    let second = name::piece(history.epoch(), 2);
    history.run(&[Step::Failover(2, 0, 0), Step::Archive(1, 1, 1)]).await;
    let mut outline = history.backups.outline().await.unwrap();
    history.backups.repo.delete(&second).await.unwrap();
    assert!(
        outline.plan_restore(record(&history), &RecoveryTarget::Latest).await.unwrap().found.unwrap_err().why.contains(&second)
    );
}

#[tokio::test]
async fn lost_index_does_not_affect_the_restore_plan() {
    for first in [1, 41, 97] {
        let history = history(EngineKind::Mysql, &[Step::Base(0), Step::Archive(100, 1, 1)]).await;
        save_summary(&history).await;
        history.backups.repo.delete(&name::index(history.epoch(), first, first + 3)).await.unwrap();
        assert_eq!(plan(&history, &RecoveryTarget::Latest).await.found.unwrap().0.pieces.len(), 100);
    }
}

#[tokio::test]
async fn damaged_log_chunk_omitted_by_the_summary_still_ends_the_recovery_window() {
    let steps = [Step::Base(0), Step::Archive(100, 1, 1), Step::Base(0), Step::Archive(100, 1, 1)];
    let history = history(EngineKind::Postgres, &steps).await;
    save_summary(&history).await;
    history.backups.assume_damaged(&[crate::Damage::new(&name::piece(history.epoch(), 50), "bit rot")]);
    let window = history.backups.outline().await.unwrap().overview().window;
    assert_eq!(Vec::from_iter(window.iter().map(|span| span.to)), [timestamp(9049), timestamp(9200)]);
}

#[tokio::test]
async fn retention_keeps_a_damaged_backup_and_the_older_backup_that_replaces_it() {
    const DAY: i64 = 86_400;
    let day = [Step::Base(0), Step::Archive(24, 1, 3600)];
    let history = history(EngineKind::Postgres, &day.repeat(4)).await;
    let names = history.backups.base_names().await.unwrap();
    let expired = async |days, damaged: Option<String>| {
        let incarnation = Incarnation::read(history.backups.without_known_damage(), names.clone()).await.unwrap();
        incarnation.place.assume_damaged(&Vec::from_iter(damaged.map(|object| crate::Damage::new(&object, "bit rot"))));
        incarnation
            .survey(&RetentionPolicy { days, weeks: 0, months: 0 }.periods(&incarnation.bases, timestamp(9001 + 4 * DAY)), true)
            .await
            .unwrap()
            .1
    };
    assert_eq!(expired(1, None).await.bases, names[..3]);
    assert_eq!(expired(1, Some(name::part(&names[3], 0))).await.bases, names[..2]);
    history.backups.repo.delete(&name::manifest(&names[0])).await.unwrap();
    history.backups.repo.put(&name::manifest(&names[0]), "").await.unwrap();
    assert_eq!(expired(7, None).await, Expired::default());
}

#[tokio::test]
async fn retention_ignores_a_forward_clock_jump_until_the_jump_leaves_the_recovery_window() {
    const DAY: i64 = 86_400;
    let mut history = history(EngineKind::Mysql, &[Step::Archive(50, 1, 0), Step::ClockBack(-40 * DAY)]).await;
    for (days, aged) in [(0, 0), (6, 6), (2, 48)] {
        history.run(&[Step::Archive(1, 1, 0), Step::Archive(24 * days, 1, 3600)]).await;
        let clock =
            history.backups.outline().await.unwrap().retention_clock(&RetentionPolicy::default(), *history.times.last().unwrap());
        assert_eq!(clock, timestamp(9000 + aged * DAY));
    }
}

#[tokio::test]
async fn deleting_by_maximum_age_lists_only_old_objects_and_uses_bulk_deletes() {
    let history = history(EngineKind::Postgres, &[Step::Archive(2100, 1, 1)]).await;
    let (backups, repo) = (&history.backups, &history.backups.repo);
    save_summary(&history).await;
    let before = repo.requests();
    assert_eq!(repo.numbered_before(&format!("log/{}", history.epoch()), 600).await.unwrap().len(), 599);
    assert_eq!(repo.requests().list - before.list, 1);
    // The cutoff is in the log file that starts with piece 43. Index 41-44 lists that piece, so 41 is the first piece kept.
    let found = backups.disposable(timestamp(9050), true).await.unwrap();
    assert_eq!((found.log_objects, found.log_since), (40, Some(timestamp(9041))));
    backups.dispose(&found).await.unwrap();
    assert_eq!(repo.requests().delete - before.delete, 10 + 1);
    backups.dispose(&backups.disposable(timestamp(20_000), false).await.unwrap()).await.unwrap();
    assert_eq!(repo.list_dirs("").await.unwrap(), [name::EPOCHS]);
}

#[tokio::test]
async fn file_repository_finds_log_chunks_after_a_gap_in_the_numbering() {
    let directory = tempfile::tempdir().unwrap();
    let settings = StoreSettings { store: format!("file://{}", directory.path().display()), ..StoreSettings::default() };
    let repo = Repository::open(&settings).unwrap();
    for number in [4, 5, 200, 400] {
        repo.put(&format!("log/{number:010}"), "x").await.unwrap();
    }
    assert_eq!(repo.numbered_after("log", Some(4)).await.unwrap(), [(5, 1), (200, 1), (400, 1)]);
}

#[tokio::test]
async fn no_binlog_expires_if_one_backup_is_unreadable_and_the_other_may_have_diverged() {
    let steps = [Step::Archive(50, 1, 1), Step::Base(3), Step::Archive(1, 1, 1)];
    let history = history(EngineKind::Mariadb, &steps).await;
    let unreadable = crate::BaseId::new(timestamp(9000), 0);
    history.backups.repo.put(&name::manifest(&unreadable), "damaged").await.unwrap();
    let catalogue = history.backups.catalogue().await.unwrap();
    let expired = RetentionPolicy { days: 0, weeks: 0, months: 0 }.expired(&catalogue, &[unreadable], timestamp(9100));
    assert_eq!(expired.log_before, None);
}
