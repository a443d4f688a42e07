//! A connection's slot under the connection limit. An authenticated proxy moves to a separate limit, so that its long polls
//! cannot displace health checks.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use regent_connlimit::{Limiter, Slot};
use tokio::sync::watch;

pub(crate) struct MovableSlot {
    client_ip: IpAddr,
    slot: watch::Sender<Arc<Slot>>,
    moved: AtomicBool,
}

impl MovableSlot {
    pub(crate) fn new(client_ip: IpAddr, slot: Slot) -> Self {
        Self { client_ip, slot: watch::Sender::new(Arc::new(slot)), moved: AtomicBool::new(false) }
    }

    pub(crate) fn current(&self) -> Arc<Slot> {
        Arc::clone(&self.slot.borrow())
    }

    /// Replaces the initial slot with an active slot of `limiter`. Returns false if `limiter` is full.
    pub(crate) fn move_to(&self, limiter: &Arc<Limiter>) -> bool {
        if !self.moved.load(Ordering::Relaxed) {
            let Some(slot) = limiter.acquire(self.client_ip).filter(Slot::try_set_active) else { return false };
            self.slot.send_replace(Arc::new(slot));
            self.moved.store(true, Ordering::Relaxed);
        }
        true
    }

    /// Returns when the connection must close.
    pub(crate) async fn evicted(&self) {
        let mut moves = self.slot.subscribe();
        loop {
            let slot = self.current();
            tokio::select! {
                () = slot.evicted() => return,
                _ = moves.changed() => {}
            }
        }
    }
}
