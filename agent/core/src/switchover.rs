//! The settings of cache warming and of a switchover's preparation. They are keys of the cluster configuration.

use std::ops::{Not, RangeInclusive};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::configuration::Values;

/// It leaves 10 s of a proxy's default `--hold-timeout` for the promotion.
pub const DRAIN_TIMEOUT_MAX: Duration = Duration::from_secs(20);
const DRAIN_TIMEOUT_MS: RangeInclusive<u64> = 500..=DRAIN_TIMEOUT_MAX.as_secs() * 1000;
const WARM_TIMEOUT_S: RangeInclusive<u64> = 0..=3600;
const RATE_MB: RangeInclusive<u64> = 1..=10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Policy {
    pub warming_enabled: bool,
    /// The limit on a replica's disk reads for warming.
    pub warming_bytes_per_second: u64,
    pub warm_timeout: Duration,
    pub drain_timeout: Duration,
    /// Abort a switchover that would close a proxy's session.
    pub keep_sessions: bool,
}

/// The fields of `POST /switchover` that override the [`Policy`]. Older agents refuse a request that has any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Options {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warm_timeout_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "Not::not")]
    pub keep_sessions: bool,
    /// The query parameter `progress`: the caller repeats the request while the reply is [`crate::Reason::Preparing`].
    #[serde(skip)]
    pub progress: bool,
}

impl Options {
    pub const FIELDS: &[&str] = &["warm_timeout_s", "drain_timeout_ms", "keep_sessions"];
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            warming_enabled: true,
            warming_bytes_per_second: 16_000_000,
            warm_timeout: Duration::from_secs(60),
            drain_timeout: Duration::from_secs(2),
            keep_sessions: false,
        }
    }
}

impl Policy {
    /// Ignores the keys of other sections and of later releases.
    #[must_use]
    pub fn of(values: &Values) -> Self {
        values.iter().fold(Self::default(), |policy, (key, value)| policy.with(key, value).unwrap_or(policy))
    }

    /// The inverse of [`Self::of`].
    #[must_use]
    pub fn values(&self) -> Values {
        let values = [
            ("warming.enabled", self.warming_enabled.to_string()),
            ("warming.max_rate_mb", (self.warming_bytes_per_second / 1_000_000).to_string()),
            ("switchover.warm_timeout_s", self.warm_timeout.as_secs().to_string()),
            ("switchover.drain_timeout_ms", self.drain_timeout.as_millis().to_string()),
            ("switchover.keep_sessions", self.keep_sessions.to_string()),
        ];
        values.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
    }

    pub fn with(mut self, key: &str, value: &str) -> Result<Self, String> {
        let flag = || value.parse().map_err(|_| format!("{key}: must be true or false"));
        let number = |range: RangeInclusive<u64>| {
            let number = value.parse().ok().filter(|number| range.contains(number));
            number.ok_or_else(|| format!("{key}: must be a whole number from {} to {}", range.start(), range.end()))
        };
        match key {
            "warming.enabled" => self.warming_enabled = flag()?,
            "warming.max_rate_mb" => self.warming_bytes_per_second = number(RATE_MB)? * 1_000_000,
            "switchover.warm_timeout_s" => self.warm_timeout = Duration::from_secs(number(WARM_TIMEOUT_S)?),
            "switchover.drain_timeout_ms" => self.drain_timeout = Duration::from_millis(number(DRAIN_TIMEOUT_MS)?),
            "switchover.keep_sessions" => self.keep_sessions = flag()?,
            _ => {
                return Err(format!(
                    "{key}: unknown key: warming has enabled and max_rate_mb, and switchover has {}",
                    Options::FIELDS.join(", ")
                ));
            }
        }
        Ok(self)
    }

    /// `force` overrides the cluster's settings that would delay or abort the switchover, but not the request's own.
    pub fn for_request(mut self, options: Options, force: bool) -> Result<Self, String> {
        if force {
            (self.warm_timeout, self.keep_sessions) = (Duration::ZERO, false);
        }
        self.keep_sessions |= options.keep_sessions;
        let given =
            [("switchover.warm_timeout_s", options.warm_timeout_s), ("switchover.drain_timeout_ms", options.drain_timeout_ms)];
        given
            .into_iter()
            .try_fold(self, |policy, (key, value)| value.map_or(Ok(policy), |value| policy.with(key, &value.to_string())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn force_overrides_the_cluster_but_not_the_request() {
        let policy = Policy::of(&[("switchover.keep_sessions".to_owned(), "true".to_owned())].into());
        let keeps = |keep_sessions, force| {
            policy.for_request(Options { keep_sessions, ..Options::default() }, force).unwrap().keep_sessions
        };
        assert_eq!([keeps(false, false), keeps(false, true), keeps(true, true)], [true, false, true]);
        assert!(policy.for_request(Options { drain_timeout_ms: Some(20_001), ..Options::default() }, false).is_err());
    }
}
