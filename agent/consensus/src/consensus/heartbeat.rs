//! The Raft leader's heartbeat schedule.
//!
//! A follower starts an election only after three times the minimum election timeout without a message from the leader. Each
//! renewal of the database primary's lease already makes the leader contact all followers. So a healthy cluster needs only one
//! heartbeat between two renewals. Sending fewer heartbeats has a cost: a leader steps down after the maximum election timeout
//! without a majority, so each skipped heartbeat shortens the stall that it can survive.

use std::time::Duration;

use tokio::time::Instant;

use super::options::Timings;

/// How many heartbeats use `fast_interval` after one was sent late, which indicates a busy machine. With the default settings,
/// they take one minute.
const FAST_HEARTBEATS: u32 = 600;

#[derive(Debug)]
pub(super) struct HeartbeatSchedule {
    /// The interval while a member does not respond, or this machine is busy.
    fast_interval: Duration,
    /// The normal interval, counted from the newest message that all members acknowledged.
    slow_interval: Duration,
    last_sent: Option<Instant>,
    /// Remaining heartbeats at the fast rate.
    fast_heartbeats_left: u32,
}

impl HeartbeatSchedule {
    pub(super) fn new(timings: Timings) -> Self {
        let fast_interval = Duration::from_millis(timings.heartbeat_ms);
        // Slightly more than half the lease renewal interval, and less than the silence that starts a follower's election timer.
        let slow_interval = (fast_interval * 11 / 4).min(Duration::from_millis(timings.election_min_ms * 11 / 12));
        Self { fast_interval, slow_interval, last_sent: None, fast_heartbeats_left: 0 }
    }

    /// When the next heartbeat is due. `acked` is the send time of the newest message that all members acknowledged.
    pub(super) fn next_due(&self, now: Instant, acked: Option<Instant>) -> Instant {
        let earliest = self.last_sent.map_or(now, |sent| sent + self.fast_interval);
        acked.filter(|_| self.fast_heartbeats_left == 0).map_or(earliest, |acked| earliest.max(acked + self.slow_interval))
    }

    pub(super) fn record_sent(&mut self, due: Instant, now: Instant) {
        let late = now.saturating_duration_since(due) > self.fast_interval / 2;
        self.fast_heartbeats_left = if late { FAST_HEARTBEATS } else { self.fast_heartbeats_left.saturating_sub(1) };
        self.last_sent = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use regent_core::Settings;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn after_heartbeat(at: Instant, late: Duration) -> HeartbeatSchedule {
        let mut schedule = HeartbeatSchedule::new(Timings::of(&Settings::default()));
        schedule.record_sent(at - late, at);
        schedule
    }

    #[test]
    fn next_heartbeat_is_postponed_when_all_followers_have_acknowledged_recently() {
        let at = Instant::now();
        let schedule = after_heartbeat(at, MS);
        assert_eq!(schedule.next_due(at, Some(at)), at + 275 * MS);
        assert_eq!(schedule.next_due(at + 230 * MS, Some(at + 225 * MS)), at + 500 * MS);
    }

    #[test]
    fn heartbeats_are_fast_while_a_member_does_not_respond() {
        let at = Instant::now();
        let schedule = after_heartbeat(at, MS);
        assert_eq!([None, Some(at - 275 * MS)].map(|acked| schedule.next_due(at, acked)), [at + 100 * MS; 2]);
    }

    #[test]
    fn late_heartbeat_switches_to_the_fast_rate_for_a_while() {
        let at = Instant::now();
        let mut schedule = after_heartbeat(at, 80 * MS);
        assert_eq!(schedule.next_due(at, Some(at)), at + 100 * MS);
        (0..FAST_HEARTBEATS).for_each(|_| schedule.record_sent(at, at));
        assert_eq!(schedule.next_due(at, Some(at)), at + 275 * MS);
    }
}
