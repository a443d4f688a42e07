//! Tracks which replicas have caught up. A streaming replica may still lack what was written while it was down.
//!
//! Commits would wait for the replica to receive that backlog, and a failover for it to apply the backlog. So a replica becomes
//! synchronous only when it has caught up, or when its lag stops shrinking: if the primary writes faster than the replica can
//! follow, the replica catches up only when commits wait for it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::ids::MemberId;
use crate::message::PeerSummary;
use crate::position::Position;
use crate::time::Clocks;

/// A replica whose lag has not shrunk for this long counts as caught up, however far behind it is.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// The catch-up timeout if only the applier lags. It is shorter because commits do not wait for the applier, and having each
/// write on a second server matters more than a quick failover.
const APPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// The apply lag that is acceptable in a failover.
const MAX_APPLY_LAG_MS: u64 = 1000;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The primary's recent positions, and the replicas that are behind them.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Oldest first. A replica that has any of these positions has caught up.
    samples: VecDeque<(Clocks, Position)>,
    lagging_replicas: BTreeMap<MemberId, LaggingReplica>,
}

/// A replica that streams and is behind.
#[derive(Clone, Copy, Debug)]
struct LaggingReplica {
    lag_shrank_at: Clocks,
    /// When it was last seen streaming. Only a long interruption restarts the catch-up timeout.
    streamed_at: Clocks,
    /// Its smallest distance so far, as [`Position::missing_from`] counts it, and its smallest apply lag in ms.
    min_lag: (u64, u64),
}

/// A replica's catch-up progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    /// It lacks what was written while it was disconnected.
    Behind,
    /// It has received all but the latest writes, and has yet to apply them.
    Received,
    /// It has received and applied all but the latest writes.
    Applied,
}

