//! A primary's own evidence for [`crate::serving`].

use std::time::Duration;

use crate::member::Member;
use crate::serving::WriteObstacle;
use crate::time::Clocks;

/// A shorter wait for an acknowledgement is only a slow commit.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(1);

impl Member {
    /// `None` if a write would succeed, or if this member is not the primary.
    pub(in crate::member) fn write_obstacle(&self, now: Clocks) -> Option<WriteObstacle> {
        if !self.is_serving() {
            return self.is_demoting().then_some(WriteObstacle::Demoting);
        }
        if !self.may_write(now) {
            return Some(WriteObstacle::NoLease);
        }
        if self.facts().is_some_and(|facts| !facts.writable) {
            return Some(WriteObstacle::ReadOnly);
        }
        let is_stalled = self.sync.stalled_since.is_some_and(|since| now.at_least_since(since) >= COMMIT_WAIT_MAX);
        (is_stalled || !self.sync.has_enough_acks()).then_some(WriteObstacle::CommitsWait)
    }
}
