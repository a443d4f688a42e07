//! Decides which connection a full port closes for a new one.
//!
//! A running request protects its connection. But a client can prolong a request by sending or reading slowly, so only half of
//! the slots can be protected. The port therefore always has a connection to evict.

use std::net::IpAddr;
use std::sync::Arc;

use regent_connlimit::{Eviction, Limiter, Limits, Slot};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const CONNECTIONS_MAX: usize = 512;

/// The slots of one port.
pub(super) struct Slots {
    limiter: Arc<Limiter>,
    protections: Arc<Semaphore>,
}

/// An admitted connection.
pub(super) struct Client {
    pub(super) address: IpAddr,
    pub(super) slot: Slot,
    protections: Arc<Semaphore>,
}

/// Prevents the eviction of a connection until it is dropped.
pub(super) struct Protection {
    client: Arc<Client>,
    _permit: OwnedSemaphorePermit,
}

impl Slots {
    pub(super) fn new() -> Self {
        // Behind an Ingress, all clients have one address.
        let limiter = Limiter::new(Limits { all: CONNECTIONS_MAX, each: CONNECTIONS_MAX, yields: Eviction::Oldest });
        Self { limiter, protections: Arc::new(Semaphore::new(CONNECTIONS_MAX / 2)) }
    }

    pub(super) fn admit(&self, address: IpAddr) -> Option<Arc<Client>> {
        Some(Arc::new(Client { address, slot: self.limiter.acquire(address)?, protections: Arc::clone(&self.protections) }))
    }
}

impl Client {
    /// A request that gets no protection is still served, and its connection is the last of its address to be evicted.
    pub(super) fn begin_request(self: &Arc<Self>) -> Option<Protection> {
        let Ok(permit) = Arc::clone(&self.protections).try_acquire_owned() else {
            self.slot.set_idle();
            return None;
        };
        self.slot.set_active();
        Some(Protection { client: Arc::clone(self), _permit: permit })
    }
}

impl Drop for Protection {
    fn drop(&mut self) {
        self.client.slot.set_idle();
    }
}
