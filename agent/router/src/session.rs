//! A client connected to its server, until either side closes or the route changes. Thousands of sessions may be idle for days,
//! so state that only the login needs is local to [`Session::begin`].

use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use regent_connlimit::{LoginSlot, Slot};
use regent_net::Gauged;
use regent_net::socket::{mark_orderly, mark_reset, prepare};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::connection::Port;
use crate::counting_stream::CountingStream;
use crate::metrics::Refusal;
use crate::pending_login::PendingLogin;
use crate::polled_socket::PolledSocket;
use crate::proxy_protocol::HeaderDetector;
use crate::relay::Relay;

/// An established connection to a server.
pub(crate) struct Upstream {
    pub(crate) server: TcpStream,
    /// Cancelled when the route no longer includes this server.
    pub(crate) cancel: CancellationToken,
}

/// Dropping a session resets both connections, unless the peers have closed them cleanly.
pub(crate) struct Session<S> {
    port: Arc<Port>,
    relay: Relay<CountingStream<S>>,
    cancel: CancellationToken,
    slot: Slot,
    open_gauge: Gauged,
}

/// The outcome of a session's turn on its worker.
pub(crate) enum Turn {
    /// The session waits for a readiness event.
    Blocked,
    /// There is more to copy.
    Unfinished,
    Closed,
}

impl Session<TcpStream> {
    /// Relays until the client has started to log in. Returns `None` if the session ends first.
    pub(crate) async fn begin(
        port: &Arc<Port>,
        client: TcpStream,
        Upstream { server, cancel }: Upstream,
        slot: Slot,
        login_slot: Option<LoginSlot>,
    ) -> Option<Self> {
        prepare(&server);
        mark_reset(&client);
        mark_reset(&server);
        let login = Arc::new(PendingLogin::new(port.first_sender));
        let client = CountingStream::to_client(client, &port.metrics.bytes_out, &login);
        let server =
            CountingStream::to_server(server, &port.metrics.bytes_in, &login, port.proxy_protocol.then(HeaderDetector::default));
        let (relay, open_gauge) = (Relay::new(client, server), Gauged::new(&port.metrics.open));
        let mut session = Self { port: Arc::clone(port), relay, cancel, slot, open_gauge };
        tokio::select! {
            biased;
            () = login.evicted(login_slot.as_ref()) => port.metrics.count_refused(Refusal::LoginTimeout),
            () = session.cancel.cancelled() => port.metrics.closed_by_route.inc(),
            () = port.stop.cancelled() => {}
            () = session.slot.evicted() => port.metrics.count_refused(Refusal::TooMany),
            result = &mut session.relay => session.finish(result),
            // Must be polled after the relay, which updates the login's progress.
            () = login.started() => {
                if session.slot.try_set_active() {
                    return Some(session);
                }
                port.metrics.count_refused(Refusal::TooMany);
            }
        }
        None
    }

    /// Detaches the session from the Tokio runtime, keeping its buffered bytes.
    pub(crate) fn into_polled(self) -> io::Result<Session<PolledSocket>> {
        let Self { port, relay, cancel, slot, open_gauge } = self;
        Ok(Session { port, relay: relay.try_map(|side| side.try_map(PolledSocket::new))?, cancel, slot, open_gauge })
    }
}

impl Session<PolledSocket> {
    pub(crate) fn sockets(&mut self) -> [&mut PolledSocket; 2] {
        [&mut self.relay.client.stream, &mut self.relay.server.stream]
    }

    /// Copies in both directions without blocking. There is no deadline: the kernel closes the connection to a dead peer.
    pub(crate) fn run_turn(&mut self) -> Turn {
        if let Poll::Ready(result) = Pin::new(&mut self.relay).poll(&mut Context::from_waker(Waker::noop())) {
            self.finish(result);
            return Turn::Closed;
        }
        if self.sockets().map(PolledSocket::end_turn).contains(&true) { Turn::Unfinished } else { Turn::Blocked }
    }

    pub(crate) fn update_user_timeouts(&mut self) {
        self.relay.client.update_user_timeout();
        self.relay.server.update_user_timeout();
    }

    /// Returns whether the route still includes the server. If not, counts the session as closed, and the caller must drop it.
    pub(crate) fn check_route(&mut self) -> bool {
        let is_cancelled = self.cancel.is_cancelled();
        if is_cancelled {
            // Read from the server once more, because the reply to a last commit may still be in its socket.
            self.relay.server.stream.assume_readable();
            let _closes_anyway = self.relay.poll_to_client(&mut Context::from_waker(Waker::noop()));
            self.port.metrics.closed_by_route.inc();
        }
        !is_cancelled
    }
}

impl<S: AsFd> Session<S> {
    fn finish(&self, result: io::Result<()>) {
        match result {
            Ok(()) => [&self.relay.client.stream, &self.relay.server.stream].into_iter().for_each(mark_orderly),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => self.port.metrics.count_refused(Refusal::ProxyHeader),
            Err(_) => {}
        }
    }
}
