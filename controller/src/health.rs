//! Liveness of the controller's loops.

use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The last time that a loop did its work.
#[derive(Debug)]
pub struct Pulse {
    last: Mutex<Option<Instant>>,
}

// === impl Pulse ===

impl Pulse {
    /// A loop that has not worked yet.
    #[must_use]
    pub fn new() -> Self {
        Self { last: Mutex::new(None) }
    }

    /// It works.
    pub fn beat(&self) {
        if let Ok(mut last) = self.last.lock() {
            *last = Some(Instant::now());
        }
    }

    /// How long ago; `None` if never.
    #[must_use]
    pub fn age(&self) -> Option<Duration> {
        self.last.lock().ok()?.map(|last| last.elapsed())
    }
}

impl Default for Pulse {
    fn default() -> Self {
        Self::new()
    }
}
