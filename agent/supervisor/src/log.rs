//! Writes supervisor and server output to standard error from a separate thread, so that a full pipe blocks nothing else.

use std::cell::RefCell;
use std::io::Write;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use crate::error::Error;
use crate::tail::Tail;

/// Bytes kept for the console. Even if JSON escapes each of them, they fit in one line of the protocol.
const RECENT_MAX: usize = 64 << 10;

/// Chunks that may wait; more are dropped.
const WAITING_MAX: usize = 256;

/// Longest wait for the last words at the end.
const FLUSH: Duration = Duration::from_millis(200);

/// The way to standard error.
#[derive(Debug)]
pub(crate) struct Log {
    chunks: SyncSender<Vec<u8>>,
    ended: Receiver<()>,
    recent: RefCell<Tail>,
}

// === impl Log ===

impl Log {
    pub(crate) fn start() -> Result<Self, Error> {
        let (chunks, waiting) = sync_channel::<Vec<u8>>(WAITING_MAX);
        let (end, ended) = sync_channel(1);
        let body = move || {
            while let Ok(chunk) = waiting.recv() {
                let _ = std::io::stderr().write_all(&chunk);
            }
            let _ = end.send(());
        };
        crate::thread::start("log", body)?;
        Ok(Self { chunks, ended, recent: RefCell::new(Tail::new(RECENT_MAX)) })
    }

    /// One line of the supervisor's own.
    pub(crate) fn say(&self, line: &str) {
        self.pass(format!("regent-supervisor: {line}\n").into_bytes());
    }

    /// What the server wrote, as it is.
    pub(crate) fn pass(&self, chunk: Vec<u8>) {
        self.recent.borrow_mut().push(&chunk);
        let _ = self.chunks.try_send(chunk);
    }

    /// The last lines, across runs of the server.
    pub(crate) fn recent(&self) -> String {
        self.recent.borrow().whole_lines()
    }

    /// Waits a moment until everything is written.
    pub(crate) fn end(self) {
        drop(self.chunks);
        let _ = self.ended.recv_timeout(FLUSH);
    }
}