impl Backlog {
    /// Whether the primary's position is still unknown.
    pub(super) fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }

    /// Records the primary's position and drops samples older than `window`. Returns `false` and does nothing if the last sample
    /// is too recent.
    pub(super) fn sample(&mut self, now: Clocks, position: &Position, window: Duration) -> bool {
        if self.samples.back().is_some_and(|(at, _)| now.at_least_since(*at) < SAMPLE_INTERVAL) {
            return false;
        }
        self.samples.retain(|(at, _)| now.at_least_since(*at) < window);
        self.samples.push_back((now, position.clone()));
        true
    }

    /// Updates a streaming replica's progress from its newest report.
    pub(super) fn observe(&mut self, now: Clocks, member: MemberId, report: Option<&PeerSummary>) {
        let reported = self.reported_progress(report);
        if reported == Progress::Applied {
            self.lagging_replicas.remove(&member);
            return;
        }
        let (missing, lag) = self.missing_and_lag(report);
        // How many of the latest writes a replica lacks depends only on when it was polled, so count them as 0.
        let min_lag = (if reported == Progress::Received { 0 } else { missing }, lag);
        let start = LaggingReplica { lag_shrank_at: now, streamed_at: now, min_lag };
        let behind = self.lagging_replicas.entry(member).or_insert(start);
        if now.at_least_since(behind.streamed_at) >= CATCH_UP_TIMEOUT {
            *behind = start;
        }
        behind.streamed_at = now;
        if min_lag.0 < behind.min_lag.0 || min_lag.1 < behind.min_lag.1 {
            behind.lag_shrank_at = now;
            behind.min_lag = (min_lag.0.min(behind.min_lag.0), min_lag.1.min(behind.min_lag.1));
        }
    }

    /// A streaming replica's progress. A replica whose lag has stopped shrinking counts as caught up.
    pub(super) fn progress(&self, now: Clocks, member: MemberId, report: Option<&PeerSummary>) -> Progress {
        let reported = self.reported_progress(report);
        let timeout = if reported == Progress::Received { APPLY_TIMEOUT } else { CATCH_UP_TIMEOUT };
        let timed_out =
            self.lagging_replicas.get(&member).is_some_and(|behind| now.at_least_since(behind.lag_shrank_at) >= timeout);
        if timed_out { Progress::Applied } else { reported }
    }

    fn reported_progress(&self, report: Option<&PeerSummary>) -> Progress {
        let Some(PeerSummary { position: Some(received), lag_ms, .. }) = report else { return Progress::Behind };
        match self.samples.iter().any(|(_, sample)| received.contains(sample)) {
            false => Progress::Behind,
            true if lag_ms.is_some_and(|lag| lag > MAX_APPLY_LAG_MS) => Progress::Received,
            true => Progress::Applied,
        }
    }

    fn missing_and_lag(&self, report: Option<&PeerSummary>) -> (u64, u64) {
        let newest = self.samples.back().map(|(_, sample)| sample);
        let received = report.and_then(|report| report.position.as_ref());
        let missing = received.zip(newest).and_then(|(received, newest)| received.missing_from(newest));
        (missing.unwrap_or(u64::MAX), report.and_then(|report| report.lag_ms).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Epoch;
    use crate::position::GtidSet;

    const WINDOW: Duration = Duration::from_secs(2);
    const REPLICA: MemberId = MemberId(2);

    fn clocks_at(ms: u64) -> Clocks {
        Clocks::default().plus(Duration::from_millis(ms))
    }

    fn position(count: u64) -> Position {
        let mut set = GtidSet::default();
        set.insert("00000001-0000-4000-8000-000000000000", 1, count);
        Position::Mysql(set)
    }

    fn report(received: u64, lag_ms: u64) -> PeerSummary {
        PeerSummary {
            stalled: false,
            member: REPLICA,
            age_ms: 0,
            sync_version: 1,
            acknowledges: false,
            followed: Epoch(1),
            wants_reclone: false,
            position: Some(position(received)),
            lag_ms: Some(lag_ms),
            unapplied: None,
            receives: false,
            memory: crate::message::AckedWrites::Whole,
            wrong: false,
        }
    }

    /// The primary writes 100 transactions a second, and the replica has `received(second)` of them.
    fn simulate_streaming(backlog: &mut Backlog, seconds: std::ops::Range<u64>, received: impl Fn(u64) -> u64) -> Progress {
        let mut progress = Progress::Behind;
        for second in seconds {
            backlog.sample(clocks_at(second * 1000), &position(10_000 + 100 * second), WINDOW);
            let report = report(1 + received(second), 0);
            backlog.observe(clocks_at(second * 1000), REPLICA, Some(&report));
            progress = backlog.progress(clocks_at(second * 1000), REPLICA, Some(&report));
        }
        progress
    }

    #[test]
    fn replica_with_a_recent_primary_position_is_caught_up() {
        let mut backlog = Backlog::default();
        assert_eq!(backlog.progress(clocks_at(0), REPLICA, Some(&report(9, 0))), Progress::Behind);
        for (ms, count) in [(0, 100), (1000, 200), (2500, 300)] {
            backlog.sample(clocks_at(ms), &position(count), WINDOW);
        }
        assert_eq!(backlog.progress(clocks_at(2500), REPLICA, Some(&report(150, 0))), Progress::Behind);
        assert_eq!(backlog.progress(clocks_at(2500), REPLICA, Some(&report(200, 0))), Progress::Applied);
        assert_eq!(backlog.progress(clocks_at(2500), REPLICA, Some(&report(300, 5000))), Progress::Received);
    }

    #[test]
    fn replica_with_shrinking_lag_counts_as_behind_until_it_catches_up() {
        assert_eq!(simulate_streaming(&mut Backlog::default(), 0..60, |second| 150 * second), Progress::Behind);
        assert_eq!(simulate_streaming(&mut Backlog::default(), 0..300, |second| 150 * second), Progress::Applied);
    }

    #[test]
    fn replica_whose_lag_stops_shrinking_counts_as_caught_up_after_timeout() {
        let mut backlog = Backlog::default();
        assert_eq!(simulate_streaming(&mut backlog, 0..10, |second| 50 * second), Progress::Behind);
        assert_eq!(simulate_streaming(&mut backlog, 10..11, |second| 50 * second), Progress::Applied);
        assert_eq!(
            simulate_streaming(&mut backlog, 15..16, |second| 50 * second),
            Progress::Applied,
            "a short interruption does not reset the timeout"
        );
        assert_eq!(
            simulate_streaming(&mut backlog, 40..41, |second| 50 * second),
            Progress::Behind,
            "a long interruption resets the timeout"
        );
    }

    #[test]
    fn lagging_applier_is_awaited_only_while_its_lag_shrinks() {
        let progress = |lag_ms: fn(u64) -> u64| {
            let mut backlog = Backlog::default();
            [0, 1, 2, 3].map(|second| {
                backlog.sample(clocks_at(second * 1000), &position(100 * second + 110), WINDOW);
                let report = report(100 * second + 110, lag_ms(second));
                backlog.observe(clocks_at(second * 1000), REPLICA, Some(&report));
                backlog.progress(clocks_at(second * 1000), REPLICA, Some(&report))
            })
        };
        assert_eq!(progress(|second| 9000 - second), [Progress::Received; 4]);
        assert_eq!(progress(|second| 9000 + second)[2..], [Progress::Received, Progress::Applied]);
    }

    #[test]
    fn replica_without_reports_counts_as_caught_up_after_timeout() {
        let mut backlog = Backlog::default();
        for second in 0..11 {
            backlog.sample(clocks_at(second * 1000), &position(9), WINDOW);
            backlog.observe(clocks_at(second * 1000), REPLICA, None);
        }
        assert_eq!(backlog.progress(clocks_at(9_000), REPLICA, None), Progress::Behind);
        assert_eq!(backlog.progress(clocks_at(10_000), REPLICA, None), Progress::Applied);
    }
}
