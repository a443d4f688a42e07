//! Decides how much time and I/O warming may use.

use std::time::Duration;

use regent_engine::warming::CacheUsage;

pub(super) const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(1800);
/// A replica reads an unchanged list again after this time, because its own readers may have evicted some of it.
pub(super) const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// The primary spends 1/200 of one thread's time on its list, and as much on each replica.
const PRIMARY_REST: u32 = 200;
/// On a busy primary, most of the measured time is waiting. One slow moment must not leave the replicas cold.
const PRIMARY_REST_MAX: Duration = Duration::from_secs(60);
/// A replica spends 1/20 of one thread's time on data that it has already. The primary never spends more.
const REPLICA_REST: u32 = 20;
/// Any disk delivers less than this within moments.
const LOADED_BYTES_MIN: u64 = 32 << 20;

pub(super) fn is_worth_copying(usage: CacheUsage) -> bool {
    usage.loaded_bytes >= LOADED_BYTES_MIN
}

pub(super) fn has_changed(before: CacheUsage, now: CacheUsage) -> bool {
    is_change(now.loaded_bytes.abs_diff(before.loaded_bytes), now)
}

/// Whether `loaded_bytes` are 1 % of the cache.
pub(super) fn is_change(loaded_bytes: u64, cache: CacheUsage) -> bool {
    loaded_bytes >= cache.size_bytes / 100
}

/// How much has entered the cache since it had taken in `loaded_bytes`. 0 if that is less than a quarter of it.
pub(super) fn turnover(loaded_bytes: u64, now: CacheUsage) -> u64 {
    Some(now.loaded_bytes.saturating_sub(loaded_bytes))
        .filter(|bytes| *bytes >= LOADED_BYTES_MIN.max(now.size_bytes / 4))
        .unwrap_or(0)
}

/// The pause after work that took these times on the primary and on the replica.
pub(super) fn rest(primary: Duration, replica: Duration) -> Duration {
    (primary * PRIMARY_REST).min(PRIMARY_REST_MAX).max(primary.max(replica) * REPLICA_REST).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// The pause after reading `bytes` from the disk. Unless a switchover waits, the disk is left to replication half of the time.
pub(super) fn after_load(bytes: u64, took: Duration, bytes_per_second: u64, is_demanded: bool) -> Duration {
    let limited = Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64).saturating_sub(took);
    if is_demanded { limited } else { limited.max(took) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_moment_delays_the_next_pass_by_a_minute() {
        assert_eq!(
            [10, 200, 2000, 10_000].map(|ms| rest(Duration::from_millis(ms), Duration::ZERO).as_secs()),
            [10, 40, 60, 200]
        );
    }

    #[test]
    fn a_switchover_may_saturate_a_slow_disk_but_never_exceeds_the_limit() {
        let pause_ms = |took_ms, is_demanded| after_load(1000, Duration::from_millis(took_ms), 1000, is_demanded).as_millis();
        assert_eq!([pause_ms(100, true), pause_ms(100, false), pause_ms(3000, true), pause_ms(3000, false)], [900, 900, 0, 3000]);
    }
}
