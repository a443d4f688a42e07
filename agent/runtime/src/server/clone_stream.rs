//! Streams a clone between agents, because a MariaDB donor cannot serve one itself.
//!
//! ```text
//!   donor:      tool ── FIFO ──► agent ── mTLS ──►
//!   recipient:                   ──► agent ── FIFO ──► tool
//! ```

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use regent_core::MemberId;
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Fault};
use regent_supervisor::protocol::{Ask, Done};
use regent_sys::fs::{self, OpenOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::shared::Shared;

/// Bytes of one chunk.
const CHUNK: usize = 64 << 10;
/// Longest silence of a stream: the donor's tool may wait for a statement that changes a table, a slow volume may hold ours up. A machine
/// that is gone is noticed by its connection, and a tool that has ended by its pipe.
const STALL: Duration = Duration::from_secs(1800);
/// A tool opens its pipe within this.
const OPENS: Duration = Duration::from_secs(60);
/// A donor's server answers within this, or gives no copy now.
const ANSWERS: Duration = Duration::from_secs(1);
/// It applies in another way within this.
const PREPARES: Duration = Duration::from_secs(5);
/// Longest copy: bounds a tool that never ends.
const COPY_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

static NUMBER: AtomicU64 = AtomicU64::new(0);

/// A stream on its way into a FIFO; ends, and removes it, when dropped.
pub(crate) struct Pump {
    /// From which the tool reads.
    pub(crate) fifo: PathBuf,
    task: JoinHandle<()>,
}

// === impl Pump ===

impl Drop for Pump {
    fn drop(&mut self) {
        self.task.abort();
        // A FIFO that stays behind is harmless; the next one has another name.
        let _gone = fs::remove_file(&self.fifo);
    }
}

/// Asks the donor for its stream, where the engine needs one.
pub(crate) async fn fetch(
    shared: &Arc<Shared>,
    engine: &dyn DatabaseEngine,
    donor: MemberId,
) -> Result<Option<Pump>, EngineError> {
    let fifo = fifo_path(&shared.run_dir, "fetch");
    if engine.donation(&fifo).is_none() {
        return Ok(None);
    }
    let error = |detail: String| EngineError::new("fetch a clone", Fault::Unreachable, detail);
    fs::create_fifo(&fifo).map_err(|failure| error(format!("cannot create {}: {failure}", fifo.display())))?;
    let mut donation =
        shared.consensus().fetch_donation(donor, Duration::from_secs(10)).await.map_err(|failure| error(failure.to_string()))?;
    let path = fifo.clone();
    let task = tokio::spawn(async move {
        let pumped: io::Result<()> = async {
            let mut sender = open_sender(&path).await?;
            loop {
                match timeout(STALL, donation.chunk()).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                    Ok(Some(chunk)) => timeout(STALL, sender.write_all(&chunk)).await??,
                    Ok(None) => return Ok(()),
                    Err(error) => {
                        // The donor may reject a complete stream. The tool must fail then, and it does on bytes that are no chunk.
                        timeout(STALL, sender.write_all(b"the donor has aborted this stream")).await??;
                        return Err(error);
                    }
                }
            }
        }
        .await;
        if let Err(error) = pumped {
            tracing::warn!(%error, "The clone stream broke");
        }
    });
    Ok(Some(Pump { fifo, task }))
}

