//! The only place where the agent reads the two clocks of the lease.

use std::time::Duration;

use regent_core::Clocks;
use rustix::time::{ClockId, clock_gettime};

/// Both clocks now.
pub fn now() -> Clocks {
    Clocks { boot: read(ClockId::Boottime), raw: read(ClockId::MonotonicRaw) }
}

/// Unix time, ms; for people only.
pub fn wall_ms() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0)
}

/// The instant of a Unix time, ms.
pub fn instant(ms: u64) -> Option<jiff::Timestamp> {
    jiff::Timestamp::from_millisecond(i64::try_from(ms).ok()?).ok()
}

fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}
