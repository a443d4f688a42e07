//! An outline answers exactly like the full catalogue, from fewer requests.

use std::sync::Arc;

use object_store::memory::InMemory;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use regent_core::EngineKind;

use super::history::{History, Step, at, steps};
use crate::layout::name;
use crate::retention::Expired;
use crate::{Answer, Founding, Keep, Life, Overview, Place, Store, StoreSettings, Wish, disposal};

async fn history(engine: EngineKind, steps: &[Step]) -> History {
    let mut history = History::new(Place::open(&Store::of(Arc::new(InMemory::new()), None), "shop", "1"), engine).await;
    history.run(steps).await;
    history
}

async fn answer(history: &History, wish: &Wish) -> Answer {
    history.place.outline().await.unwrap().answer(founding(history), wish).await.unwrap()
}

fn founding(history: &History) -> Founding {
    Founding { cluster: "shop".to_owned(), id: "1".to_owned(), engine: history.engine, at: at(0) }
}

async fn save(history: &History) {
    history.place.outline().await.unwrap().save().await.unwrap();
}

/// Asks each question of a fresh outline, so that no other question has opened its blocks. It ends with a saved summary.
async fn compare(history: &History, pick: Index) {
    let (place, time) = (&history.place, *pick.get(&history.times));
    let (full, names) = (place.catalogue().await.unwrap(), place.base_names().await.unwrap());
    for wish in [Wish::Latest, Wish::At(time), Wish::Before(pick.get(&history.transactions).clone())] {
        let (got, expected) = (answer(history, &wish).await, Answer::of(founding(history), &full, &wish));
        assert_eq!((got.found, got.twice, got.last), (expected.found, expected.twice, expected.last), "{wish:?}");
    }
    if let Some(copy) = full.bases().first() {
        let wish = Wish::At(time);
        assert_eq!(place.plan_from(copy.clone(), &wish).await.unwrap(), full.clone().go_on(copy.clone(), &wish));
    }
    let mut outline = place.outline().await.unwrap();
    outline.open_needed(|catalogue| catalogue.needed_for_disposal(time)).await.unwrap();
    assert_eq!(disposal::due(&outline.catalogue, &names, time, true), disposal::due(&full, &names, time, true));
    let spans = Keep { days: 0, weeks: 0, months: 0 }.spans(full.bases(), time);
    let expected = (Overview::from(&full), spans.expired(&full, &names, true));
    assert_eq!(Life::read(place.clone(), names).await.unwrap().survey(&spans, true).await.unwrap(), expected);
}

/// Deletes the oldest indexes like a release that knows no summary, and stops before the pieces of the last one.
async fn interrupt_expiry(place: &Place, pick: Index) {
    let indexes = place.store.list(name::INDEX, None).await.unwrap();
    let Some((index, _)) = indexes.get(pick.index(indexes.len() + 1) / 2) else { return };
    let parts: Vec<&str> = index.split(['/', '-']).collect();
    let log_before = Some((parts[0].parse().unwrap(), parts[1].parse().unwrap()));
    place.expire(&Expired { bases: Vec::new(), log_before }).await.unwrap();
    place.store.delete(&format!("{}/{index}", name::INDEX)).await.unwrap();
}

proptest! {
    // PROPTEST_CASES=2000 runs more.
    #![proptest_config(ProptestConfig {
        cases: 24, failure_persistence: None, rng_seed: RngSeed::Fixed(37), max_shrink_iters: 200, ..ProptestConfig::default()
    })]

    #[test]
    fn answers_are_the_same_with_a_missing_current_or_stale_summary(
        engine in select(&[EngineKind::Mysql, EngineKind::Mariadb, EngineKind::Postgres]),
        (first, later) in (steps(), steps()),
        picks: [Index; 6],
    ) {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
            let mut history = history(engine, &first).await;
            compare(&history, picks[0]).await;
            history.run(&later).await;
            for pick in &picks[1..4] {
                compare(&history, *pick).await;
            }
            interrupt_expiry(&history.place, picks[4]).await;
            compare(&history, picks[5]).await;
        });
    }
}

#[tokio::test]
async fn a_longer_archive_takes_no_more_downloads_and_an_unchanged_one_no_upload() {
    let mut requests = Vec::new();
    for pieces in [672, 3 * 672] {
        let steps = [Step::Base(0), Step::Archive(pieces, 1, 1), Step::Base(-5), Step::Archive(50, 1, 1)];
        let history = history(EngineKind::Mysql, &steps).await;
        save(&history).await;
        let before = history.place.store.requests();
        save(&history).await;
        assert_eq!(answer(&history, &Wish::Latest).await.found.unwrap().0.pieces.len(), 71);
        let after = history.place.store.requests();
        requests.push((after.get - before.get, after.put - before.put));
    }
    assert_eq!(requests[1], (requests[0].0, 0));
}

#[tokio::test]
async fn a_damaged_summary_is_ignored_and_replaced() {
    let history = history(EngineKind::Mysql, &[Step::Base(0), Step::Archive(100, 1, 1)]).await;
    history.place.store.put("summary/0000000007-20260101T000000Z-00000000", "damaged").await.unwrap();
    assert_eq!(answer(&history, &Wish::Latest).await.found.unwrap().0.pieces.len(), 100);
    save(&history).await;
    assert!(matches!(history.place.summary_names().await.unwrap()[..], [(8, _)]));
}

