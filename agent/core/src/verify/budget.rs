//! Limits the share of a server's time that consistency checks use.

use std::time::Duration;

/// The minimum pause between reads. It covers the agents' own overhead, which is not measured.
const MIN_PAUSE: Duration = Duration::from_millis(50);

/// The share of one CPU that reads may use on one server, across all requesters.
#[derive(Clone, Debug)]
pub struct Budget {
    /// The allowed fraction of one CPU, 0..=1.
    cpu_share: f64,
    next_read_at: Duration,
}

impl Budget {
    /// Allows `percent` of one CPU. 0 disables reads.
    #[must_use]
    pub fn new(percent: f64) -> Self {
        Self { cpu_share: (percent / 100.0).clamp(0.0, 1.0), next_read_at: Duration::ZERO }
    }

    /// How long the next read must wait.
    #[must_use]
    pub fn wait(&self, now: Duration) -> Duration {
        self.next_read_at.saturating_sub(now)
    }

    /// Accounts for a read that ended at `now`.
    pub fn charge(&mut self, now: Duration, elapsed: Duration) {
        let pause = if self.cpu_share > 0.0 { elapsed.mul_f64(1.0 / self.cpu_share - 1.0).max(MIN_PAUSE) } else { Duration::MAX };
        self.next_read_at = self.next_read_at.max(now).saturating_add(pause);
    }
}
