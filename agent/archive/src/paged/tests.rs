use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use age::secrecy::ExposeSecret as _;
use jiff::Timestamp;
use object_store::memory::InMemory;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use regent_core::backup::Drill;
use regent_core::{EngineKind, Position};

use super::format::PAGE_SIZE;
use super::{Sink, UploadOptions};
use crate::history::blocking;
use crate::layout::name;
use crate::{BackupHistory, BaseId, Error, Key, Manifest, Repository};

type Files = BTreeMap<String, Vec<u8>>;

fn history(bucket: &Arc<InMemory>, keys: &str) -> BackupHistory {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, keys).unwrap();
    let key = (!keys.is_empty()).then(|| Arc::new(Key::read(file.path()).unwrap()));
    BackupHistory::open(&Repository::from_object_store(bucket.clone(), key), "shop", "1")
}

fn options() -> UploadOptions {
    UploadOptions { member: String::new(), full_every_days: Some(7), temporary_dir: std::env::temp_dir() }
}

fn manifest() -> Manifest {
    Manifest::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql), Timestamp::now())
}

async fn upload(history: &BackupHistory, fill: impl FnOnce(Sink) -> Result<(), Error> + Send + 'static) -> Result<BaseId, Error> {
    let (sink, upload) = history.begin_upload(&options()).await?;
    let id = upload.id().clone();
    let (filled, uploaded) = tokio::join!(blocking(move || fill(sink)), upload.transfer(0, &|_| ()));
    filled.and(uploaded)?.commit(manifest()).await.map(|()| id)
}

/// Writes the files alternately, and leaves chunks of zeros as gaps.
async fn back_up(history: &BackupHistory, files: &Files, chunk: usize) -> BaseId {
    let files = files.clone();
    let fill = move |mut sink: Sink| {
        let chunks = files
            .iter()
            .flat_map(|(name, bytes)| (0..).step_by(chunk).zip(bytes.chunks(chunk)).map(move |(at, bytes)| ((at, name), bytes)));
        for ((at, name), bytes) in chunks.filter(|(_, bytes)| bytes.iter().any(|byte| *byte != 0)).collect::<BTreeMap<_, _>>() {
            sink.write(Path::new(name), 0o400, at, bytes)?;
        }
        files.iter().try_for_each(|(name, bytes)| sink.write(Path::new(name), 0o400, bytes.len() as u64, &[]))?;
        sink.finish()
    };
    upload(history, fill).await.unwrap()
}

async fn restore(history: &BackupHistory, id: &BaseId) -> Result<Files, Error> {
    let dest = tempfile::tempdir().unwrap();
    history.fetch_base(id, dest.path(), &|_| ()).await?;
    let entries = dest.path().read_dir().unwrap().map(Result::unwrap);
    Ok(entries.map(|entry| (entry.file_name().into_string().unwrap(), std::fs::read(entry.path()).unwrap())).collect())
}

fn random_table_file(pages: usize) -> Files {
    let mut noise = vec![0; pages * PAGE_SIZE];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    Files::from([("table".to_owned(), noise)])
}

async fn next_is_incremental(history: &BackupHistory) -> bool {
    history.manifest(&back_up(history, &random_table_file(2), PAGE_SIZE).await).await.unwrap().parent.is_some()
}

/// Uses few distinct values, so that files shrink, disappear, and return with pages of an older backup.
fn any_files() -> impl Strategy<Value = Files> {
    let contents =
        vec(0..2_u8, 0..7).prop_map(|halves| halves.iter().map(|byte| [*byte; PAGE_SIZE / 2]).collect::<Vec<_>>().concat());
    proptest::collection::btree_map("[ab]", contents, 0..3)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(37), ..ProptestConfig::default() })]

    #[test]
    fn every_backup_of_an_incremental_chain_restores_the_files_as_of_that_backup(versions in vec((any_files(), 1000..3 * PAGE_SIZE), 6)) {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let history = history(&Arc::default(), "");
            for (depth, (files, chunk)) in (1..).zip(&versions) {
                let id = back_up(&history, files, *chunk).await;
                assert_eq!(history.chain(&id, &history.manifest(&id).await.unwrap()).await.unwrap().len(), depth);
                assert!(restore(&history, &id).await.unwrap() == *files, "backup {depth}");
            }
        });
    }
}

