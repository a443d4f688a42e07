//! The listener. It accepts connections up to a limit, and stops gracefully.
//!
//! Kubelets probe this port and restart an agent that does not respond. To stay reachable, the listener closes idle connections
//! to admit new ones ([`regent_connlimit`]), and limits the connections per client address.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::server::graceful::GracefulShutdown;
use regent_connlimit::{Eviction, Limiter, Limits};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, timeout};

use crate::auth::Authenticator;
use crate::backend::Backend;
use crate::certificates::Certificates;
use crate::connection::Connection;
use crate::diagnostics::Diagnostics;
use crate::handler::{Handler, ProxyHandler};
use crate::metrics::{Metrics, PortMetrics};
use crate::proxies::ProxyBackend;

/// Pause after a failed accept (no file descriptors left).
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a shutdown waits for running requests.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The listen backlog. The kernel may cap it.
const BACKLOG: u32 = 4096;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub struct ApiOptions {
    pub listen: SocketAddr,
    /// Certificates for TLS clients; `None` for plain HTTP only.
    pub tls: Option<Arc<dyn Certificates>>,
    /// The file with the bearer token for changes, read at each change. Without it, changes need a client certificate.
    pub token_file: Option<PathBuf>,
    /// Rejects tokens sent over plain HTTP from other machines. Otherwise they are accepted, with one warning.
    pub token_needs_tls: bool,
    /// At this limit, idle connections are evicted to admit new ones.
    pub max_connections: usize,
    /// The maximum number of connections per client address.
    pub max_each: usize,
    pub first_byte_timeout: Duration,
    /// The timeout for a request's headers, including the preceding idle time of a keep-alive connection.
    pub header_timeout: Duration,
    pub handshake_timeout: Duration,
    pub request_timeout: Duration,
}

/// The API did not start.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// The address is in use or not local.
    #[error("cannot open API port {address}: {source}: choose a free address in the configuration file")]
    Listen { address: SocketAddr, source: io::Error },
}

/// A running API server. Dropping it closes the listener and lets running requests finish.
#[derive(Debug)]
pub struct Api {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

/// The API features that an agent has only after joining a cluster.
#[derive(Clone, Default)]
pub struct MemberServices {
    /// The file of named tokens, read at each request.
    pub named_tokens_file: Option<PathBuf>,
    /// Records requests in the journal, and serves the data that need authentication.
    pub diagnostics: Option<Arc<dyn Diagnostics>>,
    /// Tokens with the role `proxy`, one on each line, read at each request. The file need not exist.
    pub proxy_token_file: Option<PathBuf>,
    /// Answers `regent proxy`.
    pub proxies: Option<Arc<dyn ProxyBackend>>,
}

impl ApiOptions {
    /// Defaults for plain HTTP at `listen`. Changes are refused until a token file or TLS is set.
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

impl Api {
    /// Starts listening and serving. Needs a Tokio runtime.
    pub fn start(options: ApiOptions, backend: Arc<dyn Backend>, metrics: Arc<Metrics>) -> Result<Self, ApiError> {
        Self::start_for_member(options, backend, metrics, MemberServices::default())
    }

    /// Like `start`, with named tokens, a journal and proxies.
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
        let auth = Authenticator::new(options.token_file.clone(), options.token_needs_tls)
            .with_role_tokens(named_tokens_file, proxy_token_file)
            .with_cluster_tokens(diagnostics.as_ref().and_then(|diagnostics| diagnostics.operations()));
        let port = metrics.port.clone();
        let (stop, stopped) = watch::channel(false);
        let proxies = proxies.map(|backend| ProxyHandler::new(backend, stopped.clone()));
        let handler =
            Arc::new(Handler { backend, diagnostics, proxies, metrics, auth, request_timeout: options.request_timeout });
        tracing::info!(%address, tls = options.tls.is_some(), "The API is listening");
        let task = tokio::spawn(accept_loop(listener, options, handler, port, stopped));
        Ok(Self { address, stop, task })
    }

    /// The listening address. If port 0 was requested, it has the port that the kernel chose.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Closes the listener, and gives running requests 3 s to finish.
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

async fn accept_loop(
    listener: TcpListener,
    options: ApiOptions,
    handler: Arc<Handler>,
    port: PortMetrics,
    mut stopped: watch::Receiver<bool>,
) {
    let graceful = GracefulShutdown::new();
    let (all, each) = (options.max_connections.max(1), options.max_each.max(1));
    let limiter = Limiter::new(Limits { all, each, yields: Eviction::Oldest });
    let options = Arc::new(options);
    let mut overload = OverloadLog::default();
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
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let Some(slot) = limiter.acquire(from) else {
            port.refused.inc();
            overload.warn(from);
            continue;
        };
        let has_evicted = slot.crowded;
        let connection = Connection {
            client_ip: from,
            slot,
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
        if has_evicted {
            port.sent_away.inc();
            overload.warn(from);
            // Lets accepted connections read their requests before newer ones can evict them.
            yield_now().await;
        }
    }
    drop(listener);
    if timeout(STOP_TIMEOUT, graceful.shutdown()).await.is_err() {
        tracing::warn!("API requests did not end in time");
    }
}

/// A rate-limited warning that the connection limit is reached, with the latest client's address.
#[derive(Default)]
struct OverloadLog {
    logged_at: Option<Instant>,
}

impl OverloadLog {
    fn warn(&mut self, from: IpAddr) {
        let now = Instant::now();
        if self.logged_at.is_none_or(|at| now.duration_since(at) >= LOG_INTERVAL) {
            self.logged_at = Some(now);
            tracing::warn!(%from, "Too many connections to the API port: idle ones are closed for new ones; look for a client there that leaves them open");
        }
    }
}
