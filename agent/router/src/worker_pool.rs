//! The pool of relay threads. After login a session stays on one thread, which avoids work-stealing wake-ups.
//!
//! ```text
//!   accept ──► task: hold, connect, login ── round robin ──► worker 1: [ sessions ]    each starts with its first session
//!                                                       └──► worker 2: [ sessions ]
//! ```

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::polled_socket::PolledSocket;
use crate::session::Session;
use crate::worker::Worker;

/// More threads would not help: they could relay more traffic than one server can handle.
const WORKERS_MAX: usize = 4;

#[derive(Debug)]
pub(crate) struct WorkerPool {
    workers: Mutex<Vec<Worker>>,
    max_workers: usize,
    next_worker: AtomicUsize,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl WorkerPool {
    /// Workers start on demand, and are tracked in `tasks`.
    pub(crate) fn new(stop: CancellationToken, tasks: TaskTracker) -> Self {
        let max_workers = std::thread::available_parallelism().map_or(1, usize::from).min(WORKERS_MAX);
        Self { workers: Mutex::default(), max_workers, next_worker: AtomicUsize::new(0), stop, tasks }
    }

    /// Hands a session to the next worker. Fails only if the first thread cannot be started.
    pub(crate) fn assign(&self, session: Session<PolledSocket>) -> io::Result<()> {
        let index = self.next_worker.fetch_add(1, Ordering::Relaxed) % self.max_workers;
        let mut workers = self.workers();
        if index >= workers.len() {
            match Worker::start(workers.len(), self.stop.clone(), self.tasks.token()) {
                Ok(worker) => workers.push(worker),
                Err(error) if workers.is_empty() => return Err(error),
                Err(error) => tracing::debug!(%error, "cannot start another router thread"),
            }
        }
        workers[index.min(workers.len() - 1)].assign(session);
        Ok(())
    }

    /// Closes the sessions cancelled so far. Once `stop` is cancelled, closes all sessions and stops the workers.
    pub(crate) fn close_cancelled(&self) {
        self.workers().iter().for_each(Worker::close_cancelled);
    }

    fn workers(&self) -> MutexGuard<'_, Vec<Worker>> {
        self.workers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
