//! This member's current right to be published as primary.

use regent_core::{Clocks, Deadline, Epoch};

/// What this member may tell the outside about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// It is no primary: nothing is published.
    #[default]
    Other,
    /// It is about to be the primary of this epoch: connection and objects are fetched ahead of the write.
    Coming(Epoch),
    /// It is writable under a lease.
    Primary {
        /// Of which epoch.
        epoch: Epoch,
        /// Until when; moved on by every renewal.
        until: Deadline,
        /// Since when its server has been writable.
        since: Clocks,
    },
}

// === impl Standing ===

impl Standing {
    /// The epoch in which it may publish at `now`: a lease that is over gives no right.
    #[must_use]
    pub fn right(&self, now: Clocks) -> Option<Epoch> {
        match self {
            Self::Primary { epoch, until, .. } if !until.over_for_holder(now) => Some(*epoch),
            _ => None,
        }
    }

    /// The epoch that it is or will be primary of.
    #[must_use]
    pub fn epoch(&self) -> Option<Epoch> {
        match self {
            Self::Other => None,
            Self::Coming(epoch) | Self::Primary { epoch, .. } => Some(*epoch),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const NOW: Clocks = Clocks { boot: Duration::from_secs(100), raw: Duration::from_secs(90) };

    fn primary(left: Duration) -> Standing {
        Standing::Primary { epoch: Epoch(7), until: NOW.deadline(left), since: NOW }
    }

    #[test]
    fn a_live_lease_gives_the_right_to_publish() {
        assert_eq!(primary(Duration::from_millis(1)).right(NOW), Some(Epoch(7)));
    }

    #[test]
    fn a_lease_that_ends_now_gives_none() {
        assert_eq!(primary(Duration::ZERO).right(NOW), None);
    }

    #[test]
    fn a_lease_that_is_over_by_one_clock_gives_none() {
        let slept = Clocks { boot: NOW.boot + Duration::from_secs(10), raw: NOW.raw };
        assert_eq!(primary(Duration::from_secs(3)).right(slept), None);
    }

    #[test]
    fn an_appointment_alone_gives_none() {
        assert_eq!((Standing::Coming(Epoch(7)).right(NOW), Standing::Other.right(NOW)), (None, None));
    }
}
