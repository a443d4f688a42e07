//! The file, and the one thread that writes it.
//!
//! A stalled disk must not stall heartbeats, so nothing here runs on the async runtime. The first failed write is final:
//! after a failed fsync nobody knows what the page cache holds, so every later write fails too, and the agent must fence
//! its server and end.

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

/// Writes that may wait for the disk; the next caller waits.
const WAITING_MAX: usize = 256;

/// Pages that redb keeps in memory, bytes; its default is 1 GiB. The file is read at the start only, and a write needs a few pages.
const CACHE: usize = 128 << 10;

/// How long a change that nobody waits for may wait for another one to share its fsync.
const LAZY: Duration = Duration::from_millis(20);

/// The file cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The lock on the file is taken.
    #[error("open {}: another process uses this Raft directory: stop that agent first, or give each member its own", .0.display())]
    InUse(PathBuf),
    /// It is damaged, or cannot be read or written.
    #[error("open {}: {reason}", .path.display())]
    Unusable {
        /// Which file.
        path: PathBuf,
        /// Why.
        reason: String,
    },
}

/// One transaction.
#[derive(Default)]
pub(crate) struct Change {
    /// Log entries to write.
    pub(crate) entries: Vec<(u64, Vec<u8>)>,
    /// Log entries to remove, before any is written.
    pub(crate) remove: Option<(Bound<u64>, Bound<u64>)>,
    /// Records to write; `None` removes.
    pub(crate) meta: BTreeMap<&'static str, Option<Vec<u8>>>,
}

/// All that the file held when it was opened.
#[derive(Default)]
pub(crate) struct Contents {
    /// Log entries by index.
    pub(crate) log: BTreeMap<u64, Vec<u8>>,
    /// Records by name.
    pub(crate) meta: BTreeMap<String, Vec<u8>>,
}

/// Hears how long each write took, on the writer thread.
pub(crate) type Listener = Box<dyn Fn(Duration) + Send + Sync>;

/// How long the disk takes.
#[derive(Default)]
pub(crate) struct DiskTimes {
    listener: OnceLock<Listener>,
    last_us: AtomicU64,
    max_us: AtomicU64,
    sum_us: AtomicU64,
    count: AtomicU64,
}

/// Handle of the writer thread.
pub(crate) struct Disk {
    jobs: Sender<Job>,
    slots: Arc<Semaphore>,
    times: Arc<DiskTimes>,
    failure: watch::Receiver<Option<String>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

enum Job {
    Write { change: Change, done: Done, _slot: OwnedSemaphorePermit },
    Lazy { change: Change, _slot: OwnedSemaphorePermit },
    Close,
}

struct Writer {
    database: Database,
    times: Arc<DiskTimes>,
    failure: watch::Sender<Option<String>>,
    lazy: Option<Change>,
}

// === impl Disk ===

impl Disk {
    /// Opens or creates the file and starts its thread. Blocks.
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

    /// Reads what an opened file holds and starts its thread. Blocks.
    pub(crate) fn start(database: Database) -> Result<(Self, Contents), redb::Error> {
        let contents = read_all(&database)?;
        let (jobs, receiver) = mpsc::channel();
        let (failure_sender, failure) = watch::channel(None);
        let times = Arc::new(DiskTimes::default());
        let writer = Writer { database, times: Arc::clone(&times), failure: failure_sender, lazy: None };
        let thread = std::thread::Builder::new().name("raft-disk".to_owned()).spawn(move || writer.run(&receiver))?;
        let slots = Arc::new(Semaphore::new(WAITING_MAX));
        Ok((Self { jobs, slots, times, failure, thread: Mutex::new(Some(thread)) }, contents))
    }

    /// Hands a change to the thread; `done` is called there, once it is on disk. Returns without waiting for the disk unless
    /// many changes wait already.
    pub(crate) async fn submit(&self, change: Change, done: Done) -> io::Result<()> {
        let slot = self.slot().await?;
        self.jobs.send(Job::Write { change, done, _slot: slot }).map_err(|_| closed())
    }

