//! A connection that waits for a server: bounded in number and time, dropped when its client goes away.
//!
//! A client may have sent its first packet already (PostgreSQL clients speak first), so "readable" says nothing about the
//! client's end. The kernel's closed bits do; the data stays in the socket, unread.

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

/// The right to be held, taken at the first wait of a connection.
pub(crate) struct Hold {
    places: Arc<Limiter>,
    from: IpAddr,
    place: Option<(Slot, Gauged)>,
    /// When the patience ends.
    pub(crate) deadline: Instant,
}

// === impl Hold ===

impl Hold {
    /// A connection from `from` that may be held for `patience` from now.
    pub(crate) fn new(places: Arc<Limiter>, from: IpAddr, patience: Duration) -> Self {
        Self { places, from, place: None, deadline: Instant::now() + patience }
    }

    /// What is left of the patience.
    pub(crate) fn left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Takes a place; false when all are taken.
    pub(crate) fn take(&mut self, metrics: &PortMetrics) -> bool {
        if self.place.is_some() {
            return true;
        }
        let Some(place) = self.places.enter(self.from) else { return false };
        metrics.held_total.inc();
        self.place = Some((place, Gauged::new(&metrics.held)));
        true
    }

    /// Returns when the place is needed for somebody who has fewer.
    pub(crate) async fn sent_away(&self) {
        match &self.place {
            Some((place, _)) => place.sent_away().await,
            None => pending().await,
        }
    }
}

/// Returns when the client has closed its side or the connection broke. Leaves the data in the socket, but forgets that it
/// is readable: call [`rewatch`] before reading.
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

/// Registers `client` anew, so that data that [`client_gone`] has seen is readable again.
pub(crate) fn rewatch(client: TcpStream) -> io::Result<TcpStream> {
    TcpStream::from_std(client.into_std()?)
}
