//! A machine's simulated `CLOCK_BOOTTIME` and `CLOCK_MONOTONIC_RAW`, each with its own origin and drift.

use std::time::Duration;

use regent_core::{Clocks, Deadline};

/// Microseconds of simulated time.
pub type Micros = u64;

/// One millisecond.
pub const MS: Micros = 1000;

#[derive(Clone, Debug)]
pub struct MachineClock {
    /// Origin of `CLOCK_BOOTTIME`.
    pub boot_origin: Micros,
    /// Origin of `CLOCK_MONOTONIC_RAW`.
    pub raw_origin: Micros,
    /// Drift of `CLOCK_BOOTTIME`, in parts per million.
    pub boot_ppm: i64,
    /// Drift of `CLOCK_MONOTONIC_RAW`, in parts per million.
    pub raw_ppm: i64,
    /// Time that the machine was suspended, which `CLOCK_MONOTONIC_RAW` does not count.
    pub suspended_time: Micros,
}

impl MachineClock {
    /// Reads both clocks at `now`, which is true time: the simulation's own time, without drift.
    #[must_use]
    pub fn read(&self, now: Micros) -> Clocks {
        Clocks {
            boot: Duration::from_micros(self.boot_origin + apply_drift(now, self.boot_ppm)),
            raw: Duration::from_micros(self.raw_origin + apply_drift(now.saturating_sub(self.suspended_time), self.raw_ppm)),
        }
    }

    /// How long a lease holder can wait, in true time, without missing `deadline`.
    #[must_use]
    pub fn time_until(&self, now: Micros, deadline: Deadline) -> Micros {
        let left = u64::try_from(deadline.left_for_holder(self.read(now)).as_micros()).unwrap_or(u64::MAX);
        // Subtract 2%, because a fast clock reaches the deadline earlier.
        left - left / 50
    }
}

fn apply_drift(time: Micros, ppm: i64) -> Micros {
    let change = i128::from(time) * i128::from(ppm) / 1_000_000;
    u64::try_from(i128::from(time) + change).unwrap_or(0)
}
