//! The router and its handle.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use prometheus::Registry;
use regent_access::{AllowList, Network};
use regent_connlimit::{Limiter, Limits, Seats, Yields};
use regent_net::DnsCache;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::connection::{Kind, Port};
use crate::lanes::Lanes;
use crate::listener::{accept, listen};
use crate::metrics::RouterMetrics;
use crate::origins::Origins;
use crate::pending_login::{SEATS, Speaks};
use crate::prefetch;
use crate::route::Route;
use crate::table::{Stale, Table};

/// How long a stopping router waits for its tasks.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Options of the router.
#[derive(Clone, Debug)]
pub struct RouterOptions {
    /// Listens for connections to the primary.
    pub read_write: SocketAddr,
    /// Listens for connections to replicas.
    pub read_only: Option<SocketAddr>,
    /// Who begins: a client that has to, and says nothing, reaches no server.
    pub speaks: Speaks,
    /// How long a new connection is held while there is no server for it.
    pub hold: Duration,
    /// Most connections, held ones included, both ports together. Beyond it clients that have not said a word yet give way to those of
    /// other addresses.
    pub max_connections: usize,
    /// Most held connections, both ports together; shared out between addresses in the same way.
    pub max_held: usize,
    /// Whether servers may be told from where clients come ([`RouterHandle::tell_origins`]): sessions of clients that say it themselves are
    /// ended.
    pub tells_origins: bool,
}

/// The router did not start.
#[derive(Debug, thiserror::Error)]
pub enum RouterError {
    /// An address is taken or not ours.
    #[error("cannot open router port {address}: {source}: choose a free address for it in the configuration")]
    Listen {
        /// Which.
        address: SocketAddr,
        /// What the kernel said.
        source: io::Error,
    },
    /// Two routers in one registry.
    #[error("register the router's metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

/// A running router. Dropping it stops it.
#[derive(Debug)]
pub struct Router {
    handle: RouterHandle,
    read_write: SocketAddr,
    read_only: Option<SocketAddr>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

/// Tells the router where connections go.
#[derive(Clone, Debug)]
pub struct RouterHandle {
    table: Arc<watch::Sender<Arc<Table>>>,
    origins: Arc<Origins>,
    lanes: Arc<Lanes>,
}

// === impl RouterOptions ===

impl RouterOptions {
    /// Defaults for a listener at `read_write`: connections are held for 10 s, at most 1000 of 4000.
    #[must_use]
    pub fn new(read_write: SocketAddr) -> Self {
        let (speaks, hold) = (Speaks::Server, Duration::from_secs(10));
        Self { read_write, read_only: None, speaks, hold, max_connections: 4000, max_held: 1000, tells_origins: false }
    }
}

// === impl Router ===

impl Router {
    /// Opens the ports and accepts at once; everybody is held until the first [`RouterHandle::set`]. Call it within a runtime.
    ///
    /// # Errors
    /// When a port cannot be opened or the metrics are registered already.
    pub fn start(options: RouterOptions, registry: &Registry) -> Result<Self, RouterError> {
        Self::start_with_dns(options, registry, DnsCache::new())
    }

    /// Like [`Self::start`], but resolves the servers' names through `dns`.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_with_dns(options: RouterOptions, registry: &Registry, dns: Arc<DnsCache>) -> Result<Self, RouterError> {
        Self::start_for_clients(options, registry, dns, Network::everywhere())
    }

