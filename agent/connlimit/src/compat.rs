//! The names that renamed items had in release `0207943d`. They stay for programs written against it.

use std::net::IpAddr;
use std::sync::Arc;

use crate::{Limiter, LoginSlot, LoginSlots, Slot};

pub(crate) mod root {
    pub use crate::{Eviction as Yields, LoginSlot as Seat, LoginSlots as Seats};
}

#[doc(hidden)]
impl LoginSlot {
    pub fn is_taken(&self) -> bool {
        self.is_granted()
    }
    pub async fn taken(&self) {
        self.granted().await
    }
    pub fn again(&self) -> Self {
        self.requeue()
    }
    pub async fn overstay(&self) {
        self.yield_to_waiter().await
    }
    pub fn leave(&self) {
        self.release()
    }
}

#[doc(hidden)]
impl LoginSlots {
    pub fn enter(self: &Arc<Self>, from: IpAddr) -> LoginSlot {
        self.request(from)
    }
}

#[doc(hidden)]
impl Limiter {
    pub fn enter(self: &Arc<Self>, from: IpAddr) -> Option<Slot> {
        self.acquire(from)
    }
}

#[doc(hidden)]
impl Slot {
    pub fn stay(&self) {
        self.set_active()
    }
    pub fn keep(&self) -> bool {
        self.try_set_active()
    }
    pub fn rest(&self) {
        self.set_idle()
    }
    pub async fn sent_away(&self) {
        self.evicted().await
    }
}
