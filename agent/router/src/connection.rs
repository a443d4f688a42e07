//! The lifecycle of a connection: select a server, wait for one, forward, close.
//!
//! ```text
//!   accepted ──► target? ── yes ──► slot? ── yes ──► connect ── ok ──► forward ──► closed, or reset by a route change
//!                   │ no              │ all taken      │ failed
//!                   └──► held ◄───────┴────────────────┘   until the route changes, a login slot is free, a retry is due,
//!                                                          the hold times out or the client disconnects
//! ```
//!
//! A PostgreSQL client sends first, so the router connects it to a server only after its first message. Every client that is
//! connected to a server holds one of a few login slots until it starts to log in ([`crate::pending_login`]).

use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use regent_access::AllowList;
use regent_connlimit::{Limiter, LoginSlot, LoginSlots, Slot};
use regent_net::socket::{prepare, reset};
use regent_net::{DnsCache, Gauged};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::hold::{Hold, client_gone, reregister};
use crate::metrics::{PortMetrics, Refusal};
use crate::pending_login::{FirstMessage, FirstSender, await_first_message};
use crate::proxy_protocol::ProxyHeaders;
use crate::session::{Session, Upstream};
use crate::table::RouteTable;
use crate::worker_pool::WorkerPool;

/// Initial and maximum connect timeout. Releasing many held connections at once may overflow the server's backlog. The kernel
/// resends a dropped SYN only after 1 s, so a new attempt is faster.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// Initial and maximum delay between connection attempts to the same address.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(200);
/// A client this close to its hold timeout is admitted even while a new primary waits for its first replica.
const HOLD_MARGIN: Duration = Duration::from_secs(1);

/// Which servers a port routes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortKind {
    /// The primary, while it is writable.
    ReadWrite,
    /// The replicas in round-robin order, falling back to the primary.
    ReadOnly,
}

/// What all connections of one port share.
#[derive(Debug)]
pub(crate) struct Port {
    /// Shared by both ports.
    pub(crate) allow_list: Arc<AllowList>,
    pub(crate) kind: PortKind,
    /// The current route.
    pub(crate) table: watch::Receiver<Arc<RouteTable>>,
    pub(crate) dns: Arc<DnsCache>,
    /// The servers that get a PROXY header.
    pub(crate) proxy_headers: Arc<ProxyHeaders>,
    /// Whether the PROXY protocol is enabled. If so, clients must not send their own header.
    pub(crate) proxy_protocol: bool,
    pub(crate) first_sender: FirstSender,
    /// Limits the held connections of both ports together.
    pub(crate) hold_limiter: Arc<Limiter>,
    /// Limits the server connections whose client has not started to log in.
    pub(crate) login_slots: Arc<LoginSlots>,
    pub(crate) hold_timeout: Duration,
    pub(crate) metrics: PortMetrics,
    /// Round-robin counter.
    pub(crate) next_replica: AtomicUsize,
    /// Ends all connections when the router stops.
    pub(crate) stop: CancellationToken,
}

/// A server to try, and the token that cancels its connections.
struct Target {
    address: String,
    cancel: CancellationToken,
}

/// The outcome of one attempt to connect to a server.
enum Attempt {
    Connected(Upstream),
    Wait,
    Refuse(Refusal),
    ClientGone,
}

/// Why a client gets no server.
enum Abort {
    ClientGone,
    /// The router is stopping.
    Stopped,
    Refused(Refusal),
}

impl Port {
    /// Serves an accepted connection until it ends or is handed to a worker.
    pub(crate) async fn serve(self: Arc<Self>, client: TcpStream, from: IpAddr, slot: Slot, workers: Arc<WorkerPool>) {
        let Some(session) = self.open_session(client, from, slot).await else { return };
        if let Err(error) = session.into_polled().and_then(|session| workers.assign(session)) {
            tracing::warn!(%error, "connection lost: no router thread can relay it");
        }
    }

