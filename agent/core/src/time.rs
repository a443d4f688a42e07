//! Measures time on two clocks, so that a lease stays safe if one of them runs slow or stops.
//!
//! The primary (the lease's holder) treats it as expired once *either* `CLOCK_BOOTTIME` or `CLOCK_MONOTONIC_RAW` passes the
//! deadline. The Raft leader (the grantor) waits for *both*. NTP may slew the first clock by far more than the drift margin, and
//! suspending the machine stops the second.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// One reading of both clocks. Comparable only on the machine that made it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Clocks {
    /// `CLOCK_BOOTTIME`: counts while the machine is suspended.
    pub boot: Duration,
    /// `CLOCK_MONOTONIC_RAW`: not slewed by NTP, stands still while the machine is suspended.
    pub raw: Duration,
}

/// An instant on both clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Deadline(pub Clocks);

/// The fraction by which the grantor waits longer than the lease, to allow for clock drift on both sides.
pub const DRIFT_MARGIN: f64 = 0.01;

/// `lease` plus the drift margin that a grantor adds to it.
#[must_use]
pub fn with_margin(lease: Duration) -> Duration {
    lease + lease.mul_f64(DRIFT_MARGIN)
}

impl Clocks {
    /// Advances both clocks by `by`. For tests and simulations.
    #[must_use]
    pub fn plus(self, by: Duration) -> Self {
        Self { boot: self.boot + by, raw: self.raw + by }
    }

    pub(crate) fn minus(self, by: Duration) -> Self {
        Self { boot: self.boot.saturating_sub(by), raw: self.raw.saturating_sub(by) }
    }

    /// This reading, or `other` if that is later.
    pub(crate) fn max_with(self, other: Option<Self>) -> Self {
        other.filter(|other| other.raw > self.raw).unwrap_or(self)
    }

    /// The deadline `after` from now.
    #[must_use]
    pub fn deadline(self, after: Duration) -> Deadline {
        Deadline(self.plus(after))
    }

    /// Time since `earlier`, by the clock that moved less; for grantors and for timers that must not fire early.
    #[must_use]
    pub fn at_least_since(self, earlier: Self) -> Duration {
        self.boot.saturating_sub(earlier.boot).min(self.raw.saturating_sub(earlier.raw))
    }

    /// Time since `earlier`, by the clock that moved more; for holders.
    #[must_use]
    pub fn at_most_since(self, earlier: Self) -> Duration {
        self.boot.saturating_sub(earlier.boot).max(self.raw.saturating_sub(earlier.raw))
    }
}

impl Deadline {
    /// Whether the deadline has passed on either clock, as a lease *holder* must assume.
    #[must_use]
    pub fn over_for_holder(self, now: Clocks) -> bool {
        now.boot >= self.0.boot || now.raw >= self.0.raw
    }

    /// Whether the deadline has passed on both clocks, as a lease *grantor* requires.
    #[must_use]
    pub fn over_for_grantor(self, now: Clocks) -> bool {
        now.boot >= self.0.boot && now.raw >= self.0.raw
    }

    /// Time left for a holder; zero when over.
    #[must_use]
    pub fn left_for_holder(self, now: Clocks) -> Duration {
        self.0.boot.saturating_sub(now.boot).min(self.0.raw.saturating_sub(now.raw))
    }

    /// The later of two deadlines, clock by clock.
    #[must_use]
    pub fn later(self, other: Self) -> Self {
        Self(Clocks { boot: self.0.boot.max(other.0.boot), raw: self.0.raw.max(other.0.raw) })
    }

    /// This deadline, `by` earlier.
    #[must_use]
    pub fn earlier_by(self, by: Duration) -> Self {
        Self(self.0.minus(by))
    }
}
