//! Backoff for restarts of a crashing server and for clone attempts.

use std::time::Duration;

use crate::Reason;
use crate::ids::Epoch;
use crate::time::Clocks;

/// Delays a former primary's restart. Its crash recovery could compete with the promotion for CPU or disk.
const RESTART_DELAY: Duration = Duration::from_millis(250);
/// The longest pause between two attempts to start or clone.
pub(super) const BACK_OFF_MAX: Duration = Duration::from_secs(10);

/// The limit of automatic clones in one epoch. This many clones indicate a loop in which something breaks each copy.
const CLONES_MAX: u32 = 5;
/// The clone count is reset after this long without a clone.
const CLONE_COUNT_EXPIRY: Duration = Duration::from_secs(6 * 3600);
/// The pause after the third clone. It doubles with each further clone.
const CLONE_PAUSE: Duration = Duration::from_secs(60);

/// Limits repeated clones, which load the primary. A clone counts toward the limit even if the member then replicates for a while
/// before it breaks again.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct CloneLimiter {
    count: u32,
    last_clone: Option<(Epoch, Clocks)>,
}

/// Limits how often a server that will not stay up is started.
#[derive(Clone, Debug, Default)]
pub(crate) struct StartLimiter {
    pub(crate) failures: u32,
    pub(crate) not_before: Option<Clocks>,
    /// Until when a former primary waits for its successor to become writable (MySQL, MariaDB).
    pub(crate) successor_deadline: Option<Clocks>,
}

/// Pause before attempt number `failures + 1`.
pub(super) fn back_off(failures: u32) -> Duration {
    Duration::from_millis(200).saturating_mul(1 << failures.min(6)).min(BACK_OFF_MAX)
}

impl StartLimiter {
    /// Delays the restart because a successor is about to be promoted.
    pub(super) fn postpone(&mut self, now: Clocks) {
        let at = now.plus(RESTART_DELAY);
        self.not_before = Some(self.not_before.filter(|before| before.raw > at.raw).unwrap_or(at));
    }

    pub(super) fn record_failure(&mut self, now: Clocks) {
        self.failures += 1;
        // The first restart is immediate: a crash is usually a single event.
        if self.failures > 1 {
            self.not_before = Some(now.plus(back_off(self.failures)));
        }
    }
}

impl CloneLimiter {
    pub(super) fn record(&mut self, epoch: Epoch, now: Clocks) {
        *self = Self { count: self.recent_count(epoch, now) + 1, last_clone: Some((epoch, now)) };
    }

    pub(super) fn allows(&self, epoch: Epoch, now: Clocks) -> bool {
        match self.recent_count(epoch, now) {
            ..3 => true,
            CLONES_MAX.. => false,
            count => self.last_clone.is_none_or(|(_, at)| now.at_least_since(at) >= CLONE_PAUSE * (1 << (count - 3))),
        }
    }

    /// The message for a member that needs a clone and may not start one.
    pub(super) fn limit_message(&self, epoch: Epoch) -> Option<String> {
        (self.count >= CLONES_MAX && self.last_clone.is_some_and(|(last, _)| last == epoch)).then(|| {
            Reason::RetryLimitReached
                .tag(format!("{CLONES_MAX} clones did not help: find the cause, then run `regentctl reclone`"))
        })
    }

    fn recent_count(&self, epoch: Epoch, now: Clocks) -> u32 {
        self.last_clone
            .filter(|(last, at)| *last == epoch && now.at_least_since(*at) < CLONE_COUNT_EXPIRY)
            .map_or(0, |_| self.count)
    }
}