    /// Connects the client to a server and starts the session. On failure, closes the client's connection.
    async fn open_session(self: &Arc<Self>, client: TcpStream, from: IpAddr, slot: Slot) -> Option<Session<TcpStream>> {
        let log_lost = |error: &io::Error| tracing::warn!(%error, "connection lost: cannot poll its socket");
        prepare(&client);
        let connected = match self.wait_for_client(&client, &slot).await {
            Ok(needs_client) => self.wait_for_server((&client, needs_client), from, &slot).await,
            Err(abort) => Err(abort),
        };
        match connected {
            Ok((upstream, login_slot)) => {
                return Session::begin(self, reregister(client).inspect_err(log_lost).ok()?, upstream, slot, login_slot).await;
            }
            Err(Abort::ClientGone) => {}
            Err(Abort::Stopped) => reset(client),
            Err(Abort::Refused(reason)) => {
                self.metrics.count_refused(reason);
                reset(client);
            }
        }
        None
    }

    /// Waits for the first message if the client sends first. Returns whether the client must stay connected: a cancel request is
    /// forwarded even after its client has disconnected.
    async fn wait_for_client(&self, client: &TcpStream, slot: &Slot) -> Result<bool, Abort> {
        if self.first_sender != FirstSender::Client {
            return Ok(true);
        }
        tokio::select! {
            biased;
            first = await_first_message(client) => match first {
                FirstMessage::Session => Ok(true),
                FirstMessage::Cancel => Ok(false),
                FirstMessage::Disconnected => Err(Abort::ClientGone),
                FirstMessage::TimedOut => Err(Abort::Refused(Refusal::LoginTimeout)),
            },
            () = self.stop.cancelled() => Err(Abort::Stopped),
            () = slot.evicted() => Err(Abort::Refused(Refusal::TooMany)),
        }
    }

