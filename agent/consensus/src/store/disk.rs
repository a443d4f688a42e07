//! The Raft log file and its single writer thread.
//!
//! A stalled disk must not stall heartbeats, so nothing here runs on the async runtime. The first failed write is final, because
//! the page cache is in an unknown state after a failed fsync. Every later write fails too, and the agent must fence its server
//! and exit.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use redb::{Database, Durability, ReadableDatabase, ReadableTable, TableDefinition};
use regent_sys::fs;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};

const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

/// The maximum number of queued writes. Further callers wait.
const QUEUE_MAX: usize = 256;

/// redb's page cache, which defaults to 1 GiB. The file is read only at startup, and a write needs only a few pages.
const CACHE_BYTES: usize = 128 << 10;

/// How long a change from [`Disk::write_lazily`] may wait to share an fsync with another write.
const LAZY_DELAY: Duration = Duration::from_millis(20);

/// The file cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The lock on the file is taken.
    #[error("open {}: another process uses this Raft directory: stop that agent first, or give each member its own", .0.display())]
    InUse(PathBuf),
    /// The file is damaged, or cannot be read or written.
    #[error("open {}: {reason}", .path.display())]
    Unusable { path: PathBuf, reason: String },
}

/// The writes of one redb transaction.
#[derive(Default)]
pub(crate) struct Change {
    /// Log entries to write.
    pub(crate) entries: Vec<(u64, Vec<u8>)>,
    /// Log entries to remove, before any is written.
    pub(crate) remove: Option<(Bound<u64>, Bound<u64>)>,
    /// Metadata records to write, by name. `None` removes a record.
    pub(crate) meta: BTreeMap<&'static str, Option<Vec<u8>>>,
}

/// All that the file held when it was opened.
#[derive(Default)]
pub(crate) struct Contents {
    /// Log entries by index.
    pub(crate) log: BTreeMap<u64, Vec<u8>>,
    /// Metadata records by name.
    pub(crate) meta: BTreeMap<String, Vec<u8>>,
}

/// Called on the writer thread with the duration of each write.
pub(crate) type Listener = Box<dyn Fn(Duration) + Send + Sync>;

/// Write latency statistics.
#[derive(Default)]
pub(crate) struct WriteLatency {
    listener: OnceLock<Listener>,
    writing_since: Mutex<Option<Instant>>,
    last_us: AtomicU64,
    max_us: AtomicU64,
    sum_us: AtomicU64,
    count: AtomicU64,
}

/// Handle of the writer thread.
pub(crate) struct Disk {
    jobs: Sender<Job>,
    queue_slots: Arc<Semaphore>,
    latency: Arc<WriteLatency>,
    failure: watch::Receiver<Option<String>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

enum Job {
    Write { change: Change, done: Callback, _slot: OwnedSemaphorePermit },
    Lazy { change: Change, _slot: OwnedSemaphorePermit },
    Close,
}

struct Writer {
    database: Database,
    latency: Arc<WriteLatency>,
    failure: watch::Sender<Option<String>>,
    deferred_change: Option<Change>,
}

impl Disk {
    /// Opens or creates the file and starts its thread. Blocking I/O.
    pub(crate) fn open(path: &Path) -> Result<(Self, Contents), DiskError> {
        let unusable = |reason: String| DiskError::Unusable { path: path.to_owned(), reason };
        create_if_missing(path).map_err(|error| unusable(error.to_string()))?;
        let database = match open_database(path) {
            Ok(database) => database,
            Err(redb::DatabaseError::DatabaseAlreadyOpen) => return Err(DiskError::InUse(path.to_owned())),
            Err(error) => return Err(unusable(error.to_string())),
        };
        Self::start(database).map_err(|error| unusable(error.to_string()))
    }

