//! Rate limit for Events. Anyone who reaches the webhook's port can trigger refusals, and those must not drown out other Events.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Each key is allowed once per window.
const WINDOW: Duration = Duration::from_secs(600);
/// The limit of distinct keys per window.
const MAX_KEYS: usize = 100;

#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    recent: BTreeMap<String, Instant>,
}

impl RateLimiter {
    pub(crate) fn allows(&mut self, key: String, now: Instant) -> bool {
        self.recent.retain(|_, at| now.saturating_duration_since(*at) < WINDOW);
        if self.recent.len() >= MAX_KEYS || self.recent.contains_key(&key) {
            return false;
        }
        self.recent.insert(key, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_allowed_once_per_window_and_distinct_keys_are_capped() {
        let (mut limiter, now) = (RateLimiter::default(), Instant::now());
        assert!(limiter.allows("a".to_owned(), now) && !limiter.allows("a".to_owned(), now + WINDOW / 2));
        let allowed = (0..1000).filter(|number| limiter.allows(number.to_string(), now + WINDOW / 2)).count();
        assert_eq!(allowed, MAX_KEYS - 1);
        assert!(limiter.allows("a".to_owned(), now + WINDOW));
    }
}