    /// Hands a change to the thread; what it returns ends once the change is on disk. Nobody need wait for that: changes are
    /// written in the order in which they were handed over, and after one that failed all fail.
    pub(crate) async fn hand_over(&self, change: Change) -> io::Result<impl Future<Output = io::Result<()>> + Send + use<>> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| {
            let _ = sender.send(result);
        });
        self.submit(change, done).await?;
        Ok(async { receiver.await.map_err(|_| closed())? })
    }

    /// Writes a change and waits until it is on disk.
    pub(crate) async fn write(&self, change: Change) -> io::Result<()> {
        self.hand_over(change).await?.await
    }

    /// Writes a change soon, in the same transaction as the next one where there is one within some milliseconds.
    pub(crate) async fn write_lazily(&self, change: Change) -> io::Result<()> {
        if let Some(reason) = self.failure.borrow().clone() {
            return Err(io::Error::other(reason));
        }
        let slot = self.slot().await?;
        self.jobs.send(Job::Lazy { change, _slot: slot }).map_err(|_| closed())
    }

    /// Writes what waits, closes the file and releases its lock. Blocks.
    pub(crate) fn close(&self) {
        let _ = self.jobs.send(Job::Close);
        let thread = self.thread.lock().ok().and_then(|mut thread| thread.take());
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("the Raft disk thread panicked");
        }
    }

    /// How long writes took.
    pub(crate) fn times(&self) -> Arc<DiskTimes> {
        Arc::clone(&self.times)
    }

    /// Becomes `Some(reason)` when the disk has failed, for good.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.clone()
    }

    async fn slot(&self) -> io::Result<OwnedSemaphorePermit> {
        Arc::clone(&self.slots).acquire_owned().await.map_err(|_| closed())
    }
}

/// Creates the file under a temporary name and renames it.
/// redb writes its magic number last, and never opens a file whose creation was interrupted before that.
fn create_if_missing(path: &Path) -> Result<(), redb::Error> {
    if path.try_exists()? {
        return Ok(());
    }
    let directory = fs::open(path.with_file_name("."))?;
    let new = path.with_added_extension("new");
    // A second agent must not replace the file that the first one has just opened.
    directory.lock()?;
    if !path.try_exists()? {
        // Empties what an interrupted attempt has left.
        fs::create(&new)?;
        drop(open_database(&new)?);
        fs::rename(&new, path)?;
        directory.sync_all()?;
    }
    Ok(())
}

fn open_database(path: &Path) -> Result<Database, redb::DatabaseError> {
    let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
    redb::Builder::new().set_cache_size(CACHE).create_with_backend(redb::backends::FileBackend::new(file)?)
}

fn closed() -> io::Error {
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

// === impl Writer ===

impl Writer {
    /// Ends when the handle is dropped or closed.
    fn run(mut self, jobs: &Receiver<Job>) {
        loop {
            let next = match self.lazy {
                Some(_) => jobs.recv_timeout(LAZY),
                None => jobs.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            match next {
                Ok(Job::Write { change, done, _slot }) => done(self.write(change)),
                Ok(Job::Lazy { change, _slot }) => self.lazy = Some(change.after(self.lazy.take())),
                Err(RecvTimeoutError::Timeout) => self.flush(),
                Ok(Job::Close) | Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        self.flush();
    }

    fn flush(&mut self) {
        if self.lazy.is_some() {
            // A failure is kept, and answers the next write.
            let _ = self.write(Change::default());
        }
    }

    fn write(&mut self, change: Change) -> io::Result<()> {
        if let Some(reason) = self.failure.borrow().clone() {
            return Err(io::Error::other(reason));
        }
        let change = change.after(self.lazy.take());
        let begin = Instant::now();
        let result = commit(&self.database, &change);
        self.times.record(begin.elapsed());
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

// === impl Change ===

impl Change {
    /// One record to write.
    pub(crate) fn record(name: &'static str, bytes: Vec<u8>) -> Self {
        Self { meta: BTreeMap::from([(name, Some(bytes))]), ..Self::default() }
    }

    /// This change and the records of an `earlier` one, this one's last.
    fn after(mut self, earlier: Option<Self>) -> Self {
        for (name, bytes) in earlier.into_iter().flat_map(|earlier| earlier.meta) {
            self.meta.entry(name).or_insert(bytes);
        }
        self
    }
}

// === impl DiskTimes ===

impl DiskTimes {
    /// Tells one listener of every write from now on; a second one is not heard.
    pub(crate) fn listen(&self, listener: Listener) {
        let _second = self.listener.set(listener);
    }

    fn record(&self, took: Duration) {
        if let Some(listener) = self.listener.get() {
            listener(took);
        }
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.last_us.store(took, Ordering::Relaxed);
        self.max_us.fetch_max(took, Ordering::Relaxed);
        self.sum_us.fetch_add(took, Ordering::Relaxed);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// (last, longest, sum) in microseconds, and how many.
    pub(crate) fn read(&self) -> (u64, u64, u64, u64) {
        let load = |value: &AtomicU64| value.load(Ordering::Relaxed);
        (load(&self.last_us), load(&self.max_us), load(&self.sum_us), load(&self.count))
    }
}
