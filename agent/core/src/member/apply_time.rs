//! Estimates how long a replica needs to apply what it has received. A failover waits for that.
//!
//! While the applier commits, the estimate uses its recent rate. While it works on one large transaction, the estimate uses the
//! backlog's size. If the applier overruns that estimate without progress (DDL, a lock), the overrun so far becomes the estimate.

use std::collections::VecDeque;
use std::time::Duration;

use crate::time::Clocks;

/// The apply rate is measured over this time.
const RATE_WINDOW: Duration = Duration::from_secs(2);
/// The minimum time over which a rate is measured. The first commits after a large transaction are far slower than the rest.
const MIN_RATE_WINDOW: Duration = Duration::from_secs(1);
/// Bytes of row events per second, until a large transaction has been measured on this server.
const DEFAULT_BYTE_RATE: f64 = 15e6;
/// The minimum transaction size from which the byte rate is measured. A smaller transaction is applied too quickly to be
/// measured.
const LARGE_TRANSACTION_BYTES: u64 = 32 << 20;
/// The minimum estimate for an applier that has made no progress for at least this long.
const MIN_STALLED_ESTIMATE: Duration = Duration::from_secs(1);

/// One observation of the applier. `applied` and `pending` are transactions, or bytes of WAL on PostgreSQL.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    pub(super) applied: u64,
    pub(super) pending: u64,
    pub(super) pending_bytes: u64,
}

/// Estimates one replica's remaining apply time.
#[derive(Debug, Default)]
pub(super) struct ApplyTime {
    /// The observations at which the applier had advanced, oldest first. Empty without a backlog.
    progress: VecDeque<(Clocks, Backlog)>,
    byte_rate: Option<f64>,
    estimate: Option<Duration>,
    stalled: Duration,
}

impl ApplyTime {
    /// `None` when the server does not report its backlog.
    pub(super) fn estimate(&self) -> Option<Duration> {
        self.estimate
    }

    pub(super) fn observe(&mut self, now: Clocks, backlog: Option<Backlog>) {
        self.estimate = backlog.map(|backlog| match self.progress.back() {
            Some((since, last)) if last.applied == backlog.applied && backlog.pending > 0 => {
                self.estimate_from_size(backlog, now.at_least_since(*since))
            }
            _ => self.on_progress(now, backlog),
        });
        if backlog.is_none_or(|backlog| backlog.pending == 0) {
            self.progress.clear();
        }
        self.stalled = self.progress.back().map_or(Duration::ZERO, |(since, _)| now.at_least_since(*since));
    }

    /// For how long the applier has had a backlog without advancing.
    pub(super) fn stalled(&self) -> Duration {
        self.stalled
    }

    fn on_progress(&mut self, now: Clocks, backlog: Backlog) -> Duration {
        self.update_byte_rate(now, backlog);
        self.progress.retain(|(at, before)| now.at_least_since(*at) <= RATE_WINDOW && before.applied < backlog.applied);
        let estimate = match self.progress.front().filter(|(at, _)| now.at_least_since(*at) >= MIN_RATE_WINDOW) {
            _ if backlog.pending == 0 => Duration::ZERO,
            Some((at, before)) => {
                let unit_time = now.at_least_since(*at).as_secs_f64() / (backlog.applied - before.applied) as f64;
                saturating_duration(unit_time * backlog.pending as f64)
            }
            None => self.estimate_from_size(backlog, Duration::ZERO),
        };
        self.progress.push_back((now, backlog));
        estimate
    }

    fn estimate_from_size(&self, backlog: Backlog, stalled: Duration) -> Duration {
        let predicted = saturating_duration(backlog.pending_bytes as f64 / self.byte_rate.unwrap_or(DEFAULT_BYTE_RATE));
        predicted.abs_diff(stalled).max(stalled.min(MIN_STALLED_ESTIMATE))
    }

    /// Measures the byte rate when a large transaction has ended.
    fn update_byte_rate(&mut self, now: Clocks, backlog: Backlog) {
        let Some((since, last)) = self.progress.back() else { return };
        let (bytes, took) = (last.pending_bytes.saturating_sub(backlog.pending_bytes), now.at_least_since(*since));
        if bytes >= LARGE_TRANSACTION_BYTES && took >= MIN_STALLED_ESTIMATE {
            let rate = bytes as f64 / took.as_secs_f64();
            self.byte_rate = Some(self.byte_rate.map_or(rate, |before| before.midpoint(rate)));
        }
    }
}

fn saturating_duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimate in ms after each (ms, applied, pending, pending MB).
    fn estimates<const N: usize>(observations: [(u64, u64, u64, u64); N]) -> [u128; N] {
        let mut time = ApplyTime::default();
        observations.map(|(ms, applied, pending, mb)| {
            let now = Clocks::default().plus(Duration::from_millis(ms));
            time.observe(now, Some(Backlog { applied, pending, pending_bytes: mb * 1_000_000 }));
            time.estimate().expect("an estimate").as_millis()
        })
    }

    #[test]
    fn small_transactions_are_estimated_from_the_recent_rate() {
        assert_eq!(estimates([(0, 0, 10, 0), (1000, 500, 1500, 0), (2000, 2000, 0, 0)]), [0, 3000, 0]);
    }

    #[test]
    fn first_write_after_a_long_pause_does_not_count_as_a_stall() {
        assert_eq!(estimates([(0, 7, 0, 0), (60_000, 7, 1, 0)]), [0, 0]);
    }

    #[test]
    fn large_transaction_estimate_uses_the_default_byte_rate_until_one_is_measured() {
        let observations = [(0, 7, 1, 150), (2000, 7, 1, 150), (5000, 8, 0, 0), (20_000, 8, 1, 300)];
        assert_eq!(estimates(observations), [10_000, 8000, 0, 10_000]);
    }

    #[test]
    fn one_slow_commit_after_a_large_transaction_is_not_extrapolated() {
        assert_eq!(estimates([(0, 7, 1, 150), (5000, 8, 500, 3), (5150, 9, 499, 3)]), [10_000, 102, 102]);
    }

    #[test]
    fn the_estimate_of_a_blocked_applier_grows() {
        assert_eq!(estimates([(0, 7, 1, 0), (8000, 7, 9, 0)]), [0, 8000]);
    }
}
