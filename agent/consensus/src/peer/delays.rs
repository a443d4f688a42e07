//! How slow the other members have been lately, and the timeouts that follow from it.
//!
//! A leader measures the round trips of its Raft messages, and a follower the gaps between them. So the timeouts stay short
//! while the cluster is fast, and a lost leader is replaced as quickly as the network and the hosts allow.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::Timings;

/// A shorter delay fits into every timeout.
const SLOW: Duration = Duration::from_millis(350);

/// How long a delay is remembered.
const MEMORY: Duration = Duration::from_secs(20);

const SAMPLES_MAX: usize = 64;

/// A call on a new connection takes this many round trips.
const ROUND_TRIPS_PER_CALL: u32 = 4;

#[derive(Debug)]
pub(crate) struct Delays(Mutex<Inner>);

#[derive(Debug)]
struct Inner {
    timings: Timings,
    /// The slow delays, each with its end.
    samples: VecDeque<(Instant, Duration)>,
}

impl Delays {
    pub(crate) fn new(timings: Timings) -> Self {
        Self(Mutex::new(Inner { timings, samples: VecDeque::new() }))
    }

    pub(crate) fn timings(&self) -> Timings {
        self.lock().timings
    }

    pub(crate) fn set_timings(&self, timings: Timings) {
        self.lock().timings = timings;
    }

    pub(crate) fn record_round_trip(&self, delay: Duration, now: Instant) {
        if delay > SLOW {
            let samples = &mut self.lock().samples;
            samples.truncate(SAMPLES_MAX - 1);
            samples.push_front((now, delay));
        }
    }

    /// Records the time between two messages of the leader.
    pub(crate) fn record_gap(&self, gap: Duration, now: Instant) {
        if gap > self.timings().heartbeat_interval() * 5 / 4 {
            self.record_round_trip(gap, now);
        }
    }

    /// The second longest recent delay, because one stall does not make a member slow. Zero while all are fast.
    pub(crate) fn recent(&self, now: Instant) -> Duration {
        let inner = self.lock();
        let delays = inner.samples.iter().take_while(|(at, _)| now.saturating_duration_since(*at) < MEMORY);
        let keep_two_longest = |(first, second): (Duration, Duration), &(_, delay): &(Instant, Duration)| {
            (first.max(delay), second.max(first.min(delay)))
        };
        delays.fold((Duration::ZERO, Duration::ZERO), keep_two_longest).1
    }

    /// The `usual` timeout of a call, or more while members are slow.
    pub(crate) fn call_timeout(&self, usual: Duration, now: Instant) -> Duration {
        usual + (self.recent(now) * ROUND_TRIPS_PER_CALL).min(self.timings().patience())
    }

    /// After this long without a message from its leader, a member votes for another.
    pub(crate) fn leader_timeout(&self, now: Instant) -> Duration {
        let timings = self.timings();
        (self.recent(now) * 2).min(timings.patience() / 2).max(Duration::from_millis(timings.election_max_ms))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_grow_with_repeated_delays_up_to_the_patience_and_shrink_again() {
        let delays = Delays::new(Timings { heartbeat_ms: 100, election_min_ms: 300, election_max_ms: 600 });
        let (now, ms) = (Instant::now(), Duration::from_millis);
        let timeouts = |at| (delays.call_timeout(ms(500), at), delays.leader_timeout(at));
        [280, 280, 4000].into_iter().for_each(|gap| delays.record_gap(ms(gap), now));
        assert_eq!(timeouts(now), (ms(500), ms(600)), "after heartbeats in time, and one stall");
        delays.record_round_trip(ms(400), now);
        assert_eq!(timeouts(now), (ms(2100), ms(800)));
        delays.record_round_trip(ms(9000), now);
        assert_eq!(timeouts(now), (ms(5500), ms(2500)));
        assert_eq!(timeouts(now + MEMORY), (ms(500), ms(600)));
    }
}
