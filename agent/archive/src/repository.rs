//! The backup repository client, with deadlines, bounded retries and error diagnosis.
//!
//! ```text
//!   put ─► no answer ─► put again ─► "exists" ─► the same bytes? ─┬─ yes: it was stored the first time
//!                                                                 └─ no: another writer uses this path; nothing is overwritten
//! ```

mod counters;
mod diagnosis;
mod directory;
mod http;
mod numbered_listing;
#[allow(clippy::disallowed_methods, reason = "the administrator controls the options file and the key")]
mod options;
#[cfg(test)]
mod s3_tests;
mod stall_timeout;

use std::collections::BTreeSet;
use std::path::{Path as FilePath, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use jiff::Timestamp;
use object_store::path::{Path, PathPart};
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt as _, PutMode, PutOptions, PutPayload, PutResult};
use regent_core::backup::Requests;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use crate::checksum;
use crate::error::Error;
use crate::layout::BaseId;
use crate::limits::Limits;
use crate::object_codec::Key;
use counters::{Counters, RequestKind};

pub use http::system_trust;
pub(crate) use options::read_secret;

/// Timeout for one request to a `file://` repository. Objects have 16 MiB at most.
const DIR_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for one HTTP request, with all its pages. It only ends an endlessly slow transfer; `stall_timeout` detects stalls.
const HTTP_TIMEOUT: Duration = Duration::from_secs(3600);
const RETRY_DELAYS: [Duration; 3] = [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(3)];
/// For long-running transfers: the delay between further retries, and how long they continue.
const OUTAGE_RETRY_DELAY: Duration = Duration::from_secs(10);
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(900);
/// The most keys in one `DeleteObjects` request of S3.
const DELETE_BATCH: usize = 1000;

/// Where backups go. Part of the settings file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct StoreSettings {
    /// `s3://bucket/path`, `gs://…`, `az://…`, `file:///path`.
    pub store: String,
    /// Options of the store, `name = value` on each line, as the `object_store` library names them; or a folder with a file for each.
    #[serde(default)]
    pub options_file: Option<PathBuf>,
    /// The `age` key. Without it, Regent does not encrypt backups.
    #[serde(default)]
    pub key_file: Option<PathBuf>,
}

/// An open backup repository, rooted at the path of its URL. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Repository {
    inner: Arc<dyn ObjectStore>,
    /// A second client for the same S3 bucket. It sends a checksum with each upload, which some stores reject, so it uploads only
    /// after the store has refused an upload without one. It deletes with `DELETE`, because some stores have no bulk delete.
    second_client: Option<Arc<dyn ObjectStore>>,
    needs_checksums: Arc<AtomicBool>,
    request_timeout: Duration,
    root: Path,
    url: String,
    key: Option<Arc<Key>>,
    /// How long to wait for an unreachable repository beyond the usual retries.
    outage_timeout: Duration,
    /// Shared by all clones.
    counters: Arc<Counters>,
    limits: Limits,
}

impl Repository {
    /// Validates the settings. It sends no request: [`Repository::check`] does that.
    ///
    /// # Errors
    ///
    /// The URL, the options or the key are invalid.
    pub fn open(settings: &StoreSettings) -> Result<Self, Error> {
        let options = settings.options_file.as_deref().map(options::read).transpose()?.unwrap_or_default();
        let key = settings.key_file.as_deref().map(Key::read).transpose()?.map(Arc::new);
        options::ignored(&options).for_each(|name| tracing::warn!(name, "This option of the backup repository has no effect"));
        let second = options::for_second_client(&settings.store, &options);
        let second_client = second.map(|options| options::build(&settings.store, options)).transpose()?.map(|(store, _)| store);
        let (inner, root) = options::build(&settings.store, options)?;
        let url = settings.store.trim_end_matches('/').to_owned();
        let request_timeout = if local_path(&url).is_some() { DIR_TIMEOUT } else { HTTP_TIMEOUT };
        Ok(Self { second_client, request_timeout, root, url, ..Self::from_object_store(inner, key) })
    }