    /// Like [`Self::start_with_dns`], but accepts only clients in these networks.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_for_clients(
        options: RouterOptions,
        registry: &Registry,
        dns: Arc<DnsCache>,
        clients: Vec<Network>,
    ) -> Result<Self, RouterError> {
        let allowed = Arc::new(AllowList::new(clients));
        let metrics = RouterMetrics::register(registry)?;
        let (sender, table) = watch::channel(Arc::new(Table::default()));
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        let lanes = Arc::new(Lanes::new(stop.clone(), tasks.clone()));
        // An address may have them all, for pools are large: but who has fewer takes from who has most.
        let doors = |all| Limiter::new(Limits { all, each: all, yields: Yields::Newest });
        let (connections, places) = (doors(options.max_connections), doors(options.max_held));
        let origins = Arc::<Origins>::default();
        tasks.spawn({
            let (keep, stop) = (prefetch::run(Arc::clone(&dns), table.clone()), stop.clone());
            async move { stop.run_until_cancelled(keep).await }
        });
        let port = |kind, name| {
            Arc::new(Port {
                allowed: Arc::clone(&allowed),
                kind,
                table: table.clone(),
                dns: Arc::clone(&dns),
                origins: Arc::clone(&origins),
                tells_origins: options.tells_origins,
                speaks: options.speaks,
                places: Arc::clone(&places),
                // Of each port its own: a replica that does not answer keeps nobody from the primary.
                seats: Seats::new(SEATS),
                patience: options.hold,
                metrics: metrics.port(name),
                turn: AtomicUsize::new(0),
                stop: stop.clone(),
            })
        };
        let (listener, read_write) = open(options.read_write)?;
        let read_only = options.read_only.map(open).transpose()?;
        let read_only_address = read_only.as_ref().map(|(_, address)| *address);
        tasks.spawn(accept(
            listener,
            port(Kind::ReadWrite, "read_write"),
            Arc::clone(&connections),
            tasks.clone(),
            Arc::clone(&lanes),
        ));
        if let Some((listener, _)) = read_only {
            tasks.spawn(accept(listener, port(Kind::ReadOnly, "read_only"), connections, tasks.clone(), Arc::clone(&lanes)));
        }
        tracing::info!(%read_write, read_only = ?read_only_address, "router listens");
        let handle = RouterHandle { table: Arc::new(sender), origins, lanes };
        Ok(Self { handle, read_write, read_only: read_only_address, stop, tasks })
    }

    /// What drives this router.
    #[must_use]
    pub fn handle(&self) -> RouterHandle {
        self.handle.clone()
    }

    /// Address of the read-write port, with the number that the kernel chose for port 0.
    #[must_use]
    pub fn read_write(&self) -> SocketAddr {
        self.read_write
    }

    /// Address of the read-only port.
    #[must_use]
    pub fn read_only(&self) -> Option<SocketAddr> {
        self.read_only
    }

    /// Stops accepting, cuts all connections and waits at most a second for their end.
    pub async fn shutdown(self) {
        self.end();
        if tokio::time::timeout(STOP_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!("router tasks did not stop in time");
        }
    }

    fn end(&self) {
        self.stop.cancel();
        self.handle.lanes.cut();
        self.tasks.close();
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        self.end();
    }
}

fn open(address: SocketAddr) -> Result<(TcpListener, SocketAddr), RouterError> {
    let failed = |source| RouterError::Listen { address, source };
    let listener = listen(address).map_err(failed)?;
    let local = listener.local_addr().map_err(failed)?;
    Ok((listener, local))
}

// === impl RouterHandle ===

impl RouterHandle {
    /// Takes a new route at once; false when it is older than the current one, or names a second primary for its epoch.
    /// Within one token the last call counts.
    pub fn set(&self, route: Route) -> bool {
        let mut cuts = Vec::new();
        let mut taken = true;
        self.table.send_if_modified(|table| {
            if table.route == route {
                return false;
            }
            let token = route.token;
            match table.after(route) {
                Ok((next, ended)) => {
                    cuts = ended;
                    *table = Arc::new(next);
                    true
                }
                Err(Stale::Older) => {
                    taken = false;
                    false
                }
                Err(Stale::OtherPrimary) => {
                    tracing::error!(epoch = %token.epoch, "a second primary for one epoch was refused");
                    taken = false;
                    false
                }
            }
        });
        // After the new table is visible: who is cut finds the new route when it asks again.
        cuts.iter().for_each(CancellationToken::cancel);
        if !cuts.is_empty() {
            self.lanes.cut();
        }
        taken
    }

    /// These servers (`host:port`) are told from where each new client comes. Others must not be: they would end its session. With
    /// [`RouterOptions::tells_origins`] only, else clients could tell them anything.
    pub fn tell_origins(&self, servers: BTreeSet<String>) {
        self.origins.set(servers);
    }

    /// The current route.
    #[must_use]
    pub fn route(&self) -> Route {
        self.table.borrow().route.clone()
    }
}