/// Gives a copy of the local server.
pub(crate) async fn donate(
    shared: Arc<Shared>,
    engine: Arc<dyn DatabaseEngine>,
    to: MemberId,
) -> Result<mpsc::Receiver<io::Result<Bytes>>, String> {
    let fifo = fifo_path(&shared.run_dir, "donate");
    let Some(job) = engine.donation(&fifo) else { return Err("this engine clones directly from the server".to_owned()) };
    // The supervisor runs one job at a time: who comes second is told so at once instead of waiting for a stream.
    let giving = DonorGuard::begin(&shared, &fifo).ok_or("the donor is serving another clone: try again later")?;
    // A tool that meets a server which is still starting may wait for it, and hold the receiver of the copy up meanwhile.
    if let Err(error) = engine.status(ANSWERS).await {
        return Err(format!("the server does not answer, try again later: {error}"));
    }
    if let Err(error) = fs::create_fifo(&fifo) {
        return Err(format!("cannot create {}: {error}", fifo.display()));
    }
    // Pipe and socket even the flow out; what stood in line here would stay with the agent for good.
    let (sender, chunks) = mpsc::channel(1);
    if let Err(error) = engine.donates(true, PREPARES).await {
        return Err(format!("the server cannot serve a clone now, try again later: {error}"));
    }
    tracing::info!(%to, "Streaming a clone to a member");
    tokio::spawn(async move {
        let reader = read_fifo(&fifo, sender.clone());
        let job = async { shared.host().ask(Ask::Run(job), COPY_MAX).await };
        let (read, done) = tokio::join!(reader, job);
        let failure = match (&read, &done) {
            (Err(error), _) => Some(format!("the stream broke: {error}")),
            (_, Ok(Done::JobDone { code: 0, .. })) => engine.check_donation(PREPARES).await.err().map(|error| error.to_string()),
            (_, Ok(Done::JobDone { code, tail })) => Some(format!("the clone tool exited with {code}: {tail}")),
            (_, Ok(other)) => Some(format!("unexpected reply {other:?}")),
            (_, Err(error)) => Some(error.to_string()),
        };
        if let Err(error) = engine.donates(false, PREPARES).await {
            tracing::warn!(%error, "This replica may apply more slowly until replication is reconfigured");
        }
        if let Some(failure) = failure {
            tracing::warn!(failure, "The clone failed");
            let _gone = sender.send(Err(io::Error::other(failure))).await;
        }
        drop(giving);
    });
    Ok(chunks)
}

/// The one copy that is given at a time.
struct DonorGuard {
    shared: Arc<Shared>,
    fifo: PathBuf,
}

// === impl DonorGuard ===

impl DonorGuard {
    fn begin(shared: &Arc<Shared>, fifo: &Path) -> Option<Self> {
        let was_free = !shared.donating.swap(true, Ordering::Relaxed);
        was_free.then(|| Self { shared: Arc::clone(shared), fifo: fifo.to_owned() })
    }
}

impl Drop for DonorGuard {
    fn drop(&mut self) {
        self.shared.donating.store(false, Ordering::Relaxed);
        let _gone = fs::remove_file(&self.fifo);
    }
}

async fn read_fifo(fifo: &Path, sender: mpsc::Sender<io::Result<Bytes>>) -> io::Result<()> {
    let mut reader = pipe::Receiver::from_file(fs::open_fifo(fifo, OpenOptions::new().read(true))?)?;
    let begun = Instant::now();
    let mut buffer = vec![0; CHUNK];
    let mut any = false;
    loop {
        let length = timeout(STALL, reader.read(&mut buffer)).await.map_err(io::Error::other)??;
        if length == 0 {
            // Without a writer a FIFO reads as ended: the tool may not have opened it yet.
            if any || begun.elapsed() > OPENS {
                return Ok(());
            }
            sleep(Duration::from_millis(10)).await;
            continue;
        }
        any = true;
        if sender.send(Ok(Bytes::copy_from_slice(&buffer[..length]))).await.is_err() {
            return Err(io::Error::other("the peer disconnected"));
        }
    }
}

async fn open_sender(path: &Path) -> io::Result<pipe::Sender> {
    let until = Instant::now() + OPENS;
    loop {
        match fs::open_fifo(path, OpenOptions::new().write(true)).and_then(pipe::Sender::from_file) {
            Ok(sender) => return Ok(sender),
            // ENXIO: nobody reads yet.
            Err(error) if error.raw_os_error() == Some(6) && Instant::now() < until => sleep(Duration::from_millis(10)).await,
            Err(error) => return Err(error),
        }
    }
}

fn fifo_path(run_dir: &Path, what: &str) -> PathBuf {
    run_dir.join(format!("{what}-{}-{}.fifo", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed)))
}
