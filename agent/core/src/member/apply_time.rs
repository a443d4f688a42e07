//! Estimates how long a replica needs to apply what it has received. A failover waits for that.
//!
//! While the applier commits, its recent rate gives the answer. While it works on one large transaction, the size of the backlog
//! does. An applier that has stalled for longer than that size explains (DDL, a lock) is expected to stall as long again.

use std::collections::VecDeque;
use std::time::Duration;

use crate::time::Clocks;

/// The apply rate is measured over this time.
const WINDOW: Duration = Duration::from_secs(2);
/// A shorter sample misleads: the first commits after a large transaction are far slower than the rest.
const MIN_SAMPLE: Duration = Duration::from_secs(1);
/// Bytes of row events per second, until a large transaction has been measured on this server.
const DEFAULT_BYTE_RATE: f64 = 15e6;
/// A smaller transaction is applied too quickly to be measured.
const LARGE_BYTES: u64 = 32 << 20;
/// An applier that has stalled for this long is not expected to finish sooner than this.
const MIN_WHEN_STALLED: Duration = Duration::from_secs(1);

/// One observation. `applied` and `pending` count as [`crate::Position::amount`] does.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    pub(super) applied: u64,
    pub(super) pending: u64,
    pub(super) pending_bytes: u64,
}

/// The estimate of one replica.
#[derive(Debug, Default)]
pub(super) struct ApplyTime {
    /// The observations at which the applier had advanced, oldest first. Empty without a backlog.
    progress: VecDeque<(Clocks, Backlog)>,
    byte_rate: Option<f64>,
    estimate: Option<Duration>,
}

impl ApplyTime {
    /// `None` when the server does not report its backlog.
    pub(super) fn estimate(&self) -> Option<Duration> {
        self.estimate
    }

    pub(super) fn observe(&mut self, now: Clocks, backlog: Option<Backlog>) {
        self.estimate = backlog.map(|backlog| match self.progress.back() {
            Some((since, last)) if last.applied == backlog.applied && backlog.pending > 0 => {
                self.by_size(backlog, now.at_least_since(*since))
            }
            _ => self.on_progress(now, backlog),
        });
        if backlog.is_none_or(|backlog| backlog.pending == 0) {
            self.progress.clear();
        }
    }

    fn on_progress(&mut self, now: Clocks, backlog: Backlog) -> Duration {
        self.update_byte_rate(now, backlog);
        self.progress.retain(|(at, before)| now.at_least_since(*at) <= WINDOW && before.applied < backlog.applied);
        let estimate = match self.progress.front().filter(|(at, _)| now.at_least_since(*at) >= MIN_SAMPLE) {
            _ if backlog.pending == 0 => Duration::ZERO,
            Some((at, before)) => {
                let unit_time = now.at_least_since(*at).as_secs_f64() / (backlog.applied - before.applied) as f64;
                seconds(unit_time * backlog.pending as f64)
            }
            None => self.by_size(backlog, Duration::ZERO),
        };
        self.progress.push_back((now, backlog));
        estimate
    }

    fn by_size(&self, backlog: Backlog, stalled: Duration) -> Duration {
        let predicted = seconds(backlog.pending_bytes as f64 / self.byte_rate.unwrap_or(DEFAULT_BYTE_RATE));
        predicted.abs_diff(stalled).max(stalled.min(MIN_WHEN_STALLED))
    }

    /// Measures the byte rate when a large transaction has ended.
    fn update_byte_rate(&mut self, now: Clocks, backlog: Backlog) {
        let Some((since, last)) = self.progress.back() else { return };
        let (bytes, took) = (last.pending_bytes.saturating_sub(backlog.pending_bytes), now.at_least_since(*since));
        if bytes >= LARGE_BYTES && took >= MIN_WHEN_STALLED {
            let rate = bytes as f64 / took.as_secs_f64();
            self.byte_rate = Some(self.byte_rate.map_or(rate, |before| before.midpoint(rate)));
        }
    }
}

fn seconds(seconds: f64) -> Duration {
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
    fn one_write_after_a_long_pause_is_no_backlog() {
        assert_eq!(estimates([(0, 7, 0, 0), (60_000, 7, 1, 0)]), [0, 0]);
    }

    #[test]
    fn a_large_transaction_is_predicted_by_its_size_and_the_next_by_the_measured_rate() {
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
