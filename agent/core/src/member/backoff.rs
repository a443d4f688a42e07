//! Backoff for restarts of a crashing server and for clone attempts.

use std::time::Duration;

use crate::time::Clocks;

/// A primary that has ended starts again so much later: its recovery may need the processors or the disk by which another is
/// being promoted.
const YIELD: Duration = Duration::from_millis(250);
/// Longest pause between two attempts to start or copy.
pub(super) const BACK_OFF_MAX: Duration = Duration::from_secs(10);

/// Limits how often a server that will not stay up is started.
#[derive(Clone, Debug, Default)]
pub(crate) struct StartLimiter {
    pub(crate) failures: u32,
    pub(crate) not_before: Option<Clocks>,
    /// A former primary waits so long for another to serve (MySQL, MariaDB).
    pub(crate) successor_by: Option<Clocks>,
}

/// Pause before attempt number `failures + 1`.
pub(super) fn back_off(failures: u32) -> Duration {
    Duration::from_millis(200).saturating_mul(1 << failures.min(6)).min(BACK_OFF_MAX)
}

// === impl StartLimiter ===

impl StartLimiter {
    /// A successor is about to be promoted.
    pub(super) fn yields(&mut self, now: Clocks) {
        let at = now.plus(YIELD);
        self.not_before = Some(self.not_before.filter(|before| before.raw > at.raw).unwrap_or(at));
    }

    pub(super) fn failed(&mut self, now: Clocks) {
        self.failures += 1;
        // The first restart is immediate: a crash is usually a single event.
        if self.failures > 1 {
            self.not_before = Some(now.plus(back_off(self.failures)));
        }
    }
}
