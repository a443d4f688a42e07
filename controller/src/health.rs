//! Liveness of the controller's loops.

pub use crate::compat::health::*;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// When a loop last made progress.
#[derive(Debug)]
pub struct Heartbeat {
    last: Mutex<Option<Instant>>,
}

impl Heartbeat {
    #[must_use]
    pub fn new() -> Self {
        Self { last: Mutex::new(None) }
    }

    pub fn beat(&self) {
        if let Ok(mut last) = self.last.lock() {
            *last = Some(Instant::now());
        }
    }

    /// The time since the last beat, if there was one.
    #[must_use]
    pub fn age(&self) -> Option<Duration> {
        self.last.lock().ok()?.map(|last| last.elapsed())
    }
}

impl Default for Heartbeat {
    fn default() -> Self {
        Self::new()
    }
}
