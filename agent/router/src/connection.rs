//! The lifecycle of a connection: select a server, wait for one, forward, close.
//!
//! ```text
//!   accepted ──► target? ── yes ──► seat? ── yes ──► connect ── ok ──► forward ──► closed, or cut by a change of the route
//!                   │ no              │ all taken      │ failed
//!                   └──► held ◄───────┴────────────────┘   until the route changes, it has its turn, the next attempt is due, the
//!                                                          patience ends or the client goes away
//! ```
//!
//! A client that has not started to log in reaches no server (PostgreSQL, where clients speak first), or holds one of a few login
//! slots ([`crate::pending_login`]).

use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use regent_access::AllowList;
use regent_connlimit::{Limiter, Seat, Seats, Slot};
use regent_net::socket::{prepare, reset};
use regent_net::{DnsCache, Gauged};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::hold::{Hold, client_gone, rewatch};
use crate::lanes::Lanes;
use crate::metrics::{PortMetrics, Refusal};
use crate::origins::Origins;
use crate::pending_login::{First, Speaks, introduces_itself};
use crate::session::{Reached, Session};
use crate::table::Table;

/// Limit of the first attempt to connect, and of any. When many held connections are released together they may overflow the
/// server's backlog: a dropped SYN is repeated by the kernel after 1 s only, a new attempt comes sooner.
const CONNECT_FIRST: Duration = Duration::from_millis(250);
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// First and longest pause between two attempts to connect to the same address.
const RETRY_FIRST: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(200);
/// Whose patience ends within this makes no room for a replica.
const LAST_MOMENT: Duration = Duration::from_secs(1);

/// Which servers a port leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The primary, while it is writable.
    ReadWrite,
    /// Replicas in turn, else the primary.
    ReadOnly,
}

/// What all connections of one port share.
#[derive(Debug)]
pub(crate) struct Port {
    /// Shared by both ports.
    pub(crate) allowed: Arc<AllowList>,
    /// Where the port leads.
    pub(crate) kind: Kind,
    /// The current route.
    pub(crate) table: watch::Receiver<Arc<Table>>,
    /// Where they are.
    pub(crate) dns: Arc<DnsCache>,
    /// Which of them are told from where a client comes.
    pub(crate) origins: Arc<Origins>,
    /// Whether any may be: clients do not say it themselves.
    pub(crate) tells_origins: bool,
    /// Who begins.
    pub(crate) speaks: Speaks,
    /// Places for held connections, shared by both ports.
    pub(crate) places: Arc<Limiter>,
    /// For clients whom a server waits for.
    pub(crate) seats: Arc<Seats>,
    /// How long one is held.
    pub(crate) patience: Duration,
    /// Figures.
    pub(crate) metrics: PortMetrics,
    /// Whose turn it is among the replicas.
    pub(crate) turn: AtomicUsize,
    /// Ends all connections when the router stops.
    pub(crate) stop: CancellationToken,
}

/// A server to try, and what ends connections to it.
struct Target {
    address: String,
    cut: CancellationToken,
}

/// How one attempt to find a server ended.
enum Found {
    Server(Reached),
    Wait,
    Refuse(Refusal),
    ClientGone,
}

/// Why a client gets no server.
enum End {
    Gone,
    /// The router stops.
    Stopped,
    Refused(Refusal),
}

// === impl Port ===

impl Port {
    /// Serves one accepted connection until it ends, or one of `lanes` carries it.
    pub(crate) async fn take(self: Arc<Self>, client: TcpStream, from: IpAddr, place: Slot, lanes: Arc<Lanes>) {
        let Some(session) = self.reach(client, from, place).await else { return };
        if let Err(error) = session.for_lane().and_then(|session| lanes.carry(session)) {
            tracing::warn!(%error, "connection lost: no router thread can relay it");
        }
    }

    /// Finds a server for a client and begins their session, or ends the client.
    async fn reach(self: &Arc<Self>, client: TcpStream, from: IpAddr, place: Slot) -> Option<Session<TcpStream>> {
        let lost = |error: &io::Error| tracing::warn!(%error, "connection lost: cannot poll its socket");
        prepare(&client);
        let found = match self.introduction(&client, &place).await {
            Ok(stays) => self.wait_for_server((&client, stays), from, &place).await,
            Err(end) => Err(end),
        };
        match found {
            Ok((reached, seat)) => {
                return Session::begin(self, rewatch(client).inspect_err(lost).ok()?, reached, place, seat).await;
            }
            Err(End::Gone) => {}
            Err(End::Stopped) => reset(client),
            Err(End::Refused(why)) => {
                self.metrics.refused(why);
                reset(client);
            }
        }
        None
    }

    /// Waits until a client that speaks first has spoken. Whether it is to stay: what was asked for is done also for one that has only that to
    /// say, and goes.
    async fn introduction(&self, client: &TcpStream, place: &Slot) -> Result<bool, End> {
        if self.speaks != Speaks::Client {
            return Ok(true);
        }
        tokio::select! {
            biased;
            first = introduces_itself(client) => match first {
                First::Session => Ok(true),
                First::Cancel => Ok(false),
                First::Gone => Err(End::Gone),
                First::Nothing => Err(End::Refused(Refusal::Silent)),
            },
            () = self.stop.cancelled() => Err(End::Stopped),
            () = place.sent_away() => Err(End::Refused(Refusal::TooMany)),
        }
    }