    /// Reads what an opened file holds and starts its thread. Blocking I/O.
    pub(crate) fn start(database: Database) -> Result<(Self, Contents), redb::Error> {
        let contents = read_all(&database)?;
        let (jobs, receiver) = mpsc::channel();
        let (failure_sender, failure) = watch::channel(None);
        let latency = Arc::new(WriteLatency::default());
        let writer = Writer { database, latency: Arc::clone(&latency), failure: failure_sender, deferred_change: None };
        let thread = std::thread::Builder::new().name("raft-disk".to_owned()).spawn(move || writer.run(&receiver))?;
        let queue_slots = Arc::new(Semaphore::new(QUEUE_MAX));
        Ok((Self { jobs, queue_slots, latency, failure, thread: Mutex::new(Some(thread)) }, contents))
    }

    /// Queues a change. The writer thread calls `done` once it is on disk. Waits only if the queue is full.
    pub(crate) async fn submit(&self, change: Change, done: Callback) -> io::Result<()> {
        let slot = self.slot().await?;
        self.jobs.send(Job::Write { change, done, _slot: slot }).map_err(|_| closed_error())
    }

    /// Queues a change, and returns a future that completes once it is on disk. Awaiting that is optional: changes are written in
    /// order, and all fail after the first failure.
    pub(crate) async fn enqueue(&self, change: Change) -> io::Result<impl Future<Output = io::Result<()>> + Send + use<>> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| {
            let _ = sender.send(result);
        });
        self.submit(change, done).await?;
        Ok(async { receiver.await.map_err(|_| closed_error())? })
    }

    /// Writes a change and waits until it is on disk.
    pub(crate) async fn write(&self, change: Change) -> io::Result<()> {
        self.enqueue(change).await?.await
    }

    /// Writes a change soon. It shares the transaction of the next write, if one follows within some milliseconds.
    pub(crate) async fn write_lazily(&self, change: Change) -> io::Result<()> {
        if let Some(reason) = self.failure.borrow().clone() {
            return Err(io::Error::other(reason));
        }
        let slot = self.slot().await?;
        self.jobs.send(Job::Lazy { change, _slot: slot }).map_err(|_| closed_error())
    }

    /// Writes the queued changes, closes the file and releases its lock. Blocking I/O.
    pub(crate) fn close(&self) {
        let _ = self.jobs.send(Job::Close);
        let thread = self.thread.lock().ok().and_then(|mut thread| thread.take());
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("the Raft disk thread panicked");
        }
    }

    pub(crate) fn write_latency(&self) -> Arc<WriteLatency> {
        Arc::clone(&self.latency)
    }

    /// Becomes `Some(reason)` when a write fails, and stays so.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.clone()
    }

    async fn slot(&self) -> io::Result<OwnedSemaphorePermit> {
        Arc::clone(&self.queue_slots).acquire_owned().await.map_err(|_| closed_error())
    }
}

/// Creates the file under a temporary name and renames it, because redb writes its magic number last and cannot open a
/// half-created file.
fn create_if_missing(path: &Path) -> Result<(), redb::Error> {
    if path.try_exists()? {
        return Ok(());
    }
    let directory = fs::open(path.with_file_name("."))?;
    let new = path.with_added_extension("new");
    // Lock the directory, so that a second agent cannot replace the file that the first one has just opened.
    directory.lock()?;
    if !path.try_exists()? {
        // Truncate any file left by an interrupted attempt.
        fs::create(&new)?;
        drop(open_database(&new)?);
        fs::rename(&new, path)?;
        directory.sync_all()?;
    }
    Ok(())
}

fn open_database(path: &Path) -> Result<Database, redb::DatabaseError> {
    let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
    redb::Builder::new().set_cache_size(CACHE_BYTES).create_with_backend(redb::backends::FileBackend::new(file)?)
}

fn closed_error() -> io::Error {
    io::Error::other("the Raft log is closed")
}

fn read_all(database: &Database) -> Result<Contents, redb::Error> {
    let transaction = database.begin_write()?;
    transaction.open_table(LOG)?;
    transaction.open_table(META)?;
    transaction.commit()?;
    let transaction = database.begin_read()?;
    let mut contents = Contents::default();
    for row in transaction.open_table(LOG)?.iter()? {
        let (index, bytes) = row?;
        contents.log.insert(index.value(), bytes.value().to_vec());
    }
    for row in transaction.open_table(META)?.iter()? {
        let (name, bytes) = row?;
        contents.meta.insert(name.value().to_owned(), bytes.value().to_vec());
    }
    Ok(contents)
}