#[tokio::test]
async fn a_piece_that_is_deleted_during_planning_fails_the_plan() {
    let mut history = history(EngineKind::Mysql, &[Step::Base(0), Step::Archive(3, 1, 1)]).await;
    let second = name::piece(history.reign(), 2);
    history.run(&[Step::Failover(2, 0, 0), Step::Archive(1, 1, 1)]).await;
    let mut outline = history.place.outline().await.unwrap();
    history.place.store.delete(&second).await.unwrap();
    assert!(outline.answer(founding(&history), &Wish::Latest).await.unwrap().found.unwrap_err().why.contains(&second));
}

#[tokio::test]
async fn a_lost_index_costs_no_target() {
    for first in [1, 41, 97] {
        let history = history(EngineKind::Mysql, &[Step::Base(0), Step::Archive(100, 1, 1)]).await;
        save(&history).await;
        history.place.store.delete(&name::index(history.reign(), first, first + 3)).await.unwrap();
        assert_eq!(answer(&history, &Wish::Latest).await.found.unwrap().0.pieces.len(), 100);
    }
}

#[tokio::test]
async fn damage_in_a_summarized_piece_ends_the_window_just_before_it() {
    let steps = [Step::Base(0), Step::Archive(100, 1, 1), Step::Base(0), Step::Archive(100, 1, 1)];
    let history = history(EngineKind::Postgres, &steps).await;
    save(&history).await;
    history.place.assume(&[crate::Damage::new(&name::piece(history.reign(), 50), "bit rot")]);
    let window = history.place.outline().await.unwrap().overview().window;
    assert_eq!(Vec::from_iter(window.iter().map(|span| span.to)), [at(9049), at(9200)]);
}

#[tokio::test]
async fn retention_keeps_what_a_repair_or_a_fallback_needs() {
    const DAY: i64 = 86_400;
    let day = [Step::Base(0), Step::Archive(24, 1, 3600)];
    let history = history(EngineKind::Postgres, &day.repeat(4)).await;
    let names = history.place.base_names().await.unwrap();
    let expired = async |days, damaged: Option<String>| {
        let life = Life::read(history.place.reopened(), names.clone()).await.unwrap();
        life.place.assume(&Vec::from_iter(damaged.map(|object| crate::Damage::new(&object, "bit rot"))));
        life.survey(&Keep { days, weeks: 0, months: 0 }.spans(&life.bases, at(9001 + 4 * DAY)), true).await.unwrap().1
    };
    assert_eq!(expired(1, None).await.bases, names[..3]);
    assert_eq!(expired(1, Some(name::part(&names[3], 0))).await.bases, names[..2]);
    history.place.store.delete(&name::manifest(&names[0])).await.unwrap();
    history.place.store.put(&name::manifest(&names[0]), "").await.unwrap();
    assert_eq!(expired(7, None).await, Expired::default());
}

#[tokio::test]
async fn a_jump_of_the_clock_ages_no_backup_until_it_has_left_the_window() {
    const DAY: i64 = 86_400;
    let mut history = history(EngineKind::Mysql, &[Step::Archive(50, 1, 0), Step::ClockBack(-40 * DAY)]).await;
    for (days, aged) in [(0, 0), (6, 6), (2, 48)] {
        history.run(&[Step::Archive(1, 1, 0), Step::Archive(24 * days, 1, 3600)]).await;
        let clock = history.place.outline().await.unwrap().retention_clock(&Keep::default(), *history.times.last().unwrap());
        assert_eq!(clock, at(9000 + aged * DAY));
    }
}

#[tokio::test]
async fn disposal_lists_only_the_old_end_and_deletes_in_bulk() {
    let history = history(EngineKind::Postgres, &[Step::Archive(2100, 1, 1)]).await;
    let (place, store) = (&history.place, &history.place.store);
    save(&history).await;
    let before = store.requests();
    assert_eq!(store.numbered_before(&format!("log/{}", history.reign()), 600).await.unwrap().len(), 599);
    assert_eq!(store.requests().list - before.list, 1);
    // The cutoff is in the log file that starts with piece 43, and that is in the index 41-44.
    let found = place.disposable(at(9050), true).await.unwrap();
    assert_eq!((found.log_objects, found.log_since), (40, Some(at(9041))));
    place.dispose(&found).await.unwrap();
    assert_eq!(store.requests().delete - before.delete, 10 + 1);
    place.dispose(&place.disposable(at(20_000), false).await.unwrap()).await.unwrap();
    assert_eq!(store.folders("").await.unwrap(), [name::EPOCHS]);
}

#[tokio::test]
async fn unindexed_pieces_in_a_directory_are_found_beyond_a_hole() {
    let directory = tempfile::tempdir().unwrap();
    let settings = StoreSettings { store: format!("file://{}", directory.path().display()), ..StoreSettings::default() };
    let store = Store::open(&settings).unwrap();
    for number in [4, 5, 200, 400] {
        store.put(&format!("log/{number:010}"), "x").await.unwrap();
    }
    assert_eq!(store.numbered_after("log", Some(4)).await.unwrap(), [(5, 1), (200, 1), (400, 1)]);
}