    async fn wait_for_server(
        &self,
        (client, stays): (&TcpStream, bool),
        from: IpAddr,
        place: &Slot,
    ) -> Result<(Reached, Option<Seat>), End> {
        let mut route = self.table.clone();
        let mut hold = Hold::new(Arc::clone(&self.places), from, self.patience);
        let (mut pause, mut limit) = (RETRY_FIRST, CONNECT_FIRST);
        let (mut place_in_line, mut admitted_in) = (None, None);
        loop {
            let table = Arc::clone(&route.borrow_and_update());
            // Of each epoch anew: whoever came a moment after a primary's death was let in to that one.
            let token = Some(table.route.token);
            if admitted_in != token && (self.kind == Kind::ReadOnly || table.admits(hold.left() < LAST_MOMENT)) {
                admitted_in = token;
            }
            let leads = admitted_in == token && self.leads_somewhere(&table);
            // Nobody sits who waits for a server.
            let seat = leads.then(|| place_in_line.take().unwrap_or_else(|| self.seats.enter(from)));
            let waits = seat.as_ref().is_some_and(|seat| !seat.is_taken());
            if !waits {
                match self.find((client, stays), &table, leads, limit.min(hold.left())).await {
                    Found::Server(reached) => return Ok((reached, seat)),
                    Found::ClientGone => return Err(End::Gone),
                    Found::Refuse(why) => return Err(End::Refused(why)),
                    Found::Wait => {}
                }
                if !hold.take(&self.metrics) {
                    return Err(End::Refused(Refusal::TooManyHeld));
                }
            }
            // An address that refuses is tried again soon; without an address only a change of the route helps.
            let next = match leads && !waits {
                true => hold.deadline.min(Instant::now() + pause),
                false => hold.deadline,
            };
            if !waits {
                pause = (pause * 2).min(RETRY_MAX);
                limit = (limit * 2).min(CONNECT_MAX);
            }
            place_in_line = seat.filter(|_| waits);
            let _counted = waits.then(|| Gauged::new(&self.metrics.queued));
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return Err(End::Stopped),
                changed = route.changed() => {
                    if changed.is_err() {
                        return Err(End::Stopped);
                    }
                    pause = RETRY_FIRST;
                }
                () = turn(place_in_line.as_ref()) => {}
                () = place.sent_away() => return Err(End::Refused(Refusal::TooMany)),
                () = hold.sent_away() => return Err(End::Refused(Refusal::TooManyHeld)),
                () = leaves(client, stays) => return Err(End::Gone),
                () = sleep_until(next) => {
                    if Instant::now() >= hold.deadline {
                        return Err(End::Refused(if waits { Refusal::NoTurn } else { Refusal::HoldOver }));
                    }
                }
            }
        }
    }

    /// Tries the targets of `table` in their order, if it `leads` this client anywhere, each for at most `limit`.
    async fn find(&self, (client, stays): (&TcpStream, bool), table: &Table, leads: bool, limit: Duration) -> Found {
        if table.route.refuse {
            return Found::Refuse(Refusal::NoQuorum);
        }
        if !leads {
            return Found::Wait;
        }
        for target in self.targets(table) {
            let outcome = tokio::select! {
                biased;
                () = self.stop.cancelled() => return Found::Wait,
                () = target.cut.cancelled() => return Found::Wait,
                outcome = timeout(limit, self.connect(client, &target.address)) => outcome,
                () = leaves(client, stays) => return Found::ClientGone,
            };
            match outcome {
                Ok(Ok(server)) => return Found::Server(Reached { server, cut: target.cut }),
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
        Found::Wait
    }

    async fn connect(&self, client: &TcpStream, address: &str) -> io::Result<TcpStream> {
        let mut server = TcpStream::connect(&*self.dns.resolve(address).await?).await?;
        self.origins.introduce(client, &mut server, address).await?;
        Ok(server)
    }

    /// Whether `table` has a server for a connection.
    fn leads_somewhere(&self, table: &Table) -> bool {
        table.route.writable_address().is_some() || self.kind == Kind::ReadOnly && !table.replica_cuts.is_empty()
    }

    /// The servers for a connection by `table`, best first.
    fn targets(&self, table: &Table) -> Vec<Target> {
        let primary =
            table.route.writable_address().map(|address| Target { address: address.to_owned(), cut: table.primary_cut.clone() });
        let mut targets = Vec::new();
        if self.kind == Kind::ReadOnly && !table.replica_cuts.is_empty() {
            let start = self.turn.fetch_add(1, Ordering::Relaxed) % table.replica_cuts.len();
            let replicas = table.replica_cuts.iter();
            let in_turn = replicas.clone().skip(start).chain(replicas.take(start));
            targets.extend(in_turn.map(|(address, cut)| Target { address: address.clone(), cut: cut.clone() }));
        }
        targets.extend(primary);
        targets
    }
}

/// Returns when a client that should stay has gone.
async fn leaves(client: &TcpStream, stays: bool) {
    match stays {
        true => client_gone(client).await,
        false => pending().await,
    }
}

/// Returns when somebody who stands in line has its seat.
async fn turn(place_in_line: Option<&Seat>) {
    match place_in_line {
        Some(seat) => seat.taken().await,
        None => pending().await,
    }
}