    /// Wraps any object store, for tests.
    #[must_use]
    pub fn from_object_store(inner: Arc<dyn ObjectStore>, key: Option<Arc<Key>>) -> Self {
        Self {
            url: inner.to_string(),
            inner,
            second_client: None,
            needs_checksums: Arc::default(),
            request_timeout: DIR_TIMEOUT,
            root: Path::default(),
            key,
            outage_timeout: Duration::ZERO,
            counters: Arc::default(),
            limits: Limits::default(),
        }
    }

    /// The same repository, with these limits for transfers of base backups.
    #[must_use]
    pub fn with_limits(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The public keys that new objects are encrypted to.
    #[must_use]
    pub fn recipients(&self) -> BTreeSet<String> {
        self.key().map(|key| key.public_keys.clone()).unwrap_or_default()
    }

    /// The request counts so far.
    #[must_use]
    pub fn requests(&self) -> Requests {
        self.counters.snapshot()
    }

    /// The same repository for long-running transfers, which must survive an outage of some minutes.
    #[must_use]
    pub(crate) fn with_long_retry(&self) -> Self {
        Self { outage_timeout: OUTAGE_TIMEOUT, ..self.clone() }
    }

    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Whether this is a `file://` repository: requests are not billed, and timestamps may come from this host's clock.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        local_path(&self.url).is_some()
    }

    /// Whether this is a directory in which any local user can reach the backups of `cluster`. Blocking I/O.
    #[must_use]
    pub fn is_world_readable(&self, cluster: &str) -> bool {
        local_path(&self.url).is_some_and(|root| directory::is_world_readable(&root.join(self.path(cluster).as_ref())))
    }

    /// Checks connectivity and permissions by listing the first object.
    pub async fn check(&self) -> Result<(), Error> {
        if local_path(&self.url).is_some() {
            // List only the top level, because subdirectories may be private to other clusters.
            return self.list_dirs("").await.map(drop);
        }
        let first = || async { self.inner.list(Some(&self.root)).next().await.transpose() };
        self.retry(RequestKind::List, "list its contents", first).await.map(|_| ())
    }

    /// The repository's own time, read from a temporary object in the directory of `cluster`.
    pub async fn clock(&self, cluster: &str) -> Result<Timestamp, Error> {
        let name = format!("{cluster}/clock-{}", BaseId::generate());
        let path = self.path(&name);
        self.put(&name, "\n").await?;
        let probe = self.retry(RequestKind::Get, &name, || self.inner.head(&path)).await;
        if let Err(error) = self.delete(&name).await {
            tracing::warn!(%error, "The backup repository deletes nothing, so expired backups will stay");
        }
        Timestamp::from_millisecond(probe?.last_modified.timestamp_millis()).map_err(|error| Error::damaged(&name, error))
    }

    /// False if only the public key is configured, which encrypts backups but cannot read them.
    #[must_use]
    pub fn can_restore(&self) -> bool {
        self.key().is_none_or(Key::can_decrypt)
    }

    pub(crate) fn key(&self) -> Option<&Key> {
        self.key.as_deref()
    }

    /// The same repository, rooted at a subdirectory.
    #[must_use]
    pub(crate) fn subdir(&self, name: &str) -> Self {
        Self { root: self.path(name), ..self.clone() }
    }

    /// Creates an object. It also succeeds if the object already exists with exactly these bytes.
    pub(crate) async fn put(&self, name: &str, bytes: impl Into<Bytes>) -> Result<(), Error> {
        let (path, bytes) = (self.path(name), bytes.into());
        let put = |mode: PutMode| self.upload(&path, &bytes, mode);
        let create = || async {
            match put(PutMode::Create).await {
                Ok(_) => Ok(true),
                Err(error) if diagnosis::is_passing_conflict(&error) => Err(error),
                Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => Ok(false),
                // Fall back to a plain put. No other writer uses a name then, so the conditional put is only a safeguard.
                Err(error) if diagnosis::lacks_conditional_put(&error) => put(PutMode::Overwrite).await.map(|_| true),
                Err(error) => Err(error),
            }
        };
        if self.retry(RequestKind::Put, name, create).await? || self.get(name).await? == bytes {
            return Ok(());
        }
        Err(Error::Taken { store: self.url.clone(), name: name.to_owned() })
    }

