//! Limits the CPU and the I/O rate of base backups and restores.

use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use crate::error::Error;
use crate::history::blocking;

/// After an idle period, a transfer may burst by as many bytes as the rate limit allows in this time.
const BURST: Duration = Duration::from_millis(100);

/// The CPU and I/O budget of all transfers together. Clones share it.
#[derive(Clone, Debug)]
pub struct Limits {
    threads: usize,
    idle_threads: Arc<Semaphore>,
    max_rate_mb: Option<NonZeroU32>,
    /// When the rate limit allows the next transfer.
    ready_at: Arc<Mutex<Instant>>,
}

impl Default for Limits {
    fn default() -> Self {
        Self::new(None, None)
    }
}

impl Limits {
    /// `threads` is the number of threads that compress and encrypt. Its default depends on the CPU count. `max_rate_mb` is in
    /// MiB of database files per second.
    #[must_use]
    pub fn new(threads: Option<u32>, max_rate_mb: Option<u32>) -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let threads = threads.map_or_else(|| (cpus / 2).clamp(2, 8).min(cpus), |threads| threads.max(1) as usize);
        Self {
            threads,
            idle_threads: Arc::new(Semaphore::new(threads)),
            max_rate_mb: max_rate_mb.and_then(NonZeroU32::new),
            ready_at: Arc::new(Mutex::new(Instant::now())),
        }
    }

    /// How many parts of a backup are uploaded at once: one per thread, plus two that wait for the network. Each takes up to 32
    /// MiB of memory.
    pub(crate) fn max_uploads(&self) -> usize {
        self.threads + 2
    }

    pub(crate) fn max_downloads(&self) -> usize {
        self.threads + 5
    }

    /// Runs blocking work when one of the threads is free.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let permit = Arc::clone(&self.idle_threads).acquire_owned().await;
        blocking(move || {
            let _permit = permit;
            work()
        })
        .await
    }

    /// Counts `bytes`, and returns how long the caller must pause to keep the rate.
    pub(crate) fn pause_for(&self, bytes: u64, now: Instant) -> Duration {
        let Some(rate) = self.max_rate_mb else { return Duration::ZERO };
        let mut ready_at = self.ready_at.lock().unwrap_or_else(PoisonError::into_inner);
        *ready_at = ready_at.max(now.checked_sub(BURST).unwrap_or(now)) + Duration::from_secs(bytes) / (1 << 20) / rate.get();
        ready_at.saturating_duration_since(now)
    }

    /// Pauses as long as the rate requires after `bytes`.
    pub(crate) async fn throttle(&self, bytes: u64) {
        tokio::time::sleep(self.pause_for(bytes, Instant::now())).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_share_the_rate_and_idle_time_earns_only_a_short_burst() {
        let limits = Limits::new(None, Some(10));
        let later = Instant::now() + Duration::from_secs(3600);
        let pauses = [limits.clone(), limits].map(|limits| limits.pause_for(10 << 20, later).as_millis());
        assert_eq!(pauses, [900, 1900]);
    }
}
