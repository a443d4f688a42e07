//! The router and its handle.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use prometheus::Registry;
use regent_access::{AllowList, Network};
use regent_connlimit::{Eviction, Limiter, Limits, LoginSlots};
use regent_net::DnsCache;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::connection::{Port, PortKind};
use crate::listener::{accept, listen};
use crate::metrics::RouterMetrics;
use crate::pending_login::{FirstSender, LOGIN_SLOTS};
use crate::prefetch;
use crate::proxy_protocol::ProxyHeaders;
use crate::route::Route;
use crate::table::{Rejection, RouteTable};
use crate::worker_pool::WorkerPool;

/// How long a stopping router waits for its tasks.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct RouterOptions {
    /// Listens for connections to the primary.
    pub read_write: SocketAddr,
    /// Listens for connections to replicas.
    pub read_only: Option<SocketAddr>,
    /// Which side sends first. If it is the client, the router connects to a server only after the client's first message.
    pub speaks: FirstSender,
    /// How long a new connection is held while there is no server for it.
    pub hold: Duration,
    /// Maximum connections on both ports together, including held ones. At the limit, clients that have not started to log in are
    /// evicted in favour of clients from other addresses.
    pub max_connections: usize,
    /// Maximum held connections on both ports together. At the limit, the router evicts a connection of the client address that
    /// has the most, to make room for a client from another address.
    pub max_held: usize,
    /// Enables the PROXY protocol ([`RouterHandle::set_proxy_protocol_servers`]). Clients that send their own PROXY header are
    /// disconnected.
    pub tells_origins: bool,
}

/// The router did not start.
#[derive(Debug, thiserror::Error)]
pub enum RouterError {
    /// The address is in use, or does not belong to this host.
    #[error("cannot open router port {address}: {source}: choose a free address for it in the configuration")]
    Listen { address: SocketAddr, source: io::Error },
    /// The registry already has a router's metrics.
    #[error("cannot register the router's metrics: {0}")]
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

/// Updates the route of a running router.
#[derive(Clone, Debug)]
pub struct RouterHandle {
    table: Arc<watch::Sender<Arc<RouteTable>>>,
    proxy_headers: Arc<ProxyHeaders>,
    workers: Arc<WorkerPool>,
    /// The read-only port's open and accepted connections.
    readers: Option<(prometheus::IntGauge, prometheus::IntCounter)>,
}

impl RouterOptions {
    /// Defaults: at most 4000 connections, of which 1000 may be held, for 10 s each.
    #[must_use]
    pub fn new(read_write: SocketAddr) -> Self {
        let (speaks, hold) = (FirstSender::Server, Duration::from_secs(10));
        Self { read_write, read_only: None, speaks, hold, max_connections: 4000, max_held: 1000, tells_origins: false }
    }
}

impl Router {
    /// Opens the ports and starts accepting. Connections are held until the first [`RouterHandle::set`]. Needs a Tokio runtime.
    ///
    /// # Errors
    /// When a port cannot be opened or the metrics are registered already.
    pub fn start(options: RouterOptions, registry: &Registry) -> Result<Self, RouterError> {
        Self::start_with_dns(options, registry, DnsCache::new())
    }

    /// Like [`Self::start`], but resolves the servers' names through `dns`.
    pub fn start_with_dns(options: RouterOptions, registry: &Registry, dns: Arc<DnsCache>) -> Result<Self, RouterError> {
        Self::start_for_clients(options, registry, dns, Network::all_addresses())
    }

    /// Like [`Self::start_with_dns`], but accepts only clients in these networks.
    pub fn start_for_clients(
        options: RouterOptions,
        registry: &Registry,
        dns: Arc<DnsCache>,
        clients: Vec<Network>,
    ) -> Result<Self, RouterError> {
        Self::start_with_virtual_ip(options, registry, dns, clients, None)
    }

