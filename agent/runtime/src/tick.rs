//! Aligns periodic tasks to a common tick, because a wakeup costs an idle agent more than the task itself.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// The agent's loops wake at multiples of the first of these that is no longer than their period.
const BEATS: [Duration; 3] = [Duration::from_secs(1), Duration::from_millis(500), Duration::from_millis(100)];

/// An instant at which all beats meet.
static BEGUN: OnceLock<Instant> = OnceLock::new();

/// Lets the agents of one cluster wake together, as far as their clocks agree: the leader hears all reports at once. Other clusters on the same
/// machine have other instants.
pub(crate) fn agree(cluster: &str) {
    let own = cluster.bytes().fold(0_u64, |sum, byte| (sum * 389 + u64::from(byte)) % 1000);
    let past = Duration::from_millis((regent_node::clock::wall_ms() + own) % 1000);
    BEGUN.get_or_init(|| Instant::now().checked_sub(past).unwrap_or_else(Instant::now));
}

/// Waits for about `period`, and wakes with the others.
pub(crate) async fn rest(period: Duration) {
    sleep_until(after(Instant::now(), period)).await;
}

/// The instant at which others wake that is closest to the end of a `period` that began at `from`; of a short one the end itself.
pub(crate) fn after(from: Instant, period: Duration) -> Instant {
    let begun = *BEGUN.get_or_init(|| from);
    begun + end(from.saturating_duration_since(begun), period)
}

fn end(from: Duration, period: Duration) -> Duration {
    let Some(beat) = BEATS.into_iter().find(|beat| *beat <= period) else { return from + period };
    let beats = (from + period + beat / 2).as_millis() / beat.as_millis();
    Duration::from_millis(u64::try_from(beats * beat.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ends(begins: u64, period: u64) -> u128 {
        end(Duration::from_millis(begins), Duration::from_millis(period)).as_millis()
    }

    #[test]
    fn waits_of_one_length_that_begin_apart_end_together() {
        assert_eq!([910, 950, 1049].map(|begins| ends(begins, 200)), [1100, 1200, 1200]);
    }

    #[test]
    fn long_waits_end_with_shorter_ones_and_very_short_ones_as_they_are() {
        assert_eq!([ends(1510, 500), ends(1300, 1000), ends(210, 2000), ends(1510, 25)], [2000, 2000, 2000, 1535]);
    }
}
