//! Whether this member may currently point the primary Service to itself (publish).

pub use crate::compat::state::*;
use regent_core::{Clocks, Deadline, Epoch};

/// This member's role, as far as the publisher needs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PublishState {
    /// Not primary: nothing is published.
    #[default]
    Other,
    /// Being promoted in this epoch. The publisher connects and prefetches the objects.
    Coming(Epoch),
    /// Primary, and writable under a lease.
    Primary {
        epoch: Epoch,
        /// When the lease expires. Each renewal extends it.
        until: Deadline,
        /// When the server became writable.
        since: Clocks,
    },
}

impl PublishState {
    /// The epoch in which this member may publish at `now`. `None` once the lease has expired.
    #[must_use]
    pub fn leased_epoch(&self, now: Clocks) -> Option<Epoch> {
        match self {
            Self::Primary { epoch, until, .. } if !until.over_for_holder(now) => Some(*epoch),
            _ => None,
        }
    }

    /// The epoch in which this member is, or will be, primary.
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

    fn primary(lease: Duration) -> PublishState {
        PublishState::Primary { epoch: Epoch(7), until: NOW.deadline(lease), since: NOW }
    }

    #[test]
    fn valid_lease_allows_publishing() {
        assert_eq!(primary(Duration::from_millis(1)).leased_epoch(NOW), Some(Epoch(7)));
    }

    #[test]
    fn lease_expiring_now_forbids_publishing() {
        assert_eq!(primary(Duration::ZERO).leased_epoch(NOW), None);
    }

    #[test]
    fn lease_expired_on_one_clock_forbids_publishing() {
        let resumed = Clocks { boot: NOW.boot + Duration::from_secs(10), raw: NOW.raw };
        assert_eq!(primary(Duration::from_secs(3)).leased_epoch(resumed), None);
    }

    #[test]
    fn promotion_without_a_lease_forbids_publishing() {
        assert_eq!((PublishState::Coming(Epoch(7)).leased_epoch(NOW), PublishState::Other.leased_epoch(NOW)), (None, None));
    }
}