    /// Like [`Self::start_for_clients`], but also listens on an address that moves between hosts.
    pub fn start_with_virtual_ip(
        options: RouterOptions,
        registry: &Registry,
        dns: Arc<DnsCache>,
        clients: Vec<Network>,
        virtual_ip: Option<IpAddr>,
    ) -> Result<Self, RouterError> {
        let allowed = Arc::new(AllowList::new(clients));
        let metrics = RouterMetrics::register(registry)?;
        let (sender, table) = watch::channel(Arc::new(RouteTable::default()));
        let stop = CancellationToken::new();
        let tasks = TaskTracker::new();
        let workers = Arc::new(WorkerPool::new(stop.clone(), tasks.clone()));
        // One client address may use every slot, because connection pools are large. At the limit, an address with fewer slots
        // takes one from the address with the most.
        let limiter = |all| Limiter::new(Limits { all, each: all, yields: Eviction::Newest });
        let (connections, hold_limiter) = (limiter(options.max_connections), limiter(options.max_held));
        let proxy_headers = Arc::<ProxyHeaders>::default();
        tasks.spawn({
            let (prefetching, stop) = (prefetch::run(Arc::clone(&dns), table.clone()), stop.clone());
            async move { stop.run_until_cancelled(prefetching).await }
        });
        let port = |kind, name| {
            Arc::new(Port {
                allow_list: Arc::clone(&allowed),
                kind,
                table: table.clone(),
                dns: Arc::clone(&dns),
                proxy_headers: Arc::clone(&proxy_headers),
                proxy_protocol: options.tells_origins,
                first_sender: options.speaks,
                hold_limiter: Arc::clone(&hold_limiter),
                // Each port has its own login slots, so an unresponsive replica cannot block logins to the primary.
                login_slots: LoginSlots::new(LOGIN_SLOTS),
                hold_timeout: options.hold,
                metrics: metrics.port(name),
                next_replica: AtomicUsize::new(0),
                stop: stop.clone(),
            })
        };
        let serve = |(listeners, address): (Vec<TcpListener>, SocketAddr), port: Arc<Port>| {
            for listener in listeners {
                tasks.spawn(accept(listener, Arc::clone(&port), Arc::clone(&connections), tasks.clone(), Arc::clone(&workers)));
            }
            address
        };
        let read_write = open(options.read_write, virtual_ip)?;
        let read_only = options.read_only.map(|address| open(address, virtual_ip)).transpose()?;
        let read_write = serve(read_write, port(PortKind::ReadWrite, "read_write"));
        let read_only_address = read_only.map(|opened| serve(opened, port(PortKind::ReadOnly, "read_only")));
        tracing::info!(%read_write, read_only = ?read_only_address, "The router is listening");
        let readers = read_only_address.map(|_| metrics.port("read_only")).map(|port| (port.open, port.accepted));
        let handle = RouterHandle { table: Arc::new(sender), proxy_headers, workers, readers };
        Ok(Self { handle, read_write, read_only: read_only_address, stop, tasks })
    }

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

    /// Stops accepting, resets all connections and waits at most a second for them to close.
    pub async fn shutdown(self) {
        self.signal_stop();
        if tokio::time::timeout(STOP_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!("router tasks did not stop in time");
        }
    }

    fn signal_stop(&self) {
        self.stop.cancel();
        self.handle.workers.close_cancelled();
        self.tasks.close();
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        self.signal_stop();
    }
}

/// Returns the listeners of one port, and the address of the first.
fn open(address: SocketAddr, virtual_ip: Option<IpAddr>) -> Result<(Vec<TcpListener>, SocketAddr), RouterError> {
    let failed = |address| move |source| RouterError::Listen { address, source };
    let mut listeners = vec![listen(address, false).map_err(failed(address))?];
    let bound = listeners[0].local_addr().map_err(failed(address))?;
    // The IPv6 wildcard covers IPv4 too.
    let is_covered = |ip: &IpAddr| address.ip().is_unspecified() && (ip.is_ipv4() || address.is_ipv6());
    if let Some(second) = virtual_ip.filter(|ip| !is_covered(ip)).map(|ip| SocketAddr::new(ip, bound.port())) {
        listeners.push(listen(second, true).map_err(failed(second))?);
    }
    Ok((listeners, bound))
}

impl RouterHandle {
    /// Applies a new route immediately. Returns false if it is older than the current one, or names a second primary for its
    /// epoch. For the same token, the last call wins.
    pub fn set(&self, route: Route) -> bool {
        let mut to_cancel = Vec::new();
        let mut accepted = true;
        self.table.send_if_modified(|table| {
            if table.route == route {
                return false;
            }
            let token = route.token;
            match table.with_route(route) {
                Ok((next, obsolete)) => {
                    to_cancel = obsolete;
                    *table = Arc::new(next);
                    true
                }
                Err(Rejection::OlderToken) => {
                    accepted = false;
                    false
                }
                Err(Rejection::OtherPrimary) => {
                    tracing::error!(epoch = %token.epoch, "a second primary for one epoch was refused");
                    accepted = false;
                    false
                }
            }
        });
        // Cancel only after the new table is visible, so that a client that reconnects gets the new route.
        to_cancel.iter().for_each(CancellationToken::cancel);
        if !to_cancel.is_empty() {
            self.workers.close_cancelled();
        }
        accepted
    }

    /// Sets the servers (`host:port`) that get a PROXY header. A server that expects none would close the session. Use this only
    /// with [`RouterOptions::tells_origins`], or clients could forge a header.
    pub fn set_proxy_protocol_servers(&self, servers: BTreeSet<String>) {
        self.proxy_headers.set(servers);
    }

    /// Whether the read-only port has a connection, or has accepted one since the call that last updated `seen`.
    pub fn has_readers(&self, seen: &mut u64) -> bool {
        self.readers.as_ref().is_some_and(|(open, accepted)| std::mem::replace(seen, accepted.get()) != *seen || open.get() > 0)
    }

    #[must_use]
    pub fn route(&self) -> Route {
        self.table.borrow().route.clone()
    }
}
