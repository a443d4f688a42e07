//! Continuous background consistency checks of replicas against the primary.
//!
//! ```text
//!   replica: [ driver ] ◄── Pass (core) ──► local server
//!                └── Question ── mTLS ──► [ answers ] ──► the primary's server, other replicas' servers
//! ```
//!
//! On each member, its own checks and those that it answers are limited to a share of one CPU.

mod answers;
mod driver;
mod file;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};

pub(crate) use driver::start;
use regent_core::message::Role;
use regent_core::verify::{Budget, VerifyView};
use regent_engine::Contents;
use tokio::sync::Notify;

/// What the tasks of one member share.
pub(crate) struct VerifyState {
    /// Of one processor.
    percent: f64,
    contents: OnceLock<Arc<dyn Contents>>,
    /// What others have asked of the local server.
    budget: Mutex<Budget>,
    /// One question at a time reaches the server.
    asked: tokio::sync::Mutex<()>,
    view: RwLock<VerifyView>,
    /// Somebody wants a pass now.
    wanted: AtomicBool,
    /// The data were copied or rewound: nothing is known of them.
    renewed: AtomicBool,
    wake: Notify,
}

// === impl VerifyState ===

impl VerifyState {
    pub(crate) fn new(percent: f64) -> Self {
        Self {
            percent,
            contents: OnceLock::new(),
            budget: Mutex::new(Budget::new(percent)),
            asked: tokio::sync::Mutex::default(),
            view: RwLock::default(),
            wanted: AtomicBool::new(false),
            renewed: AtomicBool::new(false),
            wake: Notify::new(),
        }
    }

    /// How the data stand; `None` where there are none, and on a primary: the others are compared with it.
    pub(crate) fn view(&self, role: Role) -> Option<Box<VerifyView>> {
        self.contents.get().filter(|_| role != Role::Primary)?;
        Some(Box::new(self.view.read().unwrap_or_else(PoisonError::into_inner).clone()))
    }

    /// The data are others than before.
    pub(crate) fn renewed(&self) {
        self.renewed.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    /// Asks for a pass at once.
    pub(crate) fn begin(&self) {
        self.wanted.store(true, Ordering::Relaxed);
        self.wake.notify_one();
    }

    /// Ends the connection that stands idle: a server that stops waits for it.
    pub(crate) fn disconnect(&self) {
        if let Some(contents) = self.contents.get() {
            contents.disconnect();
        }
    }

    fn show(&self, view: VerifyView) {
        *self.view.write().unwrap_or_else(PoisonError::into_inner) = view;
    }
}
