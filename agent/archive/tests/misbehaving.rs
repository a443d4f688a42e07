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
use regent_archive::{BaseId, Error, Founding, Manifest, Place, Store};
use regent_core::EngineKind;
use regent_core::position::Position;
use tokio::sync::Notify;

/// What goes wrong.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// Nothing is stored.
    Fails,
    /// It is stored, and the answer is lost.
    AnswerLost,
    /// No answer comes.
    Hangs,
    /// There is no room, ever.
    Full,
}

#[derive(Debug)]
struct Misbehaving {
    inner: InMemory,
    fault: Fault,
    /// Each so manieth request has the fault.
    each: u32,
    requests: AtomicU32,
}

impl fmt::Display for Misbehaving {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("test://store")
    }
}

#[async_trait]
impl ObjectStore for Misbehaving {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let faulty = self.requests.fetch_add(1, Ordering::Relaxed).is_multiple_of(self.each);
        let failed = |source: std::io::Error| Err(object_store::Error::Generic { store: "test", source: Box::new(source) });
        match self.fault {
            Fault::Full => failed(std::io::Error::from_raw_os_error(28)),
            Fault::Fails if faulty => failed(std::io::ErrorKind::ConnectionReset.into()),
            Fault::AnswerLost if faulty => {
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

fn place(fault: Fault, each: u32) -> Place {
    let store = Misbehaving { inner: InMemory::new(), fault, each, requests: AtomicU32::new(0) };
    Place::open(&Store::of(Arc::new(store), None), "shop", "1")
}

fn manifest() -> Manifest {
    serde_json::from_value(serde_json::json!({
        "engine": "mariadb", "server_version": "11.8.6", "position": Position::empty(EngineKind::Mariadb), "at": Timestamp::UNIX_EPOCH,
    }))
    .expect("a manifest")
}

async fn back_up(place: &Place) -> std::result::Result<(), Error> {
    let (from, into) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    std::fs::write(from.path().join("table"), "rows".repeat(1000)).expect("written");
    let base = place.store_base(manifest(), from.path(), &|_| ()).await?;
    place.fetch_base(&base, into.path(), &|_| ()).await?;
    assert_eq!(std::fs::read_to_string(into.path().join("table")).expect("read"), "rows".repeat(1000));
    assert_eq!(place.catalogue().await?.bases().len(), 1);
    Ok(())
}

#[tokio::test]
async fn a_store_that_fails_or_answers_late_is_asked_again_and_nothing_is_there_twice() {
    for fault in [Fault::Fails, Fault::AnswerLost] {
        back_up(&place(fault, 2)).await.unwrap_or_else(|error| panic!("{fault:?}: {error}"));
    }
}

#[tokio::test]
async fn a_full_store_is_said_to_be_full_and_has_no_half_backup() {
    let place = place(Fault::Full, 1);
    let error = back_up(&place).await.expect_err("no room");
    assert!(error.may_pass() && error.to_string().contains("full"), "{error}");
    assert!(place.catalogue().await.expect("read").bases().is_empty());
}

#[tokio::test]
async fn an_upload_that_was_given_up_halfway_can_be_removed() {
    let (place, from) = (place(Fault::Hangs, 2), tempfile::tempdir().expect("a directory"));
    // Two parts, of which one is stored.
    std::fs::File::create(from.path().join("table")).and_then(|file| file.set_len(20 << 20)).expect("written");
    let (base, stored) = (BaseId::unused(), Notify::new());
    let tell = |_| stored.notify_one();
    tokio::select! {
        done = place.store_base_as(&base, manifest(), from.path(), &tell) => panic!("{done:?}"),
        () = stored.notified() => {}
    }
    assert_eq!(place.base_names().await.expect("read"), std::slice::from_ref(&base));
    place.delete_base(&base).await.expect("removed");
    assert!(place.base_names().await.expect("read").is_empty());
}

#[tokio::test]
async fn two_clusters_of_one_name_do_not_share_a_history() {
    let place = place(Fault::Fails, 2);
    let founding = |engine| Founding { cluster: "shop".to_owned(), id: "1".to_owned(), engine, at: Timestamp::UNIX_EPOCH };
    place.found(&founding(EngineKind::Mysql)).await.expect("founded");
    place.found(&founding(EngineKind::Mysql)).await.expect("known");
    let error = place.found(&founding(EngineKind::Postgres)).await.expect_err("another engine");
    assert!(error.to_string().contains("holds backups of mysql, not of postgres"), "{error}");
}
