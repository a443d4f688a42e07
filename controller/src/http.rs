//! A small HTTP server, plain or TLS: bounded connections, deadlines, a graceful stop.
//!
//! At the connection limit, each new connection evicts an idle or slow one, so a flood cannot lock out the kubelet or API server.

mod slots;

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use slots::{Client, Slots};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Pause after a failed accept (no file descriptors left).
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Includes the idle time of a keep-alive connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// Below the 10 s after which the API server gives up on a webhook call.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a shutdown waits for running requests.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit of a request's headers. With hyper's default, all connections together could buffer more than the pod's memory limit.
const MAX_HEADER_BYTES: usize = 64 << 10;

/// Bounds how long a client that does not read its reply can hold a connection slot.
const MAX_LIFETIME: Duration = Duration::from_secs(3600);

/// A response whose body is buffered or streamed.
pub type Reply = Response<UnsyncBoxBody<Bytes, Infallible>>;

#[regent_compat::released_names]
pub trait Service: Send + Sync + 'static {
    /// Answers one request, whose extensions hold the client's [`IpAddr`]. The server sets the deadline.
    #[released_as(answer)]
    fn handle_request(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply>;

    fn timeout(&self) -> Duration {
        REQUEST_TIMEOUT
    }
}

/// A bound port that is not yet served.
#[derive(Debug)]
pub struct Port {
    listener: TcpListener,
}

#[must_use]
pub fn reply(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Reply {
    let body: Bytes = body.into();
    let mut reply = Response::new(Full::new(body).boxed_unsync());
    *reply.status_mut() = status;
    reply.headers_mut().insert(hyper::header::CONTENT_TYPE, hyper::header::HeaderValue::from_static(content_type));
    reply
}

impl Port {
    /// Opens `port` on all addresses, IPv6 and IPv4, or on IPv4 where there is no IPv6.
    pub async fn open(port: u16) -> io::Result<Self> {
        let any = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), port);
        let listener = match TcpListener::bind(any).await {
            Ok(listener) => listener,
            Err(_) => TcpListener::bind(("0.0.0.0", port)).await?,
        };
        Ok(Self { listener })
    }

    /// The port number, which the kernel chooses if 0 was requested.
    pub fn number(&self) -> io::Result<u16> {
        Ok(self.listener.local_addr()?.port())
    }

    /// Serves until `stop`, then gives running requests 5 s to finish.
    pub async fn serve(self, tls: Option<Arc<rustls::ServerConfig>>, service: Arc<dyn Service>, stop: CancellationToken) {
        let graceful = GracefulShutdown::new();
        let slots = Slots::new();
        let acceptor = tls.map(TlsAcceptor::from);
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => break,
                accepted = self.listener.accept() => accepted,
            };
            let (stream, address) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "accept failed");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Some(client) = slots.admit(address.ip().to_canonical()) else { continue };
            let is_full = client.slot.crowded;
            let (service, acceptor, watcher) = (Arc::clone(&service), acceptor.clone(), graceful.watcher());
            tokio::spawn(async move {
                tokio::select! {
                    () = client.slot.evicted() => tracing::debug!(%address, "connection evicted"),
                    () = handle_connection(stream, Arc::clone(&client), acceptor, service, watcher) => {}
                }
            });
            if is_full {
                // Lets the evicted connection close, and earlier ones start their requests.
                tokio::task::yield_now().await;
            }
        }
        drop(self.listener);
        if timeout(STOP_TIMEOUT, graceful.shutdown()).await.is_err() {
            tracing::warn!("requests did not finish in time");
        }
    }
}

async fn handle_connection(
    stream: TcpStream,
    client: Arc<Client>,
    acceptor: Option<TlsAcceptor>,
    service: Arc<dyn Service>,
    watcher: Watcher,
) {
    // Replies are small, so a failure to set this option only costs latency.
    let _ = stream.set_nodelay(true);
    let Some(acceptor) = acceptor else {
        return serve(stream, client, service, watcher).await;
    };
    match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => serve(stream, client, service, watcher).await,
        Ok(Err(error)) => tracing::debug!(%error, "TLS handshake failed"),
        Err(_) => tracing::debug!("TLS handshake timed out"),
    }
}

async fn serve<S>(stream: S, client: Arc<Client>, service: Arc<dyn Service>, watcher: Watcher)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(client.address);
        let (service, protection) = (Arc::clone(&service), client.begin_request());
        async move {
            let timed_out = || reply(StatusCode::GATEWAY_TIMEOUT, "text/plain", "timed out");
            let answer = timeout(service.timeout(), service.handle_request(request)).await.unwrap_or_else(|_| timed_out());
            // Move the eviction guard into the body, so that the connection stays protected until a streamed reply ends.
            let hold = move |never| {
                let _held = &protection;
                never
            };
            Ok::<_, Infallible>(answer.map(|body| body.map_err(hold)))
        }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .max_buf_size(MAX_HEADER_BYTES)
        .header_read_timeout(HEADER_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service);
    match timeout(MAX_LIFETIME, watcher.watch(served)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "connection ended"),
        Err(_) => tracing::debug!("connection closed after {MAX_LIFETIME:?}"),
    }
}
