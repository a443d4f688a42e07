//! The Raft leader's heartbeat schedule.
//!
//! No follower starts an election before three times the minimum timeout, and each lease renewal reaches all of them. So a
//! healthy cluster needs one heartbeat between two renewals. But a leader steps down after the maximum timeout without a
//! majority, so each skipped heartbeat shortens the stall that it can survive.

use std::time::Duration;

use tokio::time::Instant;

use super::options::Timings;

/// So many heartbeats after one that was late are sent at the quick rate: a minute, at the usual lease.
const WARY: u32 = 600;

/// A leader's heartbeats.
#[derive(Debug)]
pub(super) struct HeartbeatSchedule {
    /// Between two while somebody does not answer, or this machine is busy.
    quick: Duration,
    /// After the newest message that all have answered.
    slow: Duration,
    sent: Option<Instant>,
    /// How many more are sent at the quick rate.
    wary: u32,
}

// === impl HeartbeatSchedule ===

impl HeartbeatSchedule {
    pub(super) fn new(timings: Timings) -> Self {
        let quick = Duration::from_millis(timings.heartbeat_ms);
        // A little more than half of the time between two renewals, and less than makes a follower look at its clock.
        let slow = (quick * 11 / 4).min(Duration::from_millis(timings.election_min_ms * 11 / 12));
        Self { quick, slow, sent: None, wary: 0 }
    }

    /// When the next one is due. `heard`: when the newest message was sent that all have answered.
    pub(super) fn due(&self, now: Instant, heard: Option<Instant>) -> Instant {
        let earliest = self.sent.map_or(now, |sent| sent + self.quick);
        heard.filter(|_| self.wary == 0).map_or(earliest, |heard| earliest.max(heard + self.slow))
    }

    /// One that was `due` is sent.
    pub(super) fn sent(&mut self, due: Instant, now: Instant) {
        let late = now.saturating_duration_since(due) > self.quick / 2;
        self.wary = if late { WARY } else { self.wary.saturating_sub(1) };
        self.sent = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use regent_core::Settings;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn after_one(at: Instant, late: Duration) -> HeartbeatSchedule {
        let mut rhythm = HeartbeatSchedule::new(Timings::of(&Settings::default()));
        rhythm.sent(at - late, at);
        rhythm
    }

    #[test]
    fn a_round_that_all_have_answered_puts_the_next_heartbeat_off() {
        let at = Instant::now();
        let rhythm = after_one(at, MS);
        assert_eq!(rhythm.due(at, Some(at)), at + 275 * MS);
        assert_eq!(rhythm.due(at + 230 * MS, Some(at + 225 * MS)), at + 500 * MS);
    }

    #[test]
    fn while_somebody_does_not_answer_heartbeats_are_quick() {
        let at = Instant::now();
        let rhythm = after_one(at, MS);
        assert_eq!([None, Some(at - 275 * MS)].map(|heard| rhythm.due(at, heard)), [at + 100 * MS; 2]);
    }

    #[test]
    fn a_machine_that_was_late_sends_them_quickly_for_a_while() {
        let at = Instant::now();
        let mut rhythm = after_one(at, 80 * MS);
        assert_eq!(rhythm.due(at, Some(at)), at + 100 * MS);
        (0..WARY).for_each(|_| rhythm.sent(at, at));
        assert_eq!(rhythm.due(at, Some(at)), at + 275 * MS);
    }
}
