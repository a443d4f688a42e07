//! Aligns periodic tasks to a common tick, because a wakeup costs an idle agent more than the task itself.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The tick lengths, longest first. A periodic task uses the longest tick that fits in its period, and wakes at a multiple of
/// that tick.
const TICKS: [Duration; 3] = [Duration::from_secs(1), Duration::from_millis(500), Duration::from_millis(100)];

/// An instant at which all ticks coincide.
static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Makes the agents of one cluster wake together, as far as their clocks agree, so the leader gets all reports at once. Other
/// clusters on the same machine get other offsets.
pub(crate) fn align(cluster: &str) {
    let offset_ms = cluster.bytes().fold(0_u64, |sum, byte| (sum * 389 + u64::from(byte)) % 1000);
    let elapsed = Duration::from_millis((regent_node::clock::wall_ms() + offset_ms) % 1000);
    ORIGIN.get_or_init(|| Instant::now().checked_sub(elapsed).unwrap_or_else(Instant::now));
}

/// Sleeps for about `period`, until a tick.
pub(crate) async fn sleep(period: Duration) {
    sleep_until(nearest_after(Instant::now(), period)).await;
}

/// The tick closest to `from + period`. A period shorter than every tick is not rounded.
pub(crate) fn nearest_after(from: Instant, period: Duration) -> Instant {
    let origin = *ORIGIN.get_or_init(|| from);
    origin + round_to_tick(from.saturating_duration_since(origin), period)
}

fn round_to_tick(from: Duration, period: Duration) -> Duration {
    let Some(tick) = TICKS.into_iter().find(|tick| *tick <= period) else { return from + period };
    let ticks = (from + period + tick / 2).as_millis() / tick.as_millis();
    Duration::from_millis(u64::try_from(ticks * tick.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end_ms(start_ms: u64, period: u64) -> u128 {
        round_to_tick(Duration::from_millis(start_ms), Duration::from_millis(period)).as_millis()
    }

    #[test]
    fn waits_with_nearby_starts_end_on_the_same_tick() {
        assert_eq!([910, 950, 1049].map(|start_ms| end_ms(start_ms, 200)), [1100, 1200, 1200]);
    }

    #[test]
    fn long_waits_share_ticks_and_very_short_waits_are_not_rounded() {
        assert_eq!([end_ms(1510, 500), end_ms(1300, 1000), end_ms(210, 2000), end_ms(1510, 25)], [2000, 2000, 2000, 1535]);
    }
}
