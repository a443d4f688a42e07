//! Server health: a persistent connection responds, a new one is accepted, and a small local write is durable.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Reason;
use crate::time::Clocks;

/// In a crowd a probe may fail for so many health budgets: threads that spin for ever look like one, too.
const CROWD_PATIENCE: u32 = 16;
/// One that was seen counts for so many: some looks fail, or find the threads waiting for something else.
const CROWD_LASTS: u32 = 2;

/// The probes. Each alone stays green in a state in which the server is useless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeKind {
    /// A query on a kept connection.
    Kept,
    /// A new connection on the clients' port.
    Connect,
    /// A small durable write that waits for no replica; on a serving primary only.
    Write,
}

/// The probes that fail, since the server was started or promoted.
#[derive(Clone, Debug, Default)]
pub struct Health {
    failing: BTreeMap<ProbeKind, Failing>,
    /// When the server's threads were last seen to wait for processors, and the health budget.
    crowded: Option<(Clocks, Duration)>,
    /// When the server was last seen to make no progress.
    stalled: Option<Clocks>,
    /// The furthest position that the server is known to have reached.
    furthest: Option<u64>,
}

#[derive(Clone, Debug)]
struct Failing {
    /// When the first of the failures since the last success was told, and how long that probe had tried.
    since: (Clocks, Duration),
    /// How long the last attempt took.
    took: Duration,
    error: String,
}

impl Failing {
    /// A refusal comes at once. The server's own timeouts can end a probe somewhat before its deadline.
    fn timed_out(&self, probe_timeout: Duration) -> bool {
        self.took >= probe_timeout / 2
    }
}

// === impl Health ===

impl Health {
    /// Forgets everything: another run of the server, or another role.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Notes that the server is busy, rather than hanging.
    pub fn crowded(&mut self, now: Clocks, budget: Duration) {
        (self.crowded, self.stalled) = (Some((now, budget)), None);
    }

    /// Notes that the server makes no progress at all.
    pub(super) fn stalled(&mut self, now: Clocks) {
        (self.crowded, self.stalled) = (None, Some(now));
    }

    /// Whether that was seen within the last `budget`.
    pub(super) fn is_stalled(&self, now: Clocks, budget: Duration) -> bool {
        self.stalled.is_some_and(|at| now.at_most_since(at) <= budget)
    }

    /// How long probes may fail because of a crowd; `None` while there is none.
    #[must_use]
    pub fn crowd_patience(&self, now: Clocks) -> Option<Duration> {
        self.crowded
            .filter(|(at, budget)| now.at_most_since(*at) <= *budget * CROWD_LASTS)
            .map(|(_, budget)| budget * CROWD_PATIENCE)
    }

    /// Whether a probe may be waiting for long, as it does in a crowd: that none has failed says little then.
    #[must_use]
    pub fn may_wait_long(&self, now: Clocks) -> bool {
        self.crowded.is_some_and(|(at, budget)| now.at_least_since(at) <= budget * CROWD_PATIENCE)
    }

    /// Notes one result, and how long the probe `took`.
    pub fn note(&mut self, kind: ProbeKind, now: Clocks, took: Duration, error: Option<String>) {
        match error {
            None => drop(self.failing.remove(&kind)),
            Some(error) => {
                let first = self.failing.get(&kind).map_or((now, took), |results| results.since);
                self.failing.insert(kind, Failing { since: first, took, error });
            }
        }
    }

    pub(super) fn has_advanced(&mut self, position: u64) -> bool {
        let before = self.furthest;
        self.furthest = before.max(Some(position));
        before.is_some_and(|before| position > before)
    }

    /// The server has made progress, so the probes that timed out get their whole budget again.
    pub(super) fn forgive_timeouts(&mut self, now: Clocks, probe_timeout: Duration) {
        // A server that is quick at everything else and accepts no connection is not slow.
        if self.crowd_patience(now).is_none() && self.failing.keys().eq([&ProbeKind::Connect]) {
            return;
        }
        for failing in self.failing.values_mut().filter(|failing| failing.timed_out(probe_timeout)) {
            failing.since = (now, Duration::ZERO);
        }
    }

