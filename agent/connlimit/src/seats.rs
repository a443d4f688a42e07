//! Login slots for unauthenticated connections. Other connections queue, and evict one that holds its slot too long.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::login_queue::LoginQueue;

/// The seats of a port.
#[derive(Debug)]
pub struct Seats {
    line: Mutex<LoginQueue<Arc<Notify>>>,
}

/// A seat, or a place in line for one; given up when dropped.
#[derive(Debug)]
pub struct Seat {
    seats: Arc<Seats>,
    number: u64,
    from: IpAddr,
    told: Arc<Notify>,
}

// === impl Seats ===

impl Seats {
    /// So many, all free.
    #[must_use]
    pub fn new(count: usize) -> Arc<Self> {
        Arc::new(Self { line: Mutex::new(LoginQueue::new(count)) })
    }

    /// For a connection from this address: whether it sits already, says [`Seat::is_taken`].
    #[must_use]
    pub fn enter(self: &Arc<Self>, from: IpAddr) -> Seat {
        let told = Arc::new(Notify::new());
        let (number, others) = self.line().enter(from, Arc::clone(&told));
        tell(&others);
        Seat { seats: Arc::clone(self), number, from, told }
    }

    fn line(&self) -> MutexGuard<'_, LoginQueue<Arc<Notify>>> {
        self.line.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl Seat ===

impl Seat {
    /// Whether it is this one's turn.
    #[must_use]
    pub fn is_taken(&self) -> bool {
        self.seats.line().sits(self.number)
    }

    /// Returns when it is.
    pub async fn taken(&self) {
        while !self.is_taken() {
            self.told.notified().await;
        }
    }

    /// Another one for the same connection, which has given this one up.
    #[must_use]
    pub fn again(&self) -> Self {
        self.seats.enter(self.from)
    }

    /// It has been taken for long enough: returns when somebody else sits there.
    pub async fn overstay(&self) {
        let others = self.seats.line().overstay(self.number);
        tell(&others);
        while self.is_taken() {
            self.told.notified().await;
        }
    }

    /// Gives it up.
    pub fn leave(&self) {
        let others = self.seats.line().leave(self.number, self.from);
        tell(&others);
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.leave();
    }
}

/// Kept for who does not listen at this moment.
fn tell(whom: &[Arc<Notify>]) {
    whom.iter().for_each(|one| one.notify_one());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_seat_passes_on_to_who_waits_for_it() {
        let (seats, address) = (Seats::new(1), IpAddr::from([10, 0, 0, 1]));
        let (first, second, third) = (seats.enter(address), seats.enter(address), seats.enter(address));
        assert!(first.is_taken() && !second.is_taken());
        first.overstay().await;
        second.taken().await;
        assert!(!third.is_taken());
        drop(second);
        third.taken().await;
        drop(first);
        assert!(third.is_taken());
    }
}
