//! Determines why a write on this primary would fail or block, as input for [`crate::serving`].

use std::time::Duration;

use crate::member::Member;
use crate::serving::WriteBlocker;
use crate::time::Clocks;

/// Writes count as blocked once commits have stalled for this long. A shorter wait for an acknowledgement is only a slow commit.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(1);

impl Member {
    /// `None` if a write would succeed, or if this member is not the primary.
    pub(in crate::member) fn write_blocker(&self, now: Clocks) -> Option<WriteBlocker> {
        if !self.is_serving() {
            return self.is_demoting().then_some(WriteBlocker::Demoting);
        }
        if !self.may_write(now) {
            return Some(WriteBlocker::NoLease);
        }
        if self.facts().is_some_and(|facts| !facts.writable) {
            return Some(WriteBlocker::ReadOnly);
        }
        let is_stalled = self.sync.stalled_since.is_some_and(|since| now.at_least_since(since) >= COMMIT_WAIT_MAX);
        (is_stalled || !self.sync.has_enough_acks()).then_some(WriteBlocker::CommitsWait)
    }
}