    async fn wait_for_server(
        &self,
        (client, needs_client): (&TcpStream, bool),
        from: IpAddr,
        slot: &Slot,
    ) -> Result<(Upstream, Option<LoginSlot>), Abort> {
        let mut route = self.table.clone();
        let mut hold = Hold::new(Arc::clone(&self.hold_limiter), from, self.hold_timeout);
        let (mut delay, mut connect_timeout) = (RETRY_DELAY_MIN, CONNECT_TIMEOUT_MIN);
        let (mut queued_slot, mut admitted_in) = (None, None);
        loop {
            let table = Arc::clone(&route.borrow_and_update());
            // Check admission again in each epoch. A client that arrived just after a primary failed was admitted to that
            // primary, and must not bypass the limit on clients while the new primary waits for its first replica.
            let token = Some(table.route.token);
            if admitted_in != token && (self.kind == PortKind::ReadOnly || table.admits(hold.remaining() < HOLD_MARGIN)) {
                admitted_in = token;
            }
            let is_routable = admitted_in == token && self.has_target(&table);
            // A client that waits for a server holds no login slot.
            let login_slot = is_routable.then(|| queued_slot.take().unwrap_or_else(|| self.login_slots.request(from)));
            let is_queued = login_slot.as_ref().is_some_and(|login_slot| !login_slot.is_granted());
            if !is_queued {
                match self.try_targets((client, needs_client), &table, is_routable, connect_timeout.min(hold.remaining())).await {
                    Attempt::Connected(upstream) => return Ok((upstream, login_slot)),
                    Attempt::ClientGone => return Err(Abort::ClientGone),
                    Attempt::Refuse(reason) => return Err(Abort::Refused(reason)),
                    Attempt::Wait => {}
                }
                if !hold.acquire(&self.metrics) {
                    return Err(Abort::Refused(Refusal::TooManyHeld));
                }
            }
            // Retry soon after a failed connect. Without a target, only a route change helps.
            let wake_at = match is_routable && !is_queued {
                true => hold.deadline.min(Instant::now() + delay),
                false => hold.deadline,
            };
            if !is_queued {
                delay = (delay * 2).min(RETRY_DELAY_MAX);
                connect_timeout = (connect_timeout * 2).min(CONNECT_TIMEOUT_MAX);
            }
            queued_slot = login_slot.filter(|_| is_queued);
            let _counted = is_queued.then(|| Gauged::new(&self.metrics.queued));
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return Err(Abort::Stopped),
                changed = route.changed() => {
                    if changed.is_err() {
                        return Err(Abort::Stopped);
                    }
                    delay = RETRY_DELAY_MIN;
                }
                () = slot_granted(queued_slot.as_ref()) => {}
                () = slot.evicted() => return Err(Abort::Refused(Refusal::TooMany)),
                () = hold.evicted() => return Err(Abort::Refused(Refusal::TooManyHeld)),
                () = wait_for_disconnect(client, needs_client) => return Err(Abort::ClientGone),
                () = sleep_until(wake_at) => {
                    if Instant::now() >= hold.deadline {
                        return Err(Abort::Refused(if is_queued { Refusal::QueueTimeout } else { Refusal::HoldTimeout }));
                    }
                }
            }
        }
    }

    /// If `is_routable`, tries the targets of `table` in order, each for at most `max_wait`.
    async fn try_targets(
        &self,
        (client, needs_client): (&TcpStream, bool),
        table: &RouteTable,
        is_routable: bool,
        max_wait: Duration,
    ) -> Attempt {
        if table.route.refuse {
            return Attempt::Refuse(Refusal::NoQuorum);
        }
        if !is_routable {
            return Attempt::Wait;
        }
        for target in self.targets(table) {
            let outcome = tokio::select! {
                biased;
                () = self.stop.cancelled() => return Attempt::Wait,
                () = target.cancel.cancelled() => return Attempt::Wait,
                outcome = timeout(max_wait, self.connect(client, &target.address)) => outcome,
                () = wait_for_disconnect(client, needs_client) => return Attempt::ClientGone,
            };
            match outcome {
                Ok(Ok(server)) => return Attempt::Connected(Upstream { server, cancel: target.cancel }),
                Ok(Err(error)) => {
                    self.metrics.connect_failures.inc();
                    tracing::debug!(address = target.address, %error, "connect failed");
                }
                Err(_) => {
                    self.metrics.connect_failures.inc();
                    tracing::debug!(address = target.address, "connect timed out");
                }
            }
        }
        Attempt::Wait
    }

    async fn connect(&self, client: &TcpStream, address: &str) -> io::Result<TcpStream> {
        let mut server = TcpStream::connect(&*self.dns.resolve(address).await?).await?;
        self.proxy_headers.send(client, &mut server, address).await?;
        Ok(server)
    }

    fn has_target(&self, table: &RouteTable) -> bool {
        table.route.writable_address().is_some() || self.kind == PortKind::ReadOnly && !table.replica_cancels.is_empty()
    }

    /// The candidate servers in `table`, best first.
    fn targets(&self, table: &RouteTable) -> Vec<Target> {
        let primary = table
            .route
            .writable_address()
            .map(|address| Target { address: address.to_owned(), cancel: table.primary_cancel.clone() });
        let mut targets = Vec::new();
        if self.kind == PortKind::ReadOnly && !table.replica_cancels.is_empty() {
            let start = self.next_replica.fetch_add(1, Ordering::Relaxed) % table.replica_cancels.len();
            let replicas = table.replica_cancels.iter();
            let rotated = replicas.clone().skip(start).chain(replicas.take(start));
            targets.extend(rotated.map(|(address, cancel)| Target { address: address.clone(), cancel: cancel.clone() }));
        }
        targets.extend(primary);
        targets
    }
}

/// Returns when the client disconnects. Never returns unless `needs_client` is set.
async fn wait_for_disconnect(client: &TcpStream, needs_client: bool) {
    match needs_client {
        true => client_gone(client).await,
        false => pending().await,
    }
}

/// Returns when a queued client gets its login slot.
async fn slot_granted(queued_slot: Option<&LoginSlot>) {
    match queued_slot {
        Some(login_slot) => login_slot.granted().await,
        None => pending().await,
    }
}
