//! The agent's only reader of `CLOCK_BOOTTIME` and `CLOCK_MONOTONIC_RAW`, which time the primary's lease.

use std::time::Duration;

pub use crate::compat::clock::*;
use regent_core::Clocks;
use rustix::time::{ClockId, clock_gettime};

pub fn now() -> Clocks {
    Clocks { boot: read(ClockId::Boottime), raw: read(ClockId::MonotonicRaw) }
}

/// Unix time in milliseconds. For reporting only.
pub fn wall_ms() -> u64 {
    unix_ms(jiff::Timestamp::now())
}

/// Zero for a time before 1970.
pub fn unix_ms(at: jiff::Timestamp) -> u64 {
    u64::try_from(at.as_millisecond()).unwrap_or(0)
}

pub fn from_unix_ms(ms: u64) -> Option<jiff::Timestamp> {
    jiff::Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok()
}

fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}