#[tokio::test]
async fn incremental_size_is_proportional_to_changed_pages() {
    let (history, mut files) = (history(&Arc::default(), ""), random_table_file(2100));
    let full = back_up(&history, &files, 1 << 20).await;
    files.get_mut("table").unwrap().iter_mut().step_by(100 * PAGE_SIZE).for_each(|byte| *byte ^= 1);
    let incremental = back_up(&history, &files, 1 << 20).await;
    assert!(history.manifest(&incremental).await.unwrap().stored * 90 < history.manifest(&full).await.unwrap().stored);
    assert!(restore(&history, &incremental).await.unwrap() == files);
}

#[tokio::test]
async fn file_replaced_or_removed_during_a_backup_leaves_no_stale_pages_in_the_restore() {
    let (history, path) = (history(&Arc::default(), ""), Path::new("table"));
    back_up(&history, &random_table_file(2), PAGE_SIZE).await;
    let id = upload(&history, |mut sink| {
        sink.file(path, 0o600, &[1; PAGE_SIZE][..])?;
        sink.file(path, 0o600, &random_table_file(2)["table"][..])?;
        sink.file(Path::new("dropped"), 0o600, &[1][..])?;
        sink.remove(Path::new("dropped"))?;
        sink.finish()
    });
    assert!(restore(&history, &id.await.unwrap()).await.unwrap() == random_table_file(2));
}

#[tokio::test]
async fn invalid_or_unfinished_source_creates_no_backup() {
    let history = history(&Arc::default(), "");
    let write = |sink: &mut Sink, name: &str| sink.write(Path::new(name), 0o600, 0, &[1]);
    let errors = [
        ("ended early", upload(&history, move |mut sink| write(&mut sink, "a")).await),
        ("unsafe path ../a", upload(&history, move |mut sink| write(&mut sink, "../a")).await),
        ("out of order", upload(&history, move |mut sink| (0..2).try_for_each(|_| write(&mut sink, "a"))).await),
    ];
    for (expected, result) in errors {
        assert!(result.unwrap_err().to_string().contains(expected), "{expected}");
    }
    assert!(history.bases().await.unwrap().is_empty());
}

#[tokio::test]
async fn changed_or_public_only_key_forces_a_full_backup() {
    let (bucket, keys) = (Arc::default(), [(); 2].map(|()| age::pq::Identity::generate()));
    let [old, new] = keys.each_ref().map(|key| key.to_string().expose_secret().to_owned());
    let (both, public) = (format!("{old}\n{new}"), keys[1].to_public().to_string());
    for (keys, expected) in
        [("", false), (&old, false), (&old, true), (&both, false), (&public, false), (&public, false), (&new, true)]
    {
        assert_eq!(next_is_incremental(&history(&bucket, keys)).await, expected);
    }
    let newest = back_up(&history(&bucket, &new), &random_table_file(3), PAGE_SIZE).await;
    assert!(restore(&history(&bucket, &new), &newest).await.unwrap() == random_table_file(3));
    assert!(restore(&history(&bucket, &old), &newest).await.unwrap_err().to_string().contains("another key"));
}

#[tokio::test]
async fn missing_or_damaged_ancestor_forces_a_full_backup() {
    for is_missing in [true, false] {
        let history = history(&Arc::default(), "");
        let (full, child) = (
            back_up(&history, &random_table_file(1), PAGE_SIZE).await,
            back_up(&history, &random_table_file(2), PAGE_SIZE).await,
        );
        history.repo.delete(&name::part(&full, 0)).await.unwrap();
        if !is_missing {
            history.repo.put(&name::part(&full, 0), "rot").await.unwrap();
            let error = restore(&history, &child).await.unwrap_err().to_string();
            history.repo.put_json(&name::drill(1), &Drill { error, ..Drill::default() }).await.unwrap();
        }
        assert!(!next_is_incremental(&history).await);
        assert!(next_is_incremental(&history).await);
    }
}

#[tokio::test]
async fn deleting_a_parent_manifest_hides_its_incrementals_and_fails_their_uploads() {
    let (history, empty) = (history(&Arc::default(), ""), tempfile::tempdir().unwrap());
    let full = back_up(&history, &random_table_file(1), PAGE_SIZE).await;
    assert!(next_is_incremental(&history).await);
    let (sink, upload) = history.begin_upload(&options()).await.unwrap();
    let uploaded = upload.transfer_tree(sink, empty.path(), 0, &|_| ()).await.unwrap();
    history.repo.delete(&name::manifest(&full)).await.unwrap();
    assert!(uploaded.commit(manifest()).await.is_err());
    assert!(history.bases().await.unwrap().is_empty());
}
