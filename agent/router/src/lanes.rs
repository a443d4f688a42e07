//! The pool of relay threads. After login a session stays on one thread, which avoids work-stealing wake-ups.
//!
//! ```text
//!   accept ──► a task: held, connected, known ── in turn ──► lane 1: [ sessions ]      each is made for its first session
//!                                                       └──► lane 2: [ sessions ]
//! ```

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::lane::Lane;
use crate::polled::Polled;
use crate::session::Session;

/// More threads than this carry more than any one server answers.
const MOST: usize = 4;

/// All lanes of a router.
#[derive(Debug)]
pub(crate) struct Lanes {
    lanes: Mutex<Vec<Lane>>,
    most: usize,
    turn: AtomicUsize,
    stop: CancellationToken,
    tasks: TaskTracker,
}

// === impl Lanes ===

impl Lanes {
    /// None runs yet. Each counts among `tasks`.
    pub(crate) fn new(stop: CancellationToken, tasks: TaskTracker) -> Self {
        let most = std::thread::available_parallelism().map_or(1, usize::from).min(MOST);
        Self { lanes: Mutex::default(), most, turn: AtomicUsize::new(0), stop, tasks }
    }

    /// Carries it to its end.
    ///
    /// # Errors
    /// The machine has no room for the first thread.
    pub(crate) fn carry(&self, session: Session<Polled>) -> io::Result<()> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % self.most;
        let mut lanes = self.lanes();
        if turn >= lanes.len() {
            match Lane::start(lanes.len(), self.stop.clone(), self.tasks.token()) {
                Ok(lane) => lanes.push(lane),
                Err(error) if lanes.is_empty() => return Err(error),
                Err(error) => tracing::debug!(%error, "cannot start another router thread"),
            }
        }
        lanes[turn.min(lanes.len() - 1)].carry(session);
        Ok(())
    }

    /// Ends the sessions that are cancelled by now; after `stop` all of them, and the lanes.
    pub(crate) fn cut(&self) {
        self.lanes().iter().for_each(Lane::cut);
    }

    fn lanes(&self) -> MutexGuard<'_, Vec<Lane>> {
        self.lanes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
