//! Connection limits for a port, so that a connection flood hurts only its sender.
//!
//! ```text
//!   accept ── enter(address) ──► Place ── stay() while active ── rest() ──► dropped: the slot is free
//!                  │
//!                  └─ no free slot: evict the longest idle connection of the client that has the most
//! ```
//!
//! An active connection is never evicted. An idle one, whether or not it has sent anything, yields to a newer one. A health check
//! therefore gets in however many idle connections there are.
//!
//! [`Seats`] additionally limits the connections that are still authenticating with a backend.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod login_queue;
mod seats;
mod slot_table;

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use seats::{Seat, Seats};
use slot_table::SlotTable;
use tokio::sync::Notify;

/// How many connections at a time, and who gives way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Of everybody.
    pub all: usize,
    /// Of one address.
    pub each: usize,
    /// Who gives way where nobody has more than the newcomer's own network.
    pub yields: Yields,
}

/// Who gives way to whom, of one network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Yields {
    /// The oldest idle connection: whoever connects anew has something to ask.
    Oldest,
    /// The newcomer: those before it wait for something.
    Newest,
}

/// The places of a port, or of several.
#[derive(Debug)]
pub struct Limiter {
    book: Mutex<SlotTable<Arc<Notify>>>,
}

/// The place of one connection, idle at first; free again when dropped.
#[derive(Debug)]
pub struct Slot {
    doors: Arc<Limiter>,
    number: u64,
    told: Arc<Notify>,
    /// Another connection was sent away for this one.
    pub crowded: bool,
}

// === impl Limiter ===

impl Limiter {
    /// All places free.
    #[must_use]
    pub fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { book: Mutex::new(SlotTable::new(limits)) })
    }

    /// A place for a connection from this address; `None` if it is to be closed, for nobody gives way.
    #[must_use]
    pub fn enter(self: &Arc<Self>, from: IpAddr) -> Option<Slot> {
        let told = Arc::new(Notify::new());
        let (number, gone) = self.book().enter(from, Arc::clone(&told))?;
        if let Some(gone) = &gone {
            // Kept for it where it does not listen at this moment.
            gone.notify_one();
        }
        Some(Slot { doors: Arc::clone(self), number, told, crowded: gone.is_some() })
    }

    fn book(&self) -> MutexGuard<'_, SlotTable<Arc<Notify>>> {
        self.book.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl Slot ===

impl Slot {
    /// It does something now, and is not sent away.
    pub fn stay(&self) {
        self.doors.book().stay(self.number);
    }

    /// [`Slot::stay`] for one who will not listen any more. False: it was sent away before.
    #[must_use]
    pub fn keep(&self) -> bool {
        let mut book = self.doors.book();
        book.stay(self.number);
        book.has(self.number)
    }

    /// It does nothing any more, and gives way where the port is full.
    pub fn rest(&self) {
        self.doors.book().rest(self.number);
    }

    /// Returns when this connection has to close: its place is another's already.
    pub async fn sent_away(&self) {
        self.told.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.doors.book().leave(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn whoever_is_sent_away_hears_of_it_and_whoever_leaves_makes_room() {
        let doors = Limiter::new(Limits { all: 1, each: 1, yields: Yields::Oldest });
        let address = IpAddr::from([10, 0, 0, 1]);
        let first = doors.enter(address).unwrap();
        let second = doors.enter(address).unwrap();
        first.sent_away().await;
        assert!(second.crowded && !first.crowded);
        assert!(second.keep() && !first.keep());
        drop(first);
        assert!(doors.enter(address).is_none(), "it is at work");
        drop(second);
        assert!(!doors.enter(address).unwrap().crowded);
    }
}
