//! Connection limits for a port, so that a connection flood hurts only its sender.
//!
//! ```text
//!   accept ── acquire(address) ──► Slot ── set_active() ── set_idle() ──► dropped: the slot is free
//!                  │
//!                  └─ no free slot: evict the longest idle connection of the client that has the most
//! ```
//!
//! An active connection is never evicted. An idle one can be evicted for a newer one, whether or not it has sent anything. A
//! health check is therefore accepted however many idle connections there are.
//!
//! [`LoginSlots`] additionally limits the connections that are still authenticating with a backend.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod compat;
mod login_queue;
mod login_slots;
mod slot_table;

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use crate::compat::root::*;
pub use login_slots::{LoginSlot, LoginSlots};
use slot_table::SlotTable;
use tokio::sync::Notify;

/// Connection limits and the eviction policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of connections in total.
    pub all: usize,
    /// The maximum number per client address.
    pub each: usize,
    /// Whether a new connection may evict an idle one when a limit is reached. At the total limit, a client network with at least
    /// two more idle connections than the new client's network can lose one under either policy.
    pub yields: Eviction,
}

/// Which connection of a client network (an IPv4 address or an IPv6 /64) is closed at the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eviction {
    /// Close the oldest idle connection, because a new connection is likely to send a request.
    Oldest,
    /// Reject the new connection, because the earlier ones are queued ahead of it.
    Newest,
}

/// The connection slots of one or more listeners.
#[derive(Debug)]
pub struct Limiter {
    table: Mutex<SlotTable<Arc<Notify>>>,
}

/// One connection's slot. It starts idle and is released on drop.
#[derive(Debug)]
pub struct Slot {
    limiter: Arc<Limiter>,
    id: u64,
    notify: Arc<Notify>,
    /// Another connection was evicted to admit this one.
    pub crowded: bool,
}

impl Limiter {
    #[must_use]
    pub fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { table: Mutex::new(SlotTable::new(limits)) })
    }

    /// Returns `None` if no slot is free or can be evicted. The caller then closes the connection.
    #[must_use]
    pub fn acquire(self: &Arc<Self>, from: IpAddr) -> Option<Slot> {
        let notify = Arc::new(Notify::new());
        let (id, evicted) = self.table().acquire(from, Arc::clone(&notify))?;
        if let Some(evicted) = &evicted {
            // `notify_one` stores the wakeup if the task is not waiting yet.
            evicted.notify_one();
        }
        Some(Slot { limiter: Arc::clone(self), id, notify, crowded: evicted.is_some() })
    }

    fn table(&self) -> MutexGuard<'_, SlotTable<Arc<Notify>>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Slot {
    /// Protects the connection from eviction.
    pub fn set_active(&self) {
        self.limiter.table().set_active(self.id);
    }

    /// Like [`Slot::set_active`], but returns false if the connection was already evicted. Use it if you will no longer await
    /// [`Slot::evicted`].
    #[must_use]
    pub fn try_set_active(&self) -> bool {
        let mut table = self.limiter.table();
        table.set_active(self.id);
        table.contains(self.id)
    }

    /// Allows the connection to be evicted at the limit.
    pub fn set_idle(&self) {
        self.limiter.table().set_idle(self.id);
    }

    /// Returns when this connection must close, because its slot was reassigned.
    pub async fn evicted(&self) {
        self.notify.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.limiter.table().release(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn eviction_notifies_the_holder_and_drop_frees_the_slot() {
        let limiter = Limiter::new(Limits { all: 1, each: 1, yields: Eviction::Oldest });
        let address = IpAddr::from([10, 0, 0, 1]);
        let first = limiter.acquire(address).unwrap();
        let second = limiter.acquire(address).unwrap();
        first.evicted().await;
        assert!(second.crowded && !first.crowded);
        assert!(second.try_set_active() && !first.try_set_active());
        drop(first);
        assert!(limiter.acquire(address).is_none(), "an active connection is not evicted");
        drop(second);
        assert!(!limiter.acquire(address).unwrap().crowded);
    }
}