    /// Whether only one of two writers can create an object. It is tried on a temporary one.
    pub(crate) async fn creates_atomically(&self) -> Result<bool, Error> {
        let name = format!("probe-{}", BaseId::generate());
        self.put(&name, "first\n").await?;
        let second = self.put(&name, "second\n").await;
        if let Err(error) = self.delete(&name).await {
            tracing::debug!(%error, name, "Cannot delete a temporary object");
        }
        match second {
            Err(Error::Taken { .. }) => Ok(true),
            stored => stored.map(|()| false),
        }
    }

    async fn upload(&self, path: &Path, bytes: &Bytes, mode: PutMode) -> object_store::Result<PutResult> {
        let (payload, options) = (PutPayload::from_bytes(bytes.clone()), PutOptions { mode, ..PutOptions::default() });
        let Some(checksummed) = &self.second_client else { return self.inner.put_opts(path, payload, options).await };
        if !self.needs_checksums.load(Ordering::Relaxed) {
            match self.inner.put_opts(path, payload.clone(), options.clone()).await {
                Err(error) if diagnosis::needs_checksum(&error) => self.needs_checksums.store(true, Ordering::Relaxed),
                // Retry with a checksum: a store that refuses a large upload by its headers may reset the connection before its
                // reply is read.
                Err(error) if diagnosis::was_reset(&error) => {
                    let stored = checksummed.put_opts(path, payload, options).await.map_err(|_| error)?;
                    self.needs_checksums.store(true, Ordering::Relaxed);
                    return Ok(stored);
                }
                result => return result,
            }
        }
        checksummed.put_opts(path, payload, options).await
    }

    pub(crate) async fn put_json<T: Serialize + Sync>(&self, name: &str, value: &T) -> Result<(), Error> {
        let text = serde_json::to_vec_pretty(value).map_err(|error| Error::damaged(name, error))?;
        self.put(name, text).await
    }

    /// Like [`Repository::put_json`], with a checksum.
    pub(crate) async fn put_checksummed_json<T: Serialize + Sync>(&self, name: &str, value: &T) -> Result<(), Error> {
        let text = serde_json::to_vec_pretty(value).map_err(|error| Error::damaged(name, error))?;
        self.put(name, checksum::append_to_json(&text)).await
    }

