//! Counts events such as failovers, so that tests can verify that the simulation exercised them.

use std::collections::BTreeMap;
use std::fmt;

/// Counters by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    counts: BTreeMap<&'static str, u64>,
}

/// Events that must occur at least once in a set of runs.
pub const REQUIRED_EVENTS: [&str; 25] = [
    "failovers",
    "failovers by quorum fence",
    "failovers after the lease",
    "restarts in place",
    "switchovers",
    "rollbacks",
    "degraded",
    "synchronous again",
    "evictions",
    "reclones",
    "paused receivers",
    "replacements called off",
    "undecided appointments that survived",
    "undecided appointments that died",
    "new coordinators",
    "switch fired",
    "servers suspended",
    "servers resumed",
    "servers adopted",
    "appointments refused",
    "starts that let nobody in",
    "recoveries ended alone",
    "starts that received",
    "memories lost",
    "memories made good",
];

impl Coverage {
    pub fn hit(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    #[must_use]
    pub fn count(&self, event: &str) -> u64 {
        self.counts.get(event).copied().unwrap_or(0)
    }

    pub fn merge(&mut self, other: &Self) {
        for (event, count) in &other.counts {
            *self.counts.entry(event).or_default() += count;
        }
    }

    /// The required events that never occurred.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        REQUIRED_EVENTS.into_iter().filter(|event| self.count(event) == 0).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (event, count) in &self.counts {
            writeln!(f, "{count:>10}  {event}")?;
        }
        Ok(())
    }
}
