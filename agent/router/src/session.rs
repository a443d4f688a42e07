//! A client with its server, until one of them ends or the route changes. It may be idle for days, beside thousands of others: what only
//! its first moment needs is in [`Session::begin`].

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use regent_connlimit::{Seat, Slot};
use regent_net::Gauged;
use regent_net::socket::{mark_orderly, mark_reset, prepare};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::connection::Port;
use crate::counted::Counted;
use crate::metrics::Refusal;
use crate::origins::Beginning;
use crate::pending_login::PendingLogin;
use crate::polled::Polled;
use crate::relay::Relay;

/// A server that has taken the connection.
pub(crate) struct Reached {
    pub(crate) server: TcpStream,
    /// Ends the connections to it.
    pub(crate) cut: CancellationToken,
}

/// Both sides are reset when it is dropped, unless they have ended it themselves.
pub(crate) struct Session<S> {
    port: Arc<Port>,
    relay: Relay<Counted<S>>,
    cut: CancellationToken,
    place: Slot,
    open: Gauged,
}

/// How a session's turn on its lane has ended.
pub(crate) enum Turn {
    /// For the kernel.
    Waits,
    /// There is more to copy.
    Unfinished,
    Over,
}

// === impl Session ===

impl Session<TcpStream> {
    /// Copies both ways until the client has said who it is. `None`: it has ended before.
    pub(crate) async fn begin(
        port: &Arc<Port>,
        client: TcpStream,
        Reached { server, cut }: Reached,
        place: Slot,
        seat: Option<Seat>,
    ) -> Option<Self> {
        prepare(&server);
        mark_reset(&client);
        mark_reset(&server);
        let stranger = Arc::new(PendingLogin::new(port.speaks));
        let client = Counted::to_client(client, &port.metrics.bytes_out, &stranger);
        let server = Counted::to_server(server, &port.metrics.bytes_in, &stranger, port.tells_origins.then(Beginning::default));
        let (relay, open) = (Relay::new(client, server), Gauged::new(&port.metrics.open));
        let mut session = Self { port: Arc::clone(port), relay, cut, place, open };
        tokio::select! {
            biased;
            () = stranger.overstays(seat.as_ref()) => port.metrics.refused(Refusal::Silent),
            () = session.cut.cancelled() => port.metrics.cut.inc(),
            () = port.stop.cancelled() => {}
            () = session.place.sent_away() => port.metrics.refused(Refusal::TooMany),
            result = &mut session.relay => session.ended(result),
            // After the relay, which learns it.
            () = stranger.is_known() => {
                if session.place.keep() {
                    return Some(session);
                }
                port.metrics.refused(Refusal::TooMany);
            }
        }
        None
    }

    /// Takes it from the runtime, with the bytes that are under way.
    pub(crate) fn for_lane(self) -> io::Result<Session<Polled>> {
        let Self { port, relay, cut, place, open } = self;
        Ok(Session { port, relay: relay.try_map(|side| side.try_map(Polled::new))?, cut, place, open })
    }
}

impl Session<Polled> {
    pub(crate) fn sockets(&mut self) -> [&mut Polled; 2] {
        [&mut self.relay.one.stream, &mut self.relay.other.stream]
    }

    /// Copies both ways what can be copied at once. No deadline: the kernel ends it when a peer is dead.
    pub(crate) fn turn(&mut self) -> Turn {
        if let Poll::Ready(result) = Pin::new(&mut self.relay).poll(&mut Context::from_waker(Waker::noop())) {
            self.ended(result);
            return Turn::Over;
        }
        if self.sockets().map(Polled::end_turn).contains(&true) { Turn::Unfinished } else { Turn::Waits }
    }

    pub(crate) fn review_timeouts(&mut self) {
        self.relay.one.review_timeout();
        self.relay.other.review_timeout();
    }

    /// Whether the route still leads to its server. If not it is counted as cut, and is to be dropped.
    pub(crate) fn goes_on(&mut self) -> bool {
        let is_cut = self.cut.is_cancelled();
        if is_cut {
            // The reply to a last commit may still be in the server's socket.
            self.relay.other.stream.expect_bytes();
            let _closes_anyway = self.relay.poll_back(&mut Context::from_waker(Waker::noop()));
            self.port.metrics.cut.inc();
        }
        !is_cut
    }
}

impl<S: AsFd> Session<S> {
    fn ended(&self, result: io::Result<()>) {
        match result {
            Ok(()) => [&self.relay.one.stream, &self.relay.other.stream].into_iter().for_each(mark_orderly),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => self.port.metrics.refused(Refusal::OwnHeader),
            Err(_) => {}
        }
    }
}
