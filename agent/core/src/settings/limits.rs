//! The upper limits of the timings.
//!
//! They are not part of [`Settings::check`], because the state machine must accept what earlier releases accepted.

use super::Settings;

const MINUTE_MS: u64 = 60_000;
/// For the lease and its parts. The supervisor refuses a deadline that is an hour ahead.
const LEASE_MAX_MS: u64 = 10 * MINUTE_MS;
const TIMEOUT_MAX_MS: u64 = 60 * MINUTE_MS;
const INTERVAL_MAX_MS: u64 = 24 * TIMEOUT_MAX_MS;

impl Settings {
    /// Checks new settings: they must be safe, and no timing may be so long that it gets in the way of its own correction.
    ///
    /// # Errors
    /// The message names the setting and its limit.
    pub fn check_new(&self) -> Result<(), String> {
        self.check_tolerance().map_err(|error| error.to_string())?;
        match self.clone().timings().into_iter().find(|(_, value, max)| **value > *max) {
            Some((name, value, max)) => Err(format!("{name} = {value} ms is too long: at most {max} ms")),
            None => self.check().map_err(|error| error.to_string()),
        }
    }

    /// Checks the settings of a file or an annotation, which may have been valid for years. Only too long a lease never worked, so
    /// any other timing is cut to its limit instead of keeping the member from starting.
    ///
    /// # Errors
    /// The message names the setting.
    pub fn check_initial(&self) -> Result<(), String> {
        if self.lease_ms > LEASE_MAX_MS { self.check_new() } else { self.check().map_err(|error| error.to_string()) }
    }

    /// What agents use instead of these settings, if an earlier release has stored a timing above its limit. Too long a lease is
    /// taken for a mistake, and gives way to the default timings. Any other timing is cut to its limit.
    #[must_use]
    pub fn within_limits(&self) -> Option<Self> {
        let mut usable = self.clone();
        if usable.lease_ms > LEASE_MAX_MS {
            let tolerance = if self.tolerates_stalls() { self.stall_tolerance_ms } else { super::DEFAULT_STALL_TOLERANCE_MS };
            usable = usable.with_stall_tolerance(tolerance);
        }
        usable.timings().into_iter().for_each(|(_, value, max)| *value = max.min(*value));
        (usable != *self).then_some(usable)
    }

    fn timings(&mut self) -> [(&'static str, &mut u64, u64); 12] {
        [
            ("lease_ms", &mut self.lease_ms, LEASE_MAX_MS),
            ("rpc_timeout_ms", &mut self.rpc_timeout_ms, LEASE_MAX_MS),
            ("stop_budget_ms", &mut self.stop_budget_ms, LEASE_MAX_MS),
            ("kill_budget_ms", &mut self.kill_budget_ms, LEASE_MAX_MS),
            ("health_budget_ms", &mut self.health_budget_ms, TIMEOUT_MAX_MS),
            ("max_backlog_ms", &mut self.max_backlog_ms, TIMEOUT_MAX_MS),
            ("failover.serving_timeout_ms", &mut self.failover.serving_timeout_ms, TIMEOUT_MAX_MS),
            ("failover.restart_timeout_ms", &mut self.failover.restart_timeout_ms, TIMEOUT_MAX_MS),
            ("failover.corroboration_ms", &mut self.failover.corroboration_ms, TIMEOUT_MAX_MS),
            ("failover.min_interval_ms", &mut self.failover.min_interval_ms, INTERVAL_MAX_MS),
            ("sync.degrade_after_ms", &mut self.sync.degrade_after_ms, TIMEOUT_MAX_MS),
            ("sync.evict_after_ms", &mut self.sync.evict_after_ms, INTERVAL_MAX_MS),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_timing_above_its_limit_is_refused_and_a_stored_one_gives_usable_settings() {
        let defaults = Settings::default().with_stall_tolerance(5000);
        assert_eq!((defaults.check_new(), defaults.within_limits()), (Ok(()), None));
        for index in 0..defaults.clone().timings().len() {
            let mut settings = defaults.clone();
            let name = settings.timings()[index].0;
            *settings.timings()[index].1 = u64::MAX;
            assert!(settings.check_new().unwrap_err().starts_with(name), "{name}");
            if settings.check_initial().is_ok() {
                assert_eq!(settings.within_limits().unwrap().check_new(), Ok(()), "{name}");
            }
        }
        assert!(Settings::with_lease(15_000_000).check_initial().is_err());
        assert_eq!(Settings::with_lease(15_000_000).within_limits(), Some(defaults));
    }
}
