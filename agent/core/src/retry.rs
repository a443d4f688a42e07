//! The back-off and the attempt limit of automatic actions that disturb clients (docs/concepts/automatic-actions.md).

use std::time::Duration;

/// A switchover that a restore, an upgrade or a rollout needs.
pub const SWITCHOVER: Policy = Policy { first_pause: Duration::from_secs(30), max_attempts: 3 };
/// A restart or switchover that enables change data capture.
pub const CDC_RESTART: Policy = Policy { first_pause: Duration::from_secs(60), max_attempts: 3 };
/// The primary's demotion before its data directory is swapped. Each refused attempt stalls writes for up to three seconds.
pub(crate) const SWAP_DEMOTION: Policy = Policy { first_pause: Duration::from_secs(5), max_attempts: 5 };
/// The demotion of a primary that is shutting down, and so has little time.
pub(crate) const SHUTDOWN_DEMOTION: Policy = Policy { first_pause: Duration::from_millis(200), max_attempts: 8 };
/// The repair of errant transactions. The attempt count restarts when the suspected transactions change.
pub const ERRANT_REPAIR: Policy = Policy { first_pause: Duration::from_millis(500), max_attempts: 16 };

/// How often an action is attempted, and the pause between attempts. The pause doubles after each attempt.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    first_pause: Duration,
    max_attempts: u32,
}

impl Policy {
    /// The pause after `attempts` attempts. `None`: the limit is reached.
    #[must_use]
    pub fn pause(self, attempts: u32) -> Option<Duration> {
        (attempts < self.max_attempts)
            .then(|| attempts.checked_sub(1).map_or(Duration::ZERO, |doublings| self.first_pause * (1 << doublings)))
    }

    /// Whether the next attempt may begin, `elapsed` after the last one.
    #[must_use]
    pub fn allows(self, attempts: u32, elapsed: Duration) -> bool {
        self.pause(attempts).is_some_and(|pause| elapsed >= pause)
    }

    /// Whether no attempt is left.
    #[must_use]
    pub fn is_exhausted(self, attempts: u32) -> bool {
        attempts >= self.max_attempts
    }
}
