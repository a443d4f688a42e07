//! Server health: a persistent connection responds, a new one is accepted, and a small local write is durable.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Reason;
use crate::time::Clocks;

/// Under overload, probes may fail for this many times the normal limit (the health budget). The extension is bounded because a
/// hung server with spinning threads also looks overloaded.
const OVERLOAD_BUDGETS: u32 = 16;
/// After an overload was observed, the server is treated as overloaded for this many health budgets, because some load samples
/// fail or miss the overload.
const OVERLOAD_TTL_BUDGETS: u32 = 2;

/// The health probes. All are needed, because each can pass on an unusable server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeKind {
    /// A query on a persistent connection.
    Kept,
    /// A new connection on the clients' port.
    Connect,
    /// A small durable write that waits for no replica; on a serving primary only.
    Write,
}

/// The probes that fail, since the server was started or promoted.
#[derive(Clone, Debug, Default)]
pub struct Health {
    failing: BTreeMap<ProbeKind, FailingProbe>,
    /// When the server was last seen to be overloaded, and the health budget.
    last_overload: Option<(Clocks, Duration)>,
    /// When the server was last seen to make no progress.
    last_stall: Option<Clocks>,
    /// The furthest position that the server is known to have reached.
    max_position: Option<u64>,
}

#[derive(Clone, Debug)]
struct FailingProbe {
    /// When the first of the consecutive failures was reported, and how long that probe took.
    first_failure: (Clocks, Duration),
    last_duration: Duration,
    error: String,
    reasons: crate::Reasons,
}

impl FailingProbe {
    /// Whether the probe timed out rather than being refused. Half the timeout is enough evidence: a refusal is immediate, and
    /// the server's own timeouts can end a probe early.
    fn timed_out(&self, probe_timeout: Duration) -> bool {
        self.last_duration >= probe_timeout / 2
    }
}

impl Health {
    /// Clears all results after a restart or a role change.
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    /// Records that the server is overloaded rather than hung.
    pub fn mark_overloaded(&mut self, now: Clocks, budget: Duration) {
        (self.last_overload, self.last_stall) = (Some((now, budget)), None);
    }

    /// Records that the server makes no progress at all.
    pub(super) fn mark_stalled(&mut self, now: Clocks) {
        (self.last_overload, self.last_stall) = (None, Some(now));
    }

    /// Whether a stall was observed within the last `budget`.
    pub(super) fn is_stalled(&self, now: Clocks, budget: Duration) -> bool {
        self.last_stall.is_some_and(|at| now.at_most_since(at) <= budget)
    }

    /// How long probes may fail because of overload. `None` if the server is not overloaded.
    #[must_use]
    pub fn overload_timeout(&self, now: Clocks) -> Option<Duration> {
        self.last_overload
            .filter(|(at, budget)| now.at_most_since(*at) <= *budget * OVERLOAD_TTL_BUDGETS)
            .map(|(_, budget)| budget * OVERLOAD_BUDGETS)
    }

    /// Whether a probe may still be running with the long overload timeout. The absence of failures then proves little.
    #[must_use]
    pub fn may_wait_long(&self, now: Clocks) -> bool {
        self.last_overload.is_some_and(|(at, budget)| now.at_least_since(at) <= budget * OVERLOAD_BUDGETS)
    }

    pub fn record(&mut self, kind: ProbeKind, now: Clocks, took: Duration, error: Option<String>) {
        match error {
            None => drop(self.failing.remove(&kind)),
            Some(error) => {
                let first = self.failing.get(&kind).map_or((now, took), |failing| failing.first_failure);
                self.failing.insert(
                    kind,
                    FailingProbe { first_failure: first, last_duration: took, reasons: crate::Reasons::parse(&error), error },
                );
            }
        }
    }

    pub(super) fn has_advanced(&mut self, position: u64) -> bool {
        let before = self.max_position;
        self.max_position = before.max(Some(position));
        before.is_some_and(|before| position > before)
    }

