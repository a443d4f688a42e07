//! Per-caller limits on request body memory and concurrent data copies.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use regent_core::MemberId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::RAFT_BODY_MAX;

/// Larger bodies of one caller, bytes in all: the next one is not read before there is room.
const BODIES_MAX: usize = RAFT_BODY_MAX;
/// A body up to this size waits for nobody: heartbeats and votes must not stand behind a snapshot. Their number is bounded by that of
/// the connections.
const SMALL: usize = 64 << 10;
/// Copies of the data at a time.
const DONATIONS_MAX: usize = 1;

/// Budgets of all callers.
#[derive(Default)]
pub(crate) struct Budgets(Mutex<BTreeMap<MemberId, Budget>>);

/// Of one caller.
#[derive(Clone)]
struct Budget {
    bytes: Arc<Semaphore>,
    donations: Arc<Semaphore>,
}

// === impl Budgets ===

impl Budgets {
    /// Waits until this caller may send a body of `size` bytes. What is returned is kept until the request is answered.
    pub(super) async fn room(&self, who: MemberId, size: usize) -> Option<OwnedSemaphorePermit> {
        if size <= SMALL {
            return None;
        }
        let permits = u32::try_from(size.min(BODIES_MAX)).unwrap_or(u32::MAX);
        // Never closed.
        self.of(who).bytes.acquire_many_owned(permits).await.ok()
    }

    /// The right to take a copy; `None` while one is under way.
    pub(super) fn donation(&self, who: MemberId) -> Option<OwnedSemaphorePermit> {
        self.of(who).donations.try_acquire_owned().ok()
    }

    fn of(&self, who: MemberId) -> Budget {
        let mut budgets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        budgets.entry(who).or_default().clone()
    }
}

// === impl Budget ===

impl Default for Budget {
    fn default() -> Self {
        Self { bytes: Arc::new(Semaphore::new(BODIES_MAX)), donations: Arc::new(Semaphore::new(DONATIONS_MAX)) }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn large_bodies_of_one_caller_wait_and_heartbeats_do_not() {
        let (budgets, faulty, other) = (Budgets::default(), MemberId(1), MemberId(2));
        let first = budgets.room(faulty, BODIES_MAX).await;
        assert!(first.is_some() && budgets.room(faulty, SMALL + 1).now_or_never().is_none());
        assert!(budgets.room(faulty, 200).now_or_never().is_some(), "a heartbeat");
        assert!(budgets.room(other, BODIES_MAX).now_or_never().is_some(), "another member");
        drop(first);
        assert!(budgets.room(faulty, 2 * BODIES_MAX).now_or_never().is_some(), "it is refused later, when it is read");
    }
}
