//! What the agent knows about its server's parameters, and the choice of parameters for the next start.

use std::collections::BTreeSet;

use regent_core::configuration::Values;
use regent_engine::traits::Parameters;
use serde::{Deserialize, Serialize};

/// After this many failed starts in a row, one start uses the last values that worked. Then the count begins again, because the
/// parameters may not be the cause.
const FAILURES_BEFORE_FALLBACK: u32 = 2;

/// The values of one server start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::operations) struct StartValues {
    pub(in crate::operations) parameters: Parameters,
    /// PostgreSQL's `ALTER SYSTEM` values.
    pub(super) overrides: Parameters,
    /// The cluster configuration from which `parameters` came.
    pub(in crate::operations) cluster: Values,
}

/// Saved, because the server outlives its agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::operations) struct Record {
    /// The last start that succeeded.
    pub(in crate::operations) started: StartValues,
    /// The values of that start, and those applied since.
    pub(super) live: Parameters,
    /// The current values from `ALTER SYSTEM` or `SET PERSIST`.
    pub(in crate::operations) overrides: Parameters,
    /// The running values after the start or the agent's last change. A difference from them reveals a `SET GLOBAL`.
    pub(in crate::operations) baseline: Parameters,
}

#[derive(Debug, Default)]
pub(super) struct StartAttempts {
    failures: u32,
    last_error: String,
    /// The server named `postgresql.auto.conf` as the cause.
    blames_overrides: bool,
}

/// The names whose values differ, or that only one side has.
pub(in crate::operations) fn changed_names(old: &Parameters, new: &Parameters) -> BTreeSet<String> {
    old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)).cloned().collect()
}

impl StartAttempts {
    pub(super) fn record_failure(&mut self, reason: &str, log_tail: &str) {
        // A PostgreSQL standby learns its primary's limits from such failures.
        if !log_tail.contains("is a lower setting than on the primary") {
            let blames_overrides = log_tail.contains("postgresql.auto.conf");
            *self = Self { failures: self.failures + 1, last_error: reason.to_owned(), blames_overrides };
        }
    }

    /// The values for the next start. If they are not the desired ones, also the reason.
    pub(super) fn choose(&self, desired: StartValues, last_good: &StartValues) -> (StartValues, Option<String>) {
        let mut fallback = last_good.clone();
        // New `ALTER SYSTEM` values are given up only if nothing else has changed.
        if desired.parameters != last_good.parameters && self.failures == FAILURES_BEFORE_FALLBACK {
            fallback.overrides.clone_from(&desired.overrides);
        }
        if self.blames_overrides && desired.overrides == last_good.overrides {
            fallback.overrides.clear();
        }
        let names =
            &changed_names(&fallback.parameters, &desired.parameters) | &changed_names(&fallback.overrides, &desired.overrides);
        if names.is_empty() || self.failures % (FAILURES_BEFORE_FALLBACK + 1) != FAILURES_BEFORE_FALLBACK {
            return (desired, None);
        }
        let names = Vec::from_iter(names).join(", ");
        (
            fallback,
            Some(format!("the server started only with the previous values of {names}. With the new ones, {}", self.last_error)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(huge_pages: &str) -> StartValues {
        StartValues { parameters: [("huge_pages".to_owned(), huge_pages.to_owned())].into(), ..StartValues::default() }
    }

    #[test]
    fn every_third_start_of_a_failing_server_uses_the_last_good_values() {
        let mut attempts = StartAttempts::default();
        for expected in ["on", "on", "off", "on", "on", "off"] {
            let (chosen, reason) = attempts.choose(values("on"), &values("off"));
            assert_eq!((chosen, reason.is_some()), (values(expected), expected == "off"));
            attempts.record_failure("no memory", "");
            attempts.record_failure("", "max_connections = 50 is a lower setting than on the primary server");
        }
    }
}