    /// Restarts the failure timer of each probe that timed out. Called when the server has made progress.
    pub(super) fn restart_timeouts(&mut self, now: Clocks, probe_timeout: Duration) {
        // If only new connections fail and there is no overload, the server is broken rather than slow, so keep the timer running.
        if self.overload_timeout(now).is_none() && self.failing.keys().eq([&ProbeKind::Connect]) {
            return;
        }
        for failing in self.failing.values_mut().filter(|failing| failing.timed_out(probe_timeout)) {
            failing.first_failure = (now, Duration::ZERO);
        }
    }

    pub(super) fn only_times_out(&self, probe_timeout: Duration) -> bool {
        self.failing.values().all(|failing| failing.timed_out(probe_timeout))
    }

    /// The last error of a probe that has kept failing for longer than `budget`. A single slow probe does not count. Overload
    /// extends the budget.
    #[must_use]
    pub fn overdue(&self, now: Clocks, budget: Duration) -> Option<String> {
        let budget = budget.max(self.overload_timeout(now).unwrap_or_default());
        self.failing.iter().find_map(|(kind, failing)| {
            let (failed_at, took) = failing.first_failure;
            let overdue = now.at_least_since(failed_at) + took > budget;
            overdue.then(|| format!("{} probe fails: {}", kind.as_str(), failing.error))
        })
    }

    /// Whether the server fails to respond even on an established connection.
    #[must_use]
    pub fn is_hung(&self) -> bool {
        self.failing.contains_key(&ProbeKind::Kept)
    }

    pub(super) fn writes_fail_with(&self, reason: Reason) -> bool {
        self.failing.get(&ProbeKind::Write).is_some_and(|failing| failing.reasons.has(reason))
    }

    /// Whether some probe failed the last time.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        !self.failing.is_empty()
    }

    /// Describes the failing probes. Empty if all pass.
    #[must_use]
    pub fn describe(&self) -> String {
        let parts: Vec<String> =
            self.failing.iter().map(|(kind, failing)| format!("{} probe: {}", kind.as_str(), failing.error)).collect();
        parts.join("; ")
    }
}

impl ProbeKind {
    /// The label used in metrics.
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

    fn clocks_at(ms: u64) -> Clocks {
        Clocks::default().plus(Duration::from_millis(ms))
    }

    const BUDGET: Duration = Duration::from_millis(1500);
    const PROBE_TIME: Duration = Duration::from_millis(500);

    fn time_out(health: &mut Health, kind: ProbeKind, ms: u64) {
        health.record(kind, clocks_at(ms), PROBE_TIME, Some("timeout".to_owned()));
    }

    #[test]
    fn server_is_unhealthy_when_one_probe_fails_longer_than_the_health_budget() {
        let mut health = Health::default();
        health.record(ProbeKind::Kept, clocks_at(1500), PROBE_TIME, None);
        for ms in [1500, 2000, 2500] {
            time_out(&mut health, ProbeKind::Connect, ms);
        }
        assert_eq!(health.overdue(clocks_at(2500), BUDGET), None);
        assert_eq!(health.overdue(clocks_at(2501), BUDGET).as_deref(), Some("connect probe fails: timeout"));
    }

    #[test]
    fn single_slow_write_probe_does_not_make_the_server_unhealthy() {
        let mut health = Health::default();
        health.record(ProbeKind::Write, clocks_at(1000), Duration::from_millis(2), None);
        // The next probe began a second later and waited for a busy disk.
        time_out(&mut health, ProbeKind::Write, 2500);
        assert_eq!(health.overdue(clocks_at(2600), BUDGET), None);
        health.record(ProbeKind::Write, clocks_at(2700), Duration::from_millis(200), None);
        assert_eq!(health.overdue(clocks_at(9000), BUDGET), None);
    }

    #[test]
    fn overload_extends_the_health_budget_up_to_a_limit() {
        let mut health = Health::default();
        time_out(&mut health, ProbeKind::Kept, 500);
        health.mark_overloaded(clocks_at(5000), BUDGET);
        assert_eq!(health.overdue(clocks_at(8000), BUDGET), None);
        assert!(health.overdue(clocks_at(8001), BUDGET).is_some(), "still unresponsive after the overload has ended");
        health.mark_overloaded(clocks_at(23_900), BUDGET);
        assert_eq!(health.overdue(clocks_at(24_000), BUDGET), None);
        assert!(health.overdue(clocks_at(24_001), BUDGET).is_some());
    }
}
