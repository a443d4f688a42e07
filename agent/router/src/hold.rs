//! Holds connections that wait for a server. They are limited in number and time, and dropped when the client disconnects.
//!
//! A client may already have sent its first packet (PostgreSQL clients send first), so readability does not indicate a
//! disconnect. The kernel's closed flags do. The data stays unread in the socket.

use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use regent_connlimit::{Limiter, Slot};
use regent_net::Gauged;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::metrics::PortMetrics;

/// A connection's hold deadline and hold slot. The slot is acquired when the connection first has to wait.
pub(crate) struct Hold {
    limiter: Arc<Limiter>,
    client_ip: IpAddr,
    slot: Option<(Slot, Gauged)>,
    pub(crate) deadline: Instant,
}

impl Hold {
    pub(crate) fn new(limiter: Arc<Limiter>, client_ip: IpAddr, timeout: Duration) -> Self {
        Self { limiter, client_ip, slot: None, deadline: Instant::now() + timeout }
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Acquires a hold slot. Returns false if none is available.
    pub(crate) fn acquire(&mut self, metrics: &PortMetrics) -> bool {
        if self.slot.is_some() {
            return true;
        }
        let Some(slot) = self.limiter.acquire(self.client_ip) else { return false };
        metrics.held_total.inc();
        self.slot = Some((slot, Gauged::new(&metrics.held)));
        true
    }

    /// Returns when the slot is reassigned to an address that has fewer slots.
    pub(crate) async fn evicted(&self) {
        match &self.slot {
            Some((slot, _)) => slot.evicted().await,
            None => pending().await,
        }
    }
}

/// Returns when the client has closed its side or the connection has failed. Leaves the data in the socket, but clears its
/// readiness: call [`reregister`] before reading.
pub(crate) async fn client_gone(client: &TcpStream) {
    loop {
        let Ok(ready) = client.ready(Interest::READABLE).await else { return };
        if ready.is_read_closed() || ready.is_error() {
            return;
        }
        // Clears "readable" only, so that the next wait ends with new data or with the close.
        let _ = client.try_io(Interest::READABLE, || Err::<(), _>(io::ErrorKind::WouldBlock.into()));
    }
}

/// Registers `client` with the runtime again, to restore the readiness that [`client_gone`] has cleared.
pub(crate) fn reregister(client: TcpStream) -> io::Result<TcpStream> {
    TcpStream::from_std(client.into_std()?)
}