    /// Whether the object exists, even if it cannot be read.
    pub(crate) async fn exists(&self, name: &str) -> Result<bool, Error> {
        match self.get_prefix(name, 1).await {
            Ok(_) | Err(Error::Damaged { .. }) => Ok(true),
            Err(Error::Missing { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Bytes, Error> {
        self.get_range(name, None).await
    }

    /// The first `len` bytes, or the whole object if it is shorter.
    pub(crate) async fn get_prefix(&self, name: &str, len: u64) -> Result<Bytes, Error> {
        self.get_range(name, Some(GetRange::Bounded(0..len))).await
    }

    async fn get_range(&self, name: &str, range: Option<GetRange>) -> Result<Bytes, Error> {
        let path = self.path(name);
        let get = || async {
            let options = GetOptions { range: range.clone(), ..GetOptions::default() };
            self.inner.get_opts(&path, options).await?.bytes().await
        };
        self.retry(RequestKind::Get, name, get).await
    }

    pub(crate) async fn get_json<T: DeserializeOwned>(&self, name: &str) -> Result<T, Error> {
        let bytes = self.get(name).await?;
        checksum::parse(&bytes).map_err(|error| Error::damaged(name, error))
    }

    /// The objects under `prefix` that sort after `after`: their sorted names relative to `prefix`, with sizes.
    pub(crate) async fn list(&self, prefix: &str, after: Option<&str>) -> Result<Vec<(String, u64)>, Error> {
        let (root, offset) = (self.path(prefix), after.map(|after| self.path(&format!("{prefix}/{after}"))));
        let list = || async {
            let found = match &offset {
                Some(offset) => self.inner.list_with_offset(Some(&root), offset),
                None => self.inner.list(Some(&root)),
            };
            found.map_ok(|object| (object.location, object.size)).try_collect::<Vec<_>>().await
        };
        let found = self.retry(RequestKind::List, prefix, list).await?;
        self.counters.add_pages(found.len());
        let relative = |path: &Path| {
            let parts: Vec<String> = path.prefix_match(&root)?.map(|part| part.as_ref().to_owned()).collect();
            Some(parts.join("/"))
        };
        let mut names: Vec<(String, u64)> = found.iter().filter_map(|(path, size)| Some((relative(path)?, *size))).collect();
        // Filter again, because some servers ignore the offset.
        names.retain(|(name, _)| Some(name.as_str()) > after);
        names.sort_unstable();
        Ok(names)
    }

    /// The directories directly under `prefix`, sorted.
    pub(crate) async fn list_dirs(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let root = self.path(prefix);
        let found = self.retry(RequestKind::List, prefix, || self.inner.list_with_delimiter(Some(&root))).await?;
        let mut names: Vec<String> = found.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Deletes an object. A missing object is not an error.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        let path = self.path(name);
        let delete = || async {
            match self.second_client.as_ref().unwrap_or(&self.inner).delete(&path).await {
                Err(object_store::Error::NotFound { .. }) | Ok(()) => Ok(()),
                Err(error) => Err(error),
            }
        };
        self.retry(RequestKind::Delete, name, delete).await
    }

    /// Deletes objects in bulk requests. Missing objects are no error.
    pub(crate) async fn delete_all(&self, names: Vec<String>) -> Result<(), Error> {
        for batch in names.chunks(DELETE_BATCH) {
            let paths: Vec<_> = batch.iter().map(|name| Ok(self.path(name))).collect();
            let results = self.inner.delete_stream(stream::iter(paths).boxed());
            let results = results.filter(|result| future::ready(!matches!(result, Err(object_store::Error::NotFound { .. }))));
            self.counters.increment(RequestKind::Delete);
            if !matches!(timeout(self.request_timeout, results.try_collect::<Vec<_>>()).await, Ok(Ok(_))) {
                // Retry one by one. The store may have no bulk delete, and its error may not name the object that it has refused.
                for name in batch {
                    self.delete(name).await?;
                }
            }
        }
        Ok(())
    }

    /// The full path of the object `name`. Each component is escaped, because user-chosen names, such as the cluster's, may
    /// contain any character.
    fn path(&self, name: &str) -> Path {
        let parts = name.split('/').filter(|part| !part.is_empty()).map(PathPart::from);
        self.root.parts().chain(parts).collect()
    }

    async fn retry<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        kind: RequestKind,
        what: &str,
        request: impl Fn() -> F,
    ) -> Result<T, Error> {
        let (mut delays, mut failing_since) = (RETRY_DELAYS.iter(), None);
        loop {
            self.counters.increment(kind);
            let failed = match timeout(self.request_timeout, request()).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(error)) if matches!(kind, RequestKind::Get) => diagnosis::explain_read(&self.url, what, &error),
                Ok(Err(error)) => diagnosis::explain(&self.url, what, &error),
                Err(_) => {
                    Error::Away { store: self.url.clone(), why: format!("no answer within {} s", self.request_timeout.as_secs()) }
                }
            };
            let should_wait = failing_since.get_or_insert_with(Instant::now).elapsed() < self.outage_timeout
                && matches!(failed, Error::Away { .. });
            match delays.next().filter(|_| failed.is_transient()) {
                Some(delay) => sleep(*delay).await,
                None if should_wait => {
                    tracing::warn!(%failed, "Waiting for the backup repository");
                    sleep(OUTAGE_RETRY_DELAY).await;
                }
                None => return Err(failed),
            }
            tracing::debug!(%failed, what, "Retrying a repository request");
        }
    }
}

/// The local path of a `file://` URL.
pub(super) fn local_path(url: &str) -> Option<&FilePath> {
    url.strip_prefix("file://").map(FilePath::new)
}
