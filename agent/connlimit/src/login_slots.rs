//! Limits concurrent unauthenticated connections. Further ones queue, and evict a connection that holds its slot too long.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::login_queue::LoginQueue;

#[derive(Debug)]
pub struct LoginSlots {
    queue: Mutex<LoginQueue<Arc<Notify>>>,
}

/// A login slot or a position in the queue. It is released on drop.
#[derive(Debug)]
pub struct LoginSlot {
    slots: Arc<LoginSlots>,
    id: u64,
    from: IpAddr,
    notify: Arc<Notify>,
}

impl LoginSlots {
    #[must_use]
    pub fn new(count: usize) -> Arc<Self> {
        Arc::new(Self { queue: Mutex::new(LoginQueue::new(count)) })
    }

    /// Requests a slot. [`LoginSlot::is_granted`] says whether it was granted immediately.
    #[must_use]
    pub fn request(self: &Arc<Self>, from: IpAddr) -> LoginSlot {
        let notify = Arc::new(Notify::new());
        let (id, others) = self.queue().enqueue(from, Arc::clone(&notify));
        wake(&others);
        LoginSlot { slots: Arc::clone(self), id, from, notify }
    }

    fn queue(&self) -> MutexGuard<'_, LoginQueue<Arc<Notify>>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LoginSlot {
    #[must_use]
    pub fn is_granted(&self) -> bool {
        self.slots.queue().has_slot(self.id)
    }

    /// Waits until the slot is granted.
    pub async fn granted(&self) {
        while !self.is_granted() {
            self.notify.notified().await;
        }
    }

    /// Requests a new slot for the same connection, after it has released this one.
    #[must_use]
    pub fn requeue(&self) -> Self {
        self.slots.request(self.from)
    }

    /// Marks the slot as overdue, and waits until another connection takes it.
    pub async fn yield_to_waiter(&self) {
        let others = self.slots.queue().mark_overdue(self.id);
        wake(&others);
        while self.is_granted() {
            self.notify.notified().await;
        }
    }

    pub fn release(&self) {
        let others = self.slots.queue().release(self.id, self.from);
        wake(&others);
    }
}

impl Drop for LoginSlot {
    fn drop(&mut self) {
        self.release();
    }
}

/// Wakes the tasks. `notify_one` stores the wakeup if a task is not waiting yet.
fn wake(tasks: &[Arc<Notify>]) {
    tasks.iter().for_each(|task| task.notify_one());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn slot_passes_to_the_next_waiter() {
        let (slots, address) = (LoginSlots::new(1), IpAddr::from([10, 0, 0, 1]));
        let (first, second, third) = (slots.request(address), slots.request(address), slots.request(address));
        assert!(first.is_granted() && !second.is_granted());
        first.yield_to_waiter().await;
        second.granted().await;
        assert!(!third.is_granted());
        drop(second);
        third.granted().await;
        drop(first);
        assert!(third.is_granted());
    }
}
