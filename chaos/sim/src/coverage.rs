//! What happened in the runs: an instrument that saw no failover has proved nothing.

use std::collections::BTreeMap;
use std::fmt;

/// Counters by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    counts: BTreeMap<&'static str, u64>,
}

/// What must have happened at least once in a set of runs.
pub const WANTED: [&str; 25] = [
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

// === impl Coverage ===

impl Coverage {
    /// Counts one.
    pub fn note(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// How often.
    #[must_use]
    pub fn count(&self, what: &str) -> u64 {
        self.counts.get(what).copied().unwrap_or(0)
    }

    /// Adds another run's.
    pub fn add(&mut self, other: &Self) {
        for (what, count) in &other.counts {
            *self.counts.entry(what).or_default() += count;
        }
    }

    /// What should have happened and did not.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        WANTED.into_iter().filter(|what| self.count(what) == 0).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, count) in &self.counts {
            writeln!(f, "{count:>10}  {what}")?;
        }
        Ok(())
    }
}