    pub(super) fn only_times_out(&self, probe_timeout: Duration) -> bool {
        self.failing.values().all(|failing| failing.timed_out(probe_timeout))
    }

    /// A probe that has failed for longer than `budget`, again and again, with its last error. One that was late once, because a
    /// disk was busy for a moment, is none; in a crowd they have longer.
    #[must_use]
    pub fn overdue(&self, now: Clocks, budget: Duration) -> Option<String> {
        let budget = budget.max(self.crowd_patience(now).unwrap_or_default());
        self.failing.iter().find_map(|(kind, failing)| {
            let (told, took) = failing.since;
            let overdue = now.at_least_since(told) + took > budget;
            overdue.then(|| format!("{} probe fails: {}", kind.as_str(), failing.error))
        })
    }

    /// Whether the server does not even answer whoever is connected.
    #[must_use]
    pub fn hangs(&self) -> bool {
        self.failing.contains_key(&ProbeKind::Kept)
    }

    pub(super) fn writes_fail_with(&self, reason: Reason) -> bool {
        self.failing.get(&ProbeKind::Write).is_some_and(|failing| reason.is_in(&failing.error))
    }

    /// Whether some probe failed the last time.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        !self.failing.is_empty()
    }

    /// The failing probes in words; empty when all are well.
    #[must_use]
    pub fn words(&self) -> String {
        let words: Vec<String> =
            self.failing.iter().map(|(kind, failing)| format!("{} probe: {}", kind.as_str(), failing.error)).collect();
        words.join("; ")
    }
}

impl ProbeKind {
    /// The word used in metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Kept => "kept",
            Self::Connect => "connect",
            Self::Write => "write",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Clocks {
        Clocks::default().plus(Duration::from_millis(ms))
    }

    const BUDGET: Duration = Duration::from_millis(1500);
    const TRIED: Duration = Duration::from_millis(500);

    fn late(health: &mut Health, kind: ProbeKind, ms: u64) {
        health.note(kind, at(ms), TRIED, Some("timeout".to_owned()));
    }

    #[test]
    fn one_probe_that_fails_for_longer_than_the_budget_is_enough() {
        let mut health = Health::default();
        health.note(ProbeKind::Kept, at(1500), TRIED, None);
        for ms in [1500, 2000, 2500] {
            late(&mut health, ProbeKind::Connect, ms);
        }
        assert_eq!(health.overdue(at(2500), BUDGET), None);
        assert_eq!(health.overdue(at(2501), BUDGET).as_deref(), Some("connect probe fails: timeout"));
    }

    #[test]
    fn a_write_that_was_slow_once_costs_no_primary() {
        let mut health = Health::default();
        health.note(ProbeKind::Write, at(1000), Duration::from_millis(2), None);
        // The next one began a second later and waited for a busy disk.
        late(&mut health, ProbeKind::Write, 2500);
        assert_eq!(health.overdue(at(2600), BUDGET), None);
        health.note(ProbeKind::Write, at(2700), Duration::from_millis(200), None);
        assert_eq!(health.overdue(at(9000), BUDGET), None);
    }

    #[test]
    fn a_crowd_is_given_time_while_it_lasts_but_not_for_ever() {
        let mut health = Health::default();
        late(&mut health, ProbeKind::Kept, 500);
        health.crowded(at(5000), BUDGET);
        assert_eq!(health.overdue(at(8000), BUDGET), None);
        assert!(health.overdue(at(8001), BUDGET).is_some(), "it is gone, and the server does not answer still");
        health.crowded(at(23_900), BUDGET);
        assert_eq!(health.overdue(at(24_000), BUDGET), None);
        assert!(health.overdue(at(24_001), BUDGET).is_some());
    }
}
