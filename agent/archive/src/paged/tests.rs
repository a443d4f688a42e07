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

use super::format::PAGE;
use super::{Sink, UploadOptions};
use crate::layout::name;
use crate::place::blocking;
use crate::{BaseId, Error, Key, Manifest, Place, Store};

type Files = BTreeMap<String, Vec<u8>>;

fn place(bucket: &Arc<InMemory>, keys: &str) -> Place {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, keys).unwrap();
    let key = (!keys.is_empty()).then(|| Arc::new(Key::read(file.path()).unwrap()));
    Place::open(&Store::of(bucket.clone(), key), "shop", "1")
}

fn options() -> UploadOptions {
    UploadOptions { member: String::new(), full_every_days: Some(7), temporary_dir: std::env::temp_dir() }
}

fn manifest() -> Manifest {
    Manifest::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql), Timestamp::now())
}

async fn upload(place: &Place, fill: impl FnOnce(Sink) -> Result<(), Error> + Send + 'static) -> Result<BaseId, Error> {
    let (sink, upload) = place.begin_upload(&options()).await?;
    let id = upload.id().clone();
    let (filled, uploaded) = tokio::join!(blocking(move || fill(sink)), upload.transfer(0, &|_| ()));
    filled.and(uploaded)?.commit(manifest()).await.map(|()| id)
}

/// Writes the files alternately, and leaves chunks of zeros as gaps.
async fn back_up(place: &Place, files: &Files, chunk: usize) -> BaseId {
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
    upload(place, fill).await.unwrap()
}

async fn restore(place: &Place, id: &BaseId) -> Result<Files, Error> {
    let into = tempfile::tempdir().unwrap();
    place.fetch_base(id, into.path(), &|_| ()).await?;
    let entries = into.path().read_dir().unwrap().map(Result::unwrap);
    Ok(entries.map(|entry| (entry.file_name().into_string().unwrap(), std::fs::read(entry.path()).unwrap())).collect())
}

fn table(pages: usize) -> Files {
    let mut noise = vec![0; pages * PAGE];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    Files::from([("table".to_owned(), noise)])
}

async fn next_is_incremental(place: &Place) -> bool {
    place.manifest(&back_up(place, &table(2), PAGE).await).await.unwrap().parent.is_some()
}

/// So few values that files shrink, vanish, and come back with pages of an older backup.
fn any_files() -> impl Strategy<Value = Files> {
    let contents = vec(0..2_u8, 0..7).prop_map(|halves| halves.iter().map(|byte| [*byte; PAGE / 2]).collect::<Vec<_>>().concat());
    proptest::collection::btree_map("[ab]", contents, 0..3)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, rng_seed: RngSeed::Fixed(37), ..ProptestConfig::default() })]

    #[test]
    fn every_backup_of_a_chain_restores_its_own_files(versions in vec((any_files(), 1000..3 * PAGE), 6)) {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let place = place(&Arc::default(), "");
            for (depth, (files, chunk)) in (1..).zip(&versions) {
                let id = back_up(&place, files, *chunk).await;
                assert_eq!(place.chain(&id, &place.manifest(&id).await.unwrap()).await.unwrap().len(), depth);
                assert!(restore(&place, &id).await.unwrap() == *files, "backup {depth}");
            }
        });
    }
}

#[tokio::test]
async fn one_changed_page_in_a_hundred_stores_about_a_hundredth() {
    let (place, mut files) = (place(&Arc::default(), ""), table(2100));
    let full = back_up(&place, &files, 1 << 20).await;
    files.get_mut("table").unwrap().iter_mut().step_by(100 * PAGE).for_each(|byte| *byte ^= 1);
    let incremental = back_up(&place, &files, 1 << 20).await;
    assert!(place.manifest(&incremental).await.unwrap().stored * 90 < place.manifest(&full).await.unwrap().stored);
    assert!(restore(&place, &incremental).await.unwrap() == files);
}

#[tokio::test]
async fn a_replaced_or_removed_file_leaves_no_pages() {
    let (place, path) = (place(&Arc::default(), ""), Path::new("table"));
    back_up(&place, &table(2), PAGE).await;
    let id = upload(&place, |mut sink| {
        sink.file(path, 0o600, &[1; PAGE][..])?;
        sink.file(path, 0o600, &table(2)["table"][..])?;
        sink.file(Path::new("dropped"), 0o600, &[1][..])?;
        sink.remove(Path::new("dropped"))?;
        sink.finish()
    });
    assert!(restore(&place, &id.await.unwrap()).await.unwrap() == table(2));
}

#[tokio::test]
async fn a_bad_or_unfinished_source_makes_no_backup() {
    let place = place(&Arc::default(), "");
    let write = |sink: &mut Sink, name: &str| sink.write(Path::new(name), 0o600, 0, &[1]);
    let errors = [
        ("ended early", upload(&place, move |mut sink| write(&mut sink, "a")).await),
        ("names ../a", upload(&place, move |mut sink| write(&mut sink, "../a")).await),
        ("out of order", upload(&place, move |mut sink| (0..2).try_for_each(|_| write(&mut sink, "a"))).await),
    ];
    for (expected, result) in errors {
        assert!(result.unwrap_err().to_string().contains(expected), "{expected}");
    }
    assert!(place.bases().await.unwrap().is_empty());
}

#[tokio::test]
async fn a_new_or_public_key_starts_a_new_chain() {
    let (bucket, keys) = (Arc::default(), [(); 2].map(|()| age::pq::Identity::generate()));
    let [old, new] = keys.each_ref().map(|key| key.to_string().expose_secret().to_owned());
    let (both, public) = (format!("{old}\n{new}"), keys[1].to_public().to_string());
    for (keys, expected) in
        [("", false), (&old, false), (&old, true), (&both, false), (&public, false), (&public, false), (&new, true)]
    {
        assert_eq!(next_is_incremental(&place(&bucket, keys)).await, expected);
    }
    let newest = back_up(&place(&bucket, &new), &table(3), PAGE).await;
    assert!(restore(&place(&bucket, &new), &newest).await.unwrap() == table(3));
    assert!(restore(&place(&bucket, &old), &newest).await.unwrap_err().to_string().contains("another key"));
}

#[tokio::test]
async fn a_missing_or_damaged_part_of_an_ancestor_starts_a_new_chain() {
    for is_missing in [true, false] {
        let place = place(&Arc::default(), "");
        let (full, child) = (back_up(&place, &table(1), PAGE).await, back_up(&place, &table(2), PAGE).await);
        place.store.delete(&name::part(&full, 0)).await.unwrap();
        if !is_missing {
            place.store.put(&name::part(&full, 0), "rot").await.unwrap();
            let error = restore(&place, &child).await.unwrap_err().to_string();
            place.store.put_json(&name::drill(1), &Drill { error, ..Drill::default() }).await.unwrap();
        }
        assert!(!next_is_incremental(&place).await);
        assert!(next_is_incremental(&place).await);
    }
}

#[tokio::test]
async fn an_interrupted_expiry_lists_no_orphan_and_fails_an_upload_on_top_of_one() {
    let (place, empty) = (place(&Arc::default(), ""), tempfile::tempdir().unwrap());
    let full = back_up(&place, &table(1), PAGE).await;
    assert!(next_is_incremental(&place).await);
    let (sink, upload) = place.begin_upload(&options()).await.unwrap();
    let uploaded = upload.transfer_tree(sink, empty.path(), 0, &|_| ()).await.unwrap();
    place.store.delete(&name::manifest(&full)).await.unwrap();
    assert!(uploaded.commit(manifest()).await.is_err());
    assert!(place.bases().await.unwrap().is_empty());
}
