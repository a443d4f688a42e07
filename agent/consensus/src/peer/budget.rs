//! Limits the request body memory and the concurrent clones of each caller, that is, each agent that sends requests to this one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use regent_core::MemberId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::RAFT_BODY_MAX;

/// The limit on the total bytes of one caller's large request bodies. A further body is not read until it fits.
const TOTAL_BODY_MAX: usize = RAFT_BODY_MAX;
/// Bodies up to this size never wait, so that heartbeats and votes do not queue behind a snapshot. The connection limit bounds
/// their number.
const SMALL_BODY: usize = 64 << 10;
/// Concurrent clones per caller.
const CLONES_MAX: usize = 1;

#[derive(Default)]
pub(crate) struct Budgets(Mutex<BTreeMap<MemberId, Budget>>);

#[derive(Clone)]
struct Budget {
    bytes: Arc<Semaphore>,
    clones: Arc<Semaphore>,
}

impl Budgets {
    /// Waits until the caller may send a body of `size` bytes. Hold the permit until the request is answered.
    pub(super) async fn reserve(&self, caller: MemberId, size: usize) -> Option<OwnedSemaphorePermit> {
        if size <= SMALL_BODY {
            return None;
        }
        let permits = u32::try_from(size.min(TOTAL_BODY_MAX)).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        self.get(caller).bytes.acquire_many_owned(permits).await.ok()
    }

    /// Reserves the right to stream one clone to `caller`. Returns `None` while another clone for it is running.
    pub(super) fn clone_permit(&self, caller: MemberId) -> Option<OwnedSemaphorePermit> {
        self.get(caller).clones.try_acquire_owned().ok()
    }

    fn get(&self, caller: MemberId) -> Budget {
        let mut budgets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        budgets.entry(caller).or_default().clone()
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self { bytes: Arc::new(Semaphore::new(TOTAL_BODY_MAX)), clones: Arc::new(Semaphore::new(CLONES_MAX)) }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn peer_at_its_memory_limit_waits_to_send_large_requests_but_not_heartbeats() {
        let (budgets, faulty, other) = (Budgets::default(), MemberId(1), MemberId(2));
        let first = budgets.reserve(faulty, TOTAL_BODY_MAX).await;
        assert!(first.is_some() && budgets.reserve(faulty, SMALL_BODY + 1).now_or_never().is_none());
        assert!(budgets.reserve(faulty, 200).now_or_never().is_some(), "a heartbeat does not wait");
        assert!(budgets.reserve(other, TOTAL_BODY_MAX).now_or_never().is_some(), "another member does not wait");
        drop(first);
        assert!(
            budgets.reserve(faulty, 2 * TOTAL_BODY_MAX).now_or_never().is_some(),
            "an oversized body is rejected only when it is read"
        );
    }
}
