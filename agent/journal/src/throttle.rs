//! Limits how many refused API requests are recorded, so that an unauthorized client cannot push older entries out of the
//! journal.

const BURST: u64 = 30;
const INTERVAL_MS: u64 = 60_000;

/// Admits a burst, and then one event a minute.
#[derive(Debug, Default)]
pub struct Throttle {
    /// When the token bucket is full again.
    refilled_at_ms: u64,
}

impl Throttle {
    /// Whether one more event may be recorded. `now_ms` is monotonic.
    pub fn admits(&mut self, now_ms: u64) -> bool {
        let spent_until_ms = self.refilled_at_ms.max(now_ms) + INTERVAL_MS;
        let admits = spent_until_ms <= now_ms + BURST * INTERVAL_MS;
        if admits {
            self.refilled_at_ms = spent_until_ms;
        }
        admits
    }
}
