//! A client with its server, until one of them ends or the route changes. It may be idle for days, beside thousands of others: what only
//! its first moment needs is in [`Session::begin`].

use std::io;
use std::sync::Arc;

use regent_doors::{Place, Seat};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::connection::Port;
use crate::counted::Counted;
use crate::hold::Gauged;
use crate::metrics::Refusal;
use crate::origins::Beginning;
use crate::relay::Relay;
use crate::socket::{mark_reset, prepare};
use crate::stranger::Stranger;

/// A server that has taken the connection.
pub(crate) struct Reached {
    pub(crate) server: TcpStream,
    /// Ends the connections to it.
    pub(crate) cut: CancellationToken,
}

/// Both sides are reset when it is dropped, unless they have ended it themselves.
pub(crate) struct Session<'a> {
    port: &'a Port,
    relay: Relay<Counted, Counted>,
    cut: CancellationToken,
    is_clean: bool,
    place: Place,
    _open: Gauged,
}

// === impl Session ===

impl<'a> Session<'a> {
    /// Copies both ways until the client has said who it is. `None`: it has ended before.
    pub(crate) async fn begin(
        port: &'a Port,
        client: TcpStream,
        Reached { server, cut }: Reached,
        place: Place,
        seat: Option<Seat>,
    ) -> Option<Box<Self>> {
        prepare(&server);
        let stranger = Arc::new(Stranger::new(port.speaks));
        let client = Counted::to_client(client, &port.metrics.bytes_out, &stranger);
        let server = Counted::to_server(server, &port.metrics.bytes_in, &stranger, port.tells_origins.then(Beginning::default));
        let (relay, open) = (Relay::new(client, server), Gauged::new(&port.metrics.open));
        let mut session = Box::new(Self { port, relay, cut, is_clean: false, place, _open: open });
        tokio::select! {
            biased;
            () = stranger.overstays(seat.as_ref()) => port.metrics.refused(Refusal::Silent),
            () = session.forward() => {}
            // After the relay, which learns it.
            () = stranger.is_known() => {
                session.place.stay();
                return Some(session);
            }
        }
        None
    }

    /// Copies both ways until it is over; loses nothing when it is given up before. No deadline: keep-alive ends it when a peer is dead.
    pub(crate) async fn forward(&mut self) {
        tokio::select! {
            biased;
            () = self.cut.cancelled() => self.port.metrics.cut.inc(),
            () = self.port.stop.cancelled() => {}
            () = self.place.sent_away() => self.port.metrics.refused(Refusal::TooMany),
            result = &mut self.relay => match result {
                Ok(()) => self.is_clean = true,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => self.port.metrics.refused(Refusal::OwnHeader),
                Err(_) => {}
            },
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        if !self.is_clean {
            mark_reset(&self.relay.one.stream);
            mark_reset(&self.relay.other.stream);
        }
    }
}
