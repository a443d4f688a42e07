//! Grace period for replicas that are not streaming, which is normal for a moment when the primary changes. Updating their
//! Service at once would delay the primary's by a second, because kube-proxy applies one change per second.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// So long a replica without a stream stays one.
const PATIENCE: Duration = Duration::from_secs(3);
/// A doubt that nobody repeats is forgotten.
const FORGET: Duration = Duration::from_secs(60);

/// Since when each pod, or a whole StatefulSet, by its uid, has been in doubt.
#[derive(Debug, Default)]
pub(super) struct GracePeriods(Mutex<HashMap<String, Instant>>);

// === impl GracePeriods ===

impl GracePeriods {
    /// Whether this pod is no replica any more, and not only for a moment.
    pub(super) fn lasts(&self, uid: &str, now: Instant) -> bool {
        let mut doubts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        doubts.retain(|_, since| now.duration_since(*since) < FORGET);
        now.duration_since(*doubts.entry(uid.to_owned()).or_insert(now)) >= PATIENCE
    }

    /// It receives.
    pub(super) fn end(&self, uid: &str) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_does_not_receive_for_a_moment_stays_one() {
        let (doubts, begun) = (GracePeriods::default(), Instant::now());
        let at = |ms: u64| begun + Duration::from_millis(ms);
        assert!(!doubts.lasts("u1", at(0)) && !doubts.lasts("u1", at(2900)));
        assert!(doubts.lasts("u1", at(3000)));
        doubts.end("u1");
        assert!(!doubts.lasts("u1", at(3100)));
    }
}
