//! Writes supervisor and server output to standard error from a separate thread, so that a full pipe blocks nothing else.

use std::cell::RefCell;
use std::io::Write;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use crate::error::Error;
use crate::tail::Tail;

/// Bytes of recent output kept for the web console. Even fully JSON-escaped, they fit in one line of the agent protocol.
const RECENT_MAX: usize = 64 << 10;

/// Chunks beyond this queue length are dropped.
const QUEUE_MAX: usize = 256;

const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// A non-blocking handle to standard error.
#[derive(Debug)]
pub(crate) struct Log {
    chunks: SyncSender<Vec<u8>>,
    writer_done: Receiver<()>,
    recent: RefCell<Tail>,
}

impl Log {
    pub(crate) fn start() -> Result<Self, Error> {
        let (chunks, queue) = sync_channel::<Vec<u8>>(QUEUE_MAX);
        let (done_sender, writer_done) = sync_channel(1);
        let body = move || {
            while let Ok(chunk) = queue.recv() {
                let _ = std::io::stderr().write_all(&chunk);
            }
            let _ = done_sender.send(());
        };
        crate::thread::start("log", body)?;
        Ok(Self { chunks, writer_done, recent: RefCell::new(Tail::new(RECENT_MAX)) })
    }

    /// Logs one line from the supervisor.
    pub(crate) fn info(&self, line: &str) {
        self.forward(format!("regent-supervisor: {line}\n").into_bytes());
    }

    /// Forwards the server's output unchanged.
    pub(crate) fn forward(&self, chunk: Vec<u8>) {
        self.recent.borrow_mut().push(&chunk);
        let _ = self.chunks.try_send(chunk);
    }

    /// The last lines, across runs of the server.
    pub(crate) fn recent(&self) -> String {
        self.recent.borrow().whole_lines()
    }

    /// Waits briefly for the queued output to be written.
    pub(crate) fn close(self) {
        drop(self.chunks);
        let _ = self.writer_done.recv_timeout(FLUSH_TIMEOUT);
    }
}
