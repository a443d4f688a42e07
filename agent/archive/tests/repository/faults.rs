//! A faulty repository: it fails before or after a write, is full, refuses, or holds another writer's objects.

#![allow(clippy::disallowed_methods)]

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use jiff::Timestamp;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions,
    PutPayload, PutResult, Result,
};
use regent_archive::{BackupHistory, BaseId, Error, HistoryRecord, Manifest, Repository};
use regent_core::EngineKind;
use regent_core::position::Position;
use tokio::sync::Notify;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// Nothing is stored.
    Fails,
    /// The object is stored, but the reply is lost.
    ReplyLost,
    Hangs,
    /// Every upload fails for lack of space.
    Full,
}

#[derive(Debug)]
struct FaultyStore {
    inner: InMemory,
    fault: Fault,
    /// Every nth upload has the fault.
    fault_interval: u32,
    requests: AtomicU32,
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("test://store")
    }
}

#[async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let faulty = self.requests.fetch_add(1, Ordering::Relaxed).is_multiple_of(self.fault_interval);
        let failed = |source: std::io::Error| Err(object_store::Error::Generic { store: "test", source: Box::new(source) });
        match self.fault {
            Fault::Full => failed(std::io::Error::from_raw_os_error(28)),
            Fault::Fails if faulty => failed(std::io::ErrorKind::ConnectionReset.into()),
            Fault::ReplyLost if faulty => {
                self.inner.put_opts(location, payload, options).await?;
                failed(std::io::ErrorKind::ConnectionReset.into())
            }
            Fault::Hangs if faulty => std::future::pending().await,
            _ => self.inner.put_opts(location, payload, options).await,
        }
    }

    async fn put_multipart_opts(&self, location: &Path, options: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(location, options).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}

fn faulty_history(fault: Fault, fault_interval: u32) -> BackupHistory {
    let store = FaultyStore { inner: InMemory::new(), fault, fault_interval, requests: AtomicU32::new(0) };
    BackupHistory::open(&Repository::from_object_store(Arc::new(store), None), "shop", "1")
}

fn manifest() -> Manifest {
    serde_json::from_value(serde_json::json!({
        "engine": "mariadb", "server_version": "11.8.6", "position": Position::empty(EngineKind::Mariadb), "at": Timestamp::UNIX_EPOCH,
    }))
    .expect("a manifest")
}

async fn back_up(history: &BackupHistory) -> std::result::Result<(), Error> {
    let (from, dest) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    std::fs::write(from.path().join("table"), "rows".repeat(1000)).expect("written");
    let base = history.store_base(manifest(), from.path(), &|_| ()).await?;
    history.fetch_base(&base, dest.path(), &|_| ()).await?;
    assert_eq!(std::fs::read_to_string(dest.path().join("table")).expect("read"), "rows".repeat(1000));
    assert_eq!(history.catalogue().await?.bases().len(), 1);
    Ok(())
}

#[tokio::test]
async fn failed_or_unconfirmed_upload_is_retried_without_duplicates() {
    for fault in [Fault::Fails, Fault::ReplyLost] {
        back_up(&faulty_history(fault, 2)).await.unwrap_or_else(|error| panic!("{fault:?}: {error}"));
    }
}

#[tokio::test]
async fn full_repository_is_reported_and_lists_no_partial_backup() {
    let history = faulty_history(Fault::Full, 1);
    let error = back_up(&history).await.expect_err("the repository is full");
    assert!(error.is_transient() && error.to_string().contains("full"), "{error}");
    assert!(history.catalogue().await.expect("read").bases().is_empty());
}

#[tokio::test]
async fn cancelled_upload_can_be_deleted() {
    let (history, from) = (faulty_history(Fault::Hangs, 2), tempfile::tempdir().expect("a directory"));
    // The file needs two parts: one upload hangs, and the other succeeds.
    std::fs::File::create(from.path().join("table")).and_then(|file| file.set_len(20 << 20)).expect("written");
    let (base, stored) = (BaseId::generate(), Notify::new());
    let progress = |_| stored.notify_one();
    tokio::select! {
        done = history.store_base_as(&base, manifest(), from.path(), &progress) => panic!("{done:?}"),
        () = stored.notified() => {}
    }
    assert_eq!(history.base_names().await.expect("read"), std::slice::from_ref(&base));
    history.delete_base(&base).await.expect("delete the backup");
    assert!(history.base_names().await.expect("read").is_empty());
}

#[tokio::test]
async fn backup_history_rejects_a_cluster_with_another_engine() {
    let history = faulty_history(Fault::Fails, 2);
    let record = |engine| HistoryRecord { cluster: "shop".to_owned(), id: "1".to_owned(), engine, at: Timestamp::UNIX_EPOCH };
    history.initialize(&record(EngineKind::Mysql)).await.expect("initialize the backup history");
    history.initialize(&record(EngineKind::Mysql)).await.expect("initialize it again");
    let error = history.initialize(&record(EngineKind::Postgres)).await.expect_err("another engine");
    assert!(error.to_string().contains("holds backups of mysql, not of postgres"), "{error}");
}
