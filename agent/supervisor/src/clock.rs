//! The two clocks that time the lease, `CLOCK_BOOTTIME` and `CLOCK_MONOTONIC_RAW`. A deadline expires when either reaches it.

use std::time::Duration;

use rustix::time::{ClockId, DynamicClockId, Timespec, clock_gettime_dynamic};

/// A reading or a deadline on both clocks, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Clocks {
    /// `CLOCK_BOOTTIME`: counts while the machine is suspended.
    pub(crate) boot_ns: u64,
    /// `CLOCK_MONOTONIC_RAW`: not slewed by NTP.
    pub(crate) raw_ns: u64,
}

/// The current `(CLOCK_BOOTTIME, CLOCK_MONOTONIC_RAW)`, the time base of [`crate::protocol::Rpc::Arm`].
#[must_use]
pub fn now_ns() -> (u64, u64) {
    let now = Clocks::now();
    (now.boot_ns, now.raw_ns)
}

impl Clocks {
    pub(crate) fn now() -> Self {
        let boot = clock_gettime_dynamic(DynamicClockId::Boottime).expect("Linux has CLOCK_BOOTTIME since 2.6.39");
        Self { boot_ns: to_ns(boot), raw_ns: to_ns(rustix::time::clock_gettime(ClockId::MonotonicRaw)) }
    }

    pub(crate) fn earlier_by(self, by: Duration) -> Self {
        let ns = u64::try_from(by.as_nanos()).unwrap_or(u64::MAX);
        Self { boot_ns: self.boot_ns.saturating_sub(ns), raw_ns: self.raw_ns.saturating_sub(ns) }
    }

    pub(crate) fn later_by(self, by: Duration) -> Self {
        let ns = u64::try_from(by.as_nanos()).unwrap_or(u64::MAX);
        Self { boot_ns: self.boot_ns.saturating_add(ns), raw_ns: self.raw_ns.saturating_add(ns) }
    }

    /// The time until this deadline on the clock that is further ahead. Zero if it has passed on either.
    pub(crate) fn time_left(self, now: Self) -> Duration {
        Duration::from_nanos(self.boot_ns.saturating_sub(now.boot_ns).min(self.raw_ns.saturating_sub(now.raw_ns)))
    }

    /// Whether this deadline comes before `other` on either clock.
    pub(crate) fn is_before(self, other: Self) -> bool {
        self.boot_ns < other.boot_ns || self.raw_ns < other.raw_ns
    }
}

fn to_ns(time: Timespec) -> u64 {
    u64::try_from(time.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(time.tv_nsec).unwrap_or(0)
}

pub(crate) fn to_timespec(time: Duration) -> Timespec {
    Timespec::try_from(time).unwrap_or(Timespec { tv_sec: i64::MAX, tv_nsec: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_follows_the_clock_that_is_further_ahead() {
        let deadline = Clocks { boot_ns: 100, raw_ns: 200 };
        assert_eq!(deadline.time_left(Clocks { boot_ns: 90, raw_ns: 0 }), Duration::from_nanos(10));
        assert_eq!(deadline.time_left(Clocks { boot_ns: 0, raw_ns: 195 }), Duration::from_nanos(5));
        assert_eq!(deadline.time_left(Clocks { boot_ns: 101, raw_ns: 0 }), Duration::ZERO);
        assert_eq!(deadline.time_left(Clocks { boot_ns: 0, raw_ns: 201 }), Duration::ZERO);
    }
}
