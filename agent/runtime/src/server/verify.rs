//! Continuous background consistency checks of replicas against the primary.
//!
//! ```text
//!   replica: [ driver ] ◄── Pass (core) ──► local server
//!                └── request ─── mTLS ──► [ responder ] ──► the primary's server, other replicas' servers
//! ```
//!
//! Each member limits both its own checks and its replies to other members to a configured share of one CPU.

mod driver;
mod fatal_reads;
mod file;
mod responder;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

pub(crate) use driver::start;
use fatal_reads::FatalReads;
use regent_core::Clocks;
use regent_core::message::Role;
use regent_core::verify::{Budget, VerifyView};
use regent_engine::Contents;
use tokio::sync::Notify;

/// State shared by the driver and the responder.
pub(crate) struct VerifyState {
    /// The share of one CPU that the checks may use.
    cpu_percent: f64,
    verifier: OnceLock<Arc<dyn Contents>>,
    /// Limits the load from other members' requests.
    budget: Mutex<Budget>,
    /// Only one request at a time reaches the server.
    query_lock: tokio::sync::Mutex<()>,
    view: RwLock<VerifyView>,
    /// An immediate pass (a comparison of all tables) was requested.
    pass_requested: AtomicBool,
    /// The data were recloned or rewound, so earlier results are invalid.
    invalidated: AtomicBool,
    /// A restart can be quicker than the driver's poll.
    server_exited: AtomicBool,
    wake: Notify,
    fatal_reads: Mutex<FatalReads>,
}

impl VerifyState {
    pub(crate) fn new(cpu_percent: f64) -> Self {
        Self {
            cpu_percent,
            verifier: OnceLock::new(),
            budget: Mutex::new(Budget::new(cpu_percent)),
            query_lock: tokio::sync::Mutex::default(),
            view: RwLock::default(),
            pass_requested: AtomicBool::new(false),
            invalidated: AtomicBool::new(false),
            server_exited: AtomicBool::new(false),
            wake: Notify::new(),
            fatal_reads: Mutex::default(),
        }
    }

    /// The check status. `None` without data, and on a primary, which is the reference.
    pub(crate) fn view(&self, role: Role) -> Option<Box<VerifyView>> {
        self.verifier.get().filter(|_| role != Role::Primary)?;
        Some(Box::new(self.view.read().unwrap_or_else(PoisonError::into_inner).clone()))
    }

    /// The table in whose check the server has crashed, until it has been read whole.
    pub(crate) fn crashed_in(&self, last_crash: Option<Clocks>) -> Option<String> {
        self.fatal_reads().crashed_in(last_crash).map(|(table, _)| table.to_string())
    }

    /// Has all tables read again once the server is back.
    pub(crate) fn on_server_exit(&self) {
        self.server_exited.store(true, Ordering::Relaxed);
    }

    /// Discards earlier results after the data were replaced.
    pub(crate) fn invalidate(&self) {
        *self.fatal_reads() = FatalReads::default();
        self.invalidated.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    pub(crate) fn request_pass(&self) {
        self.pass_requested.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    /// Closes the idle connection, which a stopping server would wait for.
    pub(crate) fn disconnect(&self) {
        if let Some(verifier) = self.verifier.get() {
            verifier.disconnect();
        }
    }

    fn fatal_reads(&self) -> MutexGuard<'_, FatalReads> {
        self.fatal_reads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn publish(&self, view: VerifyView) {
        *self.view.write().unwrap_or_else(PoisonError::into_inner) = view;
    }
}
