//! The listener. It accepts connections up to a limit, and stops gracefully.
//!
//! Kubelets probe this port and restart an agent that does not respond. So idle connections are closed to admit new ones
//! ([`regent_connlimit`]), and each client is limited. The listener does not poll.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::server::graceful::GracefulShutdown;
use regent_connlimit::{Limiter, Limits, Yields};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, timeout};

use crate::auth::Guard;
use crate::backend::Backend;
use crate::certificates::Certificates;
use crate::connection::Connection;
use crate::diagnostics::Diagnostics;
use crate::handler::{Handler, ProxyHandler};
use crate::metrics::{Metrics, PortMetrics};
use crate::proxies::ProxyBackend;

/// Pause after a failed accept (no file descriptors left).
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long a stopping API waits for requests under way.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// Connections that the kernel may hold before they are accepted; it has a limit of its own.
const BACKLOG: u32 = 4096;
/// A crowd at the port is logged so often.
const TELL: Duration = Duration::from_secs(60);

/// Options of the API.
#[derive(Clone, Debug)]
pub struct ApiOptions {
    /// Where it listens.
    pub listen: SocketAddr,
    /// Certificates for the clients that begin TLS; `None` for plain HTTP only.
    pub tls: Option<Arc<dyn Certificates>>,
    /// File with the bearer token that allows changes; read at each change. Without it only a client certificate does.
    pub token_file: Option<PathBuf>,
    /// Refuses the token over plain HTTP from other machines; else it is taken, and logged once.
    pub token_needs_tls: bool,
    /// Most connections at a time. Beyond it idle ones give way to new ones.
    pub max_connections: usize,
    /// Most of them from one address.
    pub max_each: usize,
    /// Limit for the first byte of a connection.
    pub first_byte_timeout: Duration,
    /// Limit for the headers of a request, idle time of a kept connection included.
    pub header_timeout: Duration,
    /// Limit of a TLS handshake.
    pub handshake_timeout: Duration,
    /// Limit of one request.
    pub request_timeout: Duration,
}

/// The API did not start.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// The address is taken or not ours.
    #[error("cannot open API port {address}: {source}: choose a free address in the configuration file")]
    Listen {
        /// Which.
        address: SocketAddr,
        /// What the kernel said.
        source: io::Error,
    },
}

/// A running API. Dropping it closes the port; requests under way end.
#[derive(Debug)]
pub struct Api {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

/// What a cluster member adds to the API.
#[derive(Clone, Default)]
pub struct MemberServices {
    /// The file of named tokens, read at each request.
    pub named_tokens_file: Option<PathBuf>,
    /// Where requests are recorded.
    pub diagnostics: Option<Arc<dyn Diagnostics>>,
    /// Tokens with the role `proxy`, one on each line, read at each request. The file need not exist.
    pub proxy_token_file: Option<PathBuf>,
    /// Answers `regent proxy`.
    pub proxies: Option<Arc<dyn ProxyBackend>>,
}

// === impl ApiOptions ===

impl ApiOptions {
    /// Plain HTTP at `listen`, no changes without a token.
    #[must_use]
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            tls: None,
            token_file: None,
            token_needs_tls: false,
            max_connections: 256,
            max_each: 64,
            first_byte_timeout: Duration::from_secs(3),
            header_timeout: Duration::from_secs(30),
            handshake_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(10),
        }
    }
}

// === impl Api ===

impl Api {
    /// Opens the port and answers at once. Call it within a runtime.
    ///
    /// # Errors
    /// When the port cannot be opened.
    pub fn start(options: ApiOptions, backend: Arc<dyn Backend>, metrics: Arc<Metrics>) -> Result<Self, ApiError> {
        Self::start_for_member(options, backend, metrics, MemberServices::default())
    }

    /// The same with named tokens, a journal and proxies.
    ///
    /// # Errors
    /// When the port cannot be opened.
    pub fn start_for_member(
        options: ApiOptions,
        backend: Arc<dyn Backend>,
        metrics: Arc<Metrics>,
        services: MemberServices,
    ) -> Result<Self, ApiError> {
        let MemberServices { named_tokens_file, diagnostics, proxy_token_file, proxies } = services;
        let failed = |source| ApiError::Listen { address: options.listen, source };
        let listener = listen(options.listen).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let guard =
            Guard::new(options.token_file.clone(), options.token_needs_tls).with_role_tokens(named_tokens_file, proxy_token_file);
        let port = metrics.port.clone();
        let (stop, stopped) = watch::channel(false);
        let proxies = proxies.map(|backend| ProxyHandler::new(backend, stopped.clone()));
        let handler =
            Arc::new(Handler { backend, diagnostics, proxies, metrics, guard, request_timeout: options.request_timeout });
        tracing::info!(%address, tls = options.tls.is_some(), "API listens");
        let task = tokio::spawn(accept(listener, options, handler, port, stopped));
        Ok(Self { address, stop, task })
    }

    /// Its address, with the number that the kernel chose for port 0.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Accepts no more, lets requests under way end within 3 s.
    pub async fn shutdown(self) {
        self.stop.send_replace(true);
        if timeout(STOP_TIMEOUT + Duration::from_secs(1), self.task).await.is_err() {
            tracing::warn!("API did not stop in time");
        }
    }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

async fn accept(
    listener: TcpListener,
    options: ApiOptions,
    handler: Arc<Handler>,
    port: PortMetrics,
    mut stopped: watch::Receiver<bool>,
) {
    let graceful = GracefulShutdown::new();
    let (all, each) = (options.max_connections.max(1), options.max_each.max(1));
    let doors = Limiter::new(Limits { all, each, yields: Yields::Oldest });
    let options = Arc::new(options);
    let mut crowd = OverloadLog::default();
    loop {
        let accepted = tokio::select! {
            // An error means that `Api` was dropped: the same as a stop.
            _ = stopped.wait_for(|stop| *stop) => break,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok((stream, address)) => (stream, address.ip()),
            Err(error) => {
                tracing::warn!(%error, "accept failed");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(place) = doors.enter(from) else {
            port.refused.inc();
            crowd.tell(from);
            continue;
        };
        let crowded = place.crowded;
        let connection = Connection {
            from,
            place,
            handler: Arc::clone(&handler),
            options: Arc::clone(&options),
            watcher: graceful.watcher(),
            stopped: stopped.clone(),
        };
        let open = port.open.clone();
        open.inc();
        tokio::spawn(async move {
            connection.serve(stream).await;
            open.dec();
        });
        if crowded {
            port.sent_away.inc();
            crowd.tell(from);
            // Whoever was accepted before may have asked something, and is heard before more come in.
            yield_now().await;
        }
    }
    drop(listener);
    if timeout(STOP_TIMEOUT, graceful.shutdown()).await.is_err() {
        tracing::warn!("API requests did not end in time");
    }
}

/// Says now and then that the port is full, and who came last.
#[derive(Default)]
struct OverloadLog {
    told: Option<Instant>,
}

// === impl OverloadLog ===

impl OverloadLog {
    fn tell(&mut self, from: IpAddr) {
        let now = Instant::now();
        if self.told.is_none_or(|told| now.duration_since(told) >= TELL) {
            self.told = Some(now);
            tracing::warn!(%from, "Too many connections to the API port: idle ones are closed for new ones; look for a client there that leaves them open");
        }
    }
}