impl Writer {
    /// Ends when the handle is dropped or closed.
    fn run(mut self, jobs: &Receiver<Job>) {
        loop {
            let next = match self.deferred_change {
                Some(_) => jobs.recv_timeout(LAZY_DELAY),
                None => jobs.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            match next {
                Ok(Job::Write { change, done, _slot }) => done(self.write(change)),
                Ok(Job::Lazy { change, _slot }) => self.deferred_change = Some(change.merge(self.deferred_change.take())),
                Err(RecvTimeoutError::Timeout) => self.flush(),
                Ok(Job::Close) | Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        self.flush();
    }

    fn flush(&mut self) {
        if self.deferred_change.is_some() {
            // A failure is remembered, and the next write returns it.
            let _ = self.write(Change::default());
        }
    }

    fn write(&mut self, change: Change) -> io::Result<()> {
        if let Some(reason) = self.failure.borrow().clone() {
            return Err(io::Error::other(reason));
        }
        let change = change.merge(self.deferred_change.take());
        let started = Instant::now();
        *self.latency.writing_since() = Some(started);
        let result = commit(&self.database, &change);
        *self.latency.writing_since() = None;
        self.latency.record(started.elapsed());
        result.map_err(|error| {
            let reason = format!("write the Raft log: {error}");
            self.failure.send_replace(Some(reason.clone()));
            io::Error::other(reason)
        })
    }
}

fn commit(database: &Database, change: &Change) -> Result<(), redb::Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_durability(Durability::Immediate)?;
    {
        let mut log = transaction.open_table(LOG)?;
        if let Some(range) = change.remove {
            log.retain_in::<u64, _>(range, |_, _| false)?;
        }
        for (index, bytes) in &change.entries {
            log.insert(index, bytes.as_slice())?;
        }
        let mut meta = transaction.open_table(META)?;
        for (name, bytes) in &change.meta {
            match bytes {
                Some(bytes) => drop(meta.insert(name, bytes.as_slice())?),
                None => drop(meta.remove(name)?),
            }
        }
    }
    transaction.commit()?;
    Ok(())
}

impl Change {
    /// A change that writes one metadata record.
    pub(crate) fn meta_record(name: &'static str, bytes: Vec<u8>) -> Self {
        Self { meta: BTreeMap::from([(name, Some(bytes))]), ..Self::default() }
    }

    /// Adds the records of an `earlier` change. Those of this change take precedence.
    fn merge(mut self, earlier: Option<Self>) -> Self {
        for (name, bytes) in earlier.into_iter().flat_map(|earlier| earlier.meta) {
            self.meta.entry(name).or_insert(bytes);
        }
        self
    }
}

impl WriteLatency {
    /// Reports every later write to `listener`. A second listener is ignored.
    pub(crate) fn set_listener(&self, listener: Listener) {
        let _second = self.listener.set(listener);
    }

    /// The age of the unfinished write, or zero.
    pub(crate) fn current_wait(&self) -> Duration {
        self.writing_since().map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn writing_since(&self) -> std::sync::MutexGuard<'_, Option<Instant>> {
        self.writing_since.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn record(&self, elapsed: Duration) {
        if let Some(listener) = self.listener.get() {
            listener(elapsed);
        }
        let elapsed = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        self.last_us.store(elapsed, Ordering::Relaxed);
        self.max_us.fetch_max(elapsed, Ordering::Relaxed);
        self.sum_us.fetch_add(elapsed, Ordering::Relaxed);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// The last, longest and total write time in microseconds, and the number of writes.
    pub(crate) fn read(&self) -> (u64, u64, u64, u64) {
        let load = |value: &AtomicU64| value.load(Ordering::Relaxed);
        (load(&self.last_us), load(&self.max_us), load(&self.sum_us), load(&self.count))
    }
}
