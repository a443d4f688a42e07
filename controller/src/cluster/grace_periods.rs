//! Grace periods that keep the controller from reacting to brief changes of state.
//!
//! A replica stops streaming for a moment when the primary changes, and keeps its role label meanwhile. Updating the replica
//! Service at once would delay the primary Service's update by a second, because kube-proxy applies one change per second.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long a replica that is not streaming keeps its role label, and how long a cluster may lack a Raft leader without a
/// warning.
const GRACE_PERIOD: Duration = Duration::from_secs(3);
const ENTRY_TTL: Duration = Duration::from_secs(60);

/// When each grace period started, by the UID of a pod or StatefulSet.
#[derive(Debug, Default)]
pub(super) struct GracePeriods(Mutex<HashMap<String, Instant>>);

impl GracePeriods {
    /// Whether the grace period of `uid` is over. The first call starts it.
    pub(super) fn has_expired(&self, uid: &str, now: Instant) -> bool {
        let mut started = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        started.retain(|_, since| now.duration_since(*since) < ENTRY_TTL);
        now.duration_since(*started.entry(uid.to_owned()).or_insert(now)) >= GRACE_PERIOD
    }

    pub(super) fn reset(&self, uid: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_keeps_its_role_during_the_grace_period() {
        let (grace, started) = (GracePeriods::default(), Instant::now());
        let at = |ms: u64| started + Duration::from_millis(ms);
        assert!(!grace.has_expired("u1", at(0)) && !grace.has_expired("u1", at(2900)));
        assert!(grace.has_expired("u1", at(3000)));
        grace.reset("u1");
        assert!(!grace.has_expired("u1", at(3100)));
    }
}
