//! Limits the share of a server's time that consistency checks use.

use std::time::Duration;

/// The minimum pause between reads. It covers the agents' own overhead, which is not measured.
const MIN_PAUSE: Duration = Duration::from_millis(50);

/// The share of one CPU that reads may use on one server, across all requesters.
#[derive(Clone, Debug)]
pub struct Budget {
    /// 0..=1.
    share: f64,
    free_at: Duration,
}

impl Budget {
    /// Allows `percent` of one CPU. 0 disables reads.
    #[must_use]
    pub fn new(percent: f64) -> Self {
        Self { share: (percent / 100.0).clamp(0.0, 1.0), free_at: Duration::ZERO }
    }

    /// How long the next read must wait.
    #[must_use]
    pub fn wait(&self, now: Duration) -> Duration {
        self.free_at.saturating_sub(now)
    }

    /// Accounts for a read that ended at `now`.
    pub fn charge(&mut self, now: Duration, elapsed: Duration) {
        let pause = if self.share > 0.0 { elapsed.mul_f64(1.0 / self.share - 1.0).max(MIN_PAUSE) } else { Duration::MAX };
        self.free_at = self.free_at.max(now).saturating_add(pause);
    }
}
