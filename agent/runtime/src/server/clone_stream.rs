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
use regent_supervisor::protocol::{Rpc, RpcReply};
use regent_sys::fs::{self, OpenOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::shared::Shared;

const CHUNK_BYTES: usize = 64 << 10;
/// The longest pause in a stream. The donor's clone tool may wait for DDL, and the recipient's for a slow volume. A dead host or
/// an exited tool is detected earlier, through the connection or the pipe.
const STALL_TIMEOUT: Duration = Duration::from_secs(1800);
/// How long the clone tool may take to open its FIFO.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);
/// A donor refuses the clone if its server does not respond within this time.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for reconfiguring the donor's applier.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of the donor's clone tool, in case it never exits.
const CLONE_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);

static FIFO_SEQ: AtomicU64 = AtomicU64::new(0);

/// Copies a stream into a FIFO. Dropping it stops the copy and removes the FIFO.
pub(crate) struct FifoWriter {
    /// The tool reads from it.
    pub(crate) fifo: PathBuf,
    task: JoinHandle<()>,
}

impl Drop for FifoWriter {
    fn drop(&mut self) {
        self.task.abort();
        // A FIFO that stays behind is harmless; the next one has another name.
        let _removed = fs::remove_file(&self.fifo);
    }
}

/// Requests the donor's stream, if the engine needs one.
pub(crate) async fn fetch(
    shared: &Arc<Shared>,
    engine: &dyn DatabaseEngine,
    donor: MemberId,
) -> Result<Option<FifoWriter>, EngineError> {
    let fifo = fifo_path(&shared.run_dir, "fetch");
    if engine.clone_donor_job(&fifo).is_none() {
        return Ok(None);
    }
    let error = |detail: String| EngineError::new("fetch a clone", Fault::Unreachable, detail);
    let mut stream =
        shared.consensus().fetch_clone(donor, Duration::from_secs(10)).await.map_err(|failure| error(failure.to_string()))?;
    fs::create_fifo(&fifo).map_err(|failure| error(format!("cannot create {}: {failure}", fifo.display())))?;
    let path = fifo.clone();
    let task = crate::task::spawn(async move {
        let pumped: io::Result<()> = async {
            let mut sender = open_sender(&path).await?;
            loop {
                match timeout(STALL_TIMEOUT, stream.chunk()).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                    Ok(Some(chunk)) => timeout(STALL_TIMEOUT, sender.write_all(&chunk)).await??,
                    Ok(None) => return Ok(()),
                    Err(error) => {
                        // The donor may abort even after sending everything, so append invalid bytes to make the clone tool fail.
                        timeout(STALL_TIMEOUT, sender.write_all(b"the donor has aborted this stream")).await??;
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
    Ok(Some(FifoWriter { fifo, task }))
}

/// Streams a clone of the local server.
pub(crate) async fn serve_clone(
    shared: Arc<Shared>,
    engine: Arc<dyn DatabaseEngine>,
    to: MemberId,
) -> Result<mpsc::Receiver<io::Result<Bytes>>, String> {
    let fifo = fifo_path(&shared.run_dir, "donate");
    let Some(job) = engine.clone_donor_job(&fifo) else { return Err("this engine clones directly from the server".to_owned()) };
    // The supervisor runs one job at a time, so a second request is refused immediately instead of waiting.
    let guard = DonorGuard::acquire(&shared, &fifo).ok_or("the donor is serving another clone: try again later")?;
    // Refuse if the server is still starting: the clone tool would wait for it, and block the recipient.
    if let Err(error) = engine.status(shared.deadline(STATUS_TIMEOUT)).await {
        return Err(format!("the server does not answer, try again later: {error}"));
    }
    if let Err(error) = fs::create_fifo(&fifo) {
        return Err(format!("cannot create {}: {error}", fifo.display()));
    }
    // Queue only one chunk. The pipe and the socket buffer enough, and a longer queue's memory would stay allocated.
    let (sender, chunks) = mpsc::channel(1);
    if let Err(error) = engine.set_serving_clone(true, PREPARE_TIMEOUT).await {
        return Err(format!("the server cannot serve a clone now, try again later: {error}"));
    }
    tracing::info!(to = %shared.name_of(to), "Streaming a clone to a member");
    crate::task::spawn(async move {
        let reader = read_fifo(&fifo, sender.clone());
        let job = async { shared.host().call_supervisor(Rpc::Run(job), CLONE_TIMEOUT).await };
        let (read, done) = tokio::join!(reader, job);
        let failure = match (&read, &done) {
            (Err(error), _) => Some(format!("the stream broke: {error}")),
            (_, Ok(RpcReply::JobDone { code: 0, .. })) => {
                engine.check_donation(PREPARE_TIMEOUT).await.err().map(|error| error.to_string())
            }
            (_, Ok(RpcReply::JobDone { code, tail })) => Some(format!("the clone tool exited with {code}: {tail}")),
            (_, Ok(other)) => Some(format!("unexpected reply {other:?}")),
            (_, Err(error)) => Some(error.to_string()),
        };
        if let Err(error) = engine.set_serving_clone(false, PREPARE_TIMEOUT).await {
            tracing::warn!(%error, "This replica may apply more slowly until replication is reconfigured");
        }
        if let Some(failure) = failure {
            tracing::warn!(failure, "The clone failed");
            let _sent = sender.send(Err(io::Error::other(failure))).await;
        }
        drop(guard);
    });
    Ok(chunks)
}

/// Ensures that only one clone is served at a time.
struct DonorGuard {
    shared: Arc<Shared>,
    fifo: PathBuf,
}

impl DonorGuard {
    fn acquire(shared: &Arc<Shared>, fifo: &Path) -> Option<Self> {
        let was_free = !shared.serving_clone.swap(true, Ordering::Relaxed);
        was_free.then(|| Self { shared: Arc::clone(shared), fifo: fifo.to_owned() })
    }
}

impl Drop for DonorGuard {
    fn drop(&mut self) {
        self.shared.serving_clone.store(false, Ordering::Relaxed);
        let _removed = fs::remove_file(&self.fifo);
    }
}

async fn read_fifo(fifo: &Path, sender: mpsc::Sender<io::Result<Bytes>>) -> io::Result<()> {
    let mut reader = pipe::Receiver::from_file(fs::open_fifo(fifo, OpenOptions::new().read(true))?)?;
    let started = Instant::now();
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut has_data = false;
    loop {
        let length = timeout(STALL_TIMEOUT, reader.read(&mut buffer)).await.map_err(io::Error::other)??;
        if length == 0 {
            // A FIFO without a writer returns EOF, but the tool may not have opened it yet.
            if has_data || started.elapsed() > OPEN_TIMEOUT {
                return Ok(());
            }
            sleep(Duration::from_millis(10)).await;
            continue;
        }
        has_data = true;
        if sender.send(Ok(Bytes::copy_from_slice(&buffer[..length]))).await.is_err() {
            return Err(io::Error::other("the peer disconnected"));
        }
    }
}

async fn open_sender(path: &Path) -> io::Result<pipe::Sender> {
    let deadline = Instant::now() + OPEN_TIMEOUT;
    loop {
        match fs::open_fifo(path, OpenOptions::new().write(true)).and_then(pipe::Sender::from_file) {
            Ok(sender) => return Ok(sender),
            // ENXIO: there is no reader yet.
            Err(error) if error.raw_os_error() == Some(6) && Instant::now() < deadline => sleep(Duration::from_millis(10)).await,
            Err(error) => return Err(error),
        }
    }
}

fn fifo_path(run_dir: &Path, prefix: &str) -> PathBuf {
    run_dir.join(format!("{prefix}-{}-{}.fifo", std::process::id(), FIFO_SEQ.fetch_add(1, Ordering::Relaxed)))
}
