//! Decides which connection to evict when a port is at its connection limit.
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
    guard_permits: Arc<Semaphore>,
}

/// An admitted connection.
pub(super) struct Client {
    pub(super) address: IpAddr,
    pub(super) slot: Slot,
    guard_permits: Arc<Semaphore>,
}

/// Prevents the eviction of a connection until it is dropped.
pub(super) struct EvictionGuard {
    client: Arc<Client>,
    _permit: OwnedSemaphorePermit,
}

impl Slots {
    pub(super) fn new() -> Self {
        // One address may use all slots, because all clients behind an Ingress share one address.
        let limiter = Limiter::new(Limits { all: CONNECTIONS_MAX, each: CONNECTIONS_MAX, yields: Eviction::Oldest });
        Self { limiter, guard_permits: Arc::new(Semaphore::new(CONNECTIONS_MAX / 2)) }
    }

    pub(super) fn admit(&self, address: IpAddr) -> Option<Arc<Client>> {
        Some(Arc::new(Client { address, slot: self.limiter.acquire(address)?, guard_permits: Arc::clone(&self.guard_permits) }))
    }
}

impl Client {
    /// Protects the connection from eviction if a permit is free. Otherwise the request is still served, and its connection is
    /// evicted last among those from its address.
    pub(super) fn begin_request(self: &Arc<Self>) -> Option<EvictionGuard> {
        let Ok(permit) = Arc::clone(&self.guard_permits).try_acquire_owned() else {
            self.slot.set_idle();
            return None;
        };
        self.slot.set_active();
        Some(EvictionGuard { client: Arc::clone(self), _permit: permit })
    }
}

impl Drop for EvictionGuard {
    fn drop(&mut self) {
        self.client.slot.set_idle();
    }
}
