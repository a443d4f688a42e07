//! Rate limit for Events. Anyone who reaches the webhook's port can trigger refusals, and those must not drown out other Events.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The same is told once in this time.
const SPAN: Duration = Duration::from_secs(600);
/// So many different things are told in this time.
const MOST: usize = 100;

/// What was told lately.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    told: BTreeMap<String, Instant>,
}

// === impl RateLimiter ===

impl RateLimiter {
    /// Whether `what` may be told at `now`.
    pub(crate) fn allows(&mut self, what: String, now: Instant) -> bool {
        self.told.retain(|_, told| now.saturating_duration_since(*told) < SPAN);
        if self.told.len() >= MOST || self.told.contains_key(&what) {
            return false;
        }
        self.told.insert(what, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_is_told_once_in_ten_minutes_and_a_flood_of_different_things_ends() {
        let (mut restraint, now) = (RateLimiter::default(), Instant::now());
        assert!(restraint.allows("a".to_owned(), now) && !restraint.allows("a".to_owned(), now + SPAN / 2));
        let told = (0..1000).filter(|number| restraint.allows(number.to_string(), now + SPAN / 2)).count();
        assert_eq!(told, MOST - 1);
        assert!(restraint.allows("a".to_owned(), now + SPAN));
    }
}
