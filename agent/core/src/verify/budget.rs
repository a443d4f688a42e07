//! Limits the share of a server's time that consistency checks use.

use std::time::Duration;

/// Least pause between two looks: what the agents themselves do for one is not measured.
const LEAST: Duration = Duration::from_millis(50);

/// The share of one processor that looks may take, on one server, whoever asks for them.
#[derive(Clone, Debug)]
pub struct Budget {
    /// 0..=1.
    share: f64,
    free_at: Duration,
}

// === impl Budget ===

impl Budget {
    /// Of `percent` of one processor's time; 0: nothing ever.
    #[must_use]
    pub fn new(percent: f64) -> Self {
        Self { share: (percent / 100.0).clamp(0.0, 1.0), free_at: Duration::ZERO }
    }

    /// How long the next look must wait; zero: it may begin.
    #[must_use]
    pub fn wait(&self, now: Duration) -> Duration {
        self.free_at.saturating_sub(now)
    }

    /// A look ended at `now` and took so long.
    pub fn spent(&mut self, now: Duration, took: Duration) {
        let pause = if self.share > 0.0 { took.mul_f64(1.0 / self.share - 1.0).max(LEAST) } else { Duration::MAX };
        self.free_at = self.free_at.max(now).saturating_add(pause);
    }
}
