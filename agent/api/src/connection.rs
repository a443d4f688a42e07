//! Serves one HTTP/1 connection, with TLS if the client starts a handshake.
//!
//! Plain HTTP and TLS share the port, because the first byte distinguishes them.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::Watcher;
use regent_connlimit::Slot;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use crate::auth::Peer;
use crate::certificates::Certificates;
use crate::handler::Handler;
use crate::health::Check;
use crate::server::ApiOptions;
use crate::slot::MovableSlot;

/// The record type that starts every TLS connection.
const TLS_HANDSHAKE: u8 = 0x16;
/// How long a client whose handshake failed may take to read the alert.
const TLS_ALERT_TIMEOUT: Duration = Duration::from_secs(1);
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const BUFFER_MAX: usize = 64 * 1024;
/// The connection is closed if the client reads nothing of a response for this long.
const SEND_TIMEOUT_MS: u32 = 30_000;

pub(crate) struct Connection {
    pub(crate) client_ip: IpAddr,
    pub(crate) slot: Slot,
    pub(crate) handler: Arc<Handler>,
    pub(crate) options: Arc<ApiOptions>,
    /// Makes a closing listener wait for this connection.
    pub(crate) watcher: Watcher,
    /// True once the port closes.
    pub(crate) stopped: watch::Receiver<bool>,
}

enum Transport {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// A verified client certificate. It is rechecked for each request, because a connection may outlive its authorization.
struct ClientCertificate {
    chain: Vec<CertificateDer<'static>>,
    tls: Arc<dyn Certificates>,
}

impl Connection {
    /// Serves requests until the client disconnects, times out or is evicted.
    pub(crate) async fn serve(self, stream: TcpStream) {
        let Self { client_ip, slot, handler, options, watcher: _watcher, mut stopped } = self;
        // Ignore errors: these socket options only affect timing.
        let _ = stream.set_nodelay(true);
        let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, SEND_TIMEOUT_MS);
        // An SQL session may be idle for hours, so only keepalives find a dead client.
        let _ = rustix::net::sockopt::set_socket_keepalive(&stream, true);
        let _ = rustix::net::sockopt::set_tcp_keepidle(&stream, KEEPALIVE_IDLE);
        let negotiated = tokio::select! {
            biased;
            () = slot.evicted() => None,
            // Close the connection if the listener stops before the first byte arrives or during the TLS handshake.
            _ = stopped.wait_for(|stop| *stop) => None,
            negotiated = negotiate(stream, Peer::plain(client_ip), &options) => negotiated,
        };
        let slot = MovableSlot::new(client_ip, slot);
        match negotiated {
            Some((Transport::Plain(stream), peer)) => serve_http(stream, handler, (peer, None), slot, &options, stopped).await,
            Some((Transport::Tls(stream), peer)) => {
                // Peer certificates are present only if the configured verifier has accepted them.
                let chain = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec);
                let cert = chain.zip(options.tls.clone()).map(|(chain, tls)| Arc::new(ClientCertificate { chain, tls }));
                serve_http(stream, handler, (peer, cert), slot, &options, stopped).await;
            }
            None => {}
        }
    }
}

/// Detects TLS by the first byte and runs the handshake. Returns `None` on a timeout or failure.
async fn negotiate(stream: TcpStream, plain: Peer, options: &ApiOptions) -> Option<(Transport, Peer)> {
    let mut first = [0];
    match timeout(options.first_byte_timeout, stream.peek(&mut first)).await {
        Ok(Ok(1)) => {}
        _ => return None,
    }
    let Some(tls) = options.tls.as_ref().filter(|_| first[0] == TLS_HANDSHAKE) else {
        return Some((Transport::Plain(stream), plain));
    };
    match timeout(options.handshake_timeout, TlsAcceptor::from(tls.config()).accept(stream).into_fallible()).await {
        Ok(Ok(stream)) => Some((Transport::Tls(Box::new(stream)), Peer { is_remote_plaintext: false, tls: true, ..plain })),
        Ok(Err((error, stream))) => {
            tracing::debug!(%error, "TLS handshake failed");
            let _ = timeout(TLS_ALERT_TIMEOUT, drain_and_close(stream)).await;
            None
        }
        Err(_) => {
            tracing::debug!("TLS handshake timed out");
            None
        }
    }
}

/// Drains the input before closing. Unread data would reset the connection before the client reads the alert.
async fn drain_and_close(mut stream: TcpStream) -> io::Result<()> {
    stream.shutdown().await?;
    tokio::io::copy(&mut stream.take(BUFFER_MAX as u64), &mut tokio::io::sink()).await.map(|_| ())
}

async fn serve_http<S>(
    stream: S,
    handler: Arc<Handler>,
    (peer, cert): (Peer, Option<Arc<ClientCertificate>>),
    slot: MovableSlot,
    options: &ApiOptions,
    mut stopped: watch::Receiver<bool>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let slot = Arc::new(slot);
    let service_slot = Arc::clone(&slot);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&service_slot));
        let is_health_check = Check::from_path(request.uri().path()).is_some();
        let valid = cert.as_ref().filter(|cert| !is_health_check && cert.tls.is_admin_certificate(&cert.chain));
        let peer = Peer { certificate: valid.map(|cert| cert.tls.holder(&cert.chain)), ..peer.clone() };
        let (handler, slot) = (Arc::clone(&handler), Arc::clone(&service_slot));
        async move {
            slot.current().set_active();
            let reply = handler.handle(request, peer).await;
            // Allow eviction while the response is sent, because the client may read it slowly.
            slot.current().set_idle();
            Ok::<_, Infallible>(reply)
        }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(options.header_timeout)
        .max_buf_size(BUFFER_MAX)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut served = std::pin::pin!(served);
    let until_stopped = async {
        tokio::select! {
            ended = &mut served => return ended,
            _ = stopped.wait_for(|stop| *stop) => {}
        }
        // A running request may finish.
        served.as_mut().graceful_shutdown();
        served.await
    };
    tokio::select! {
        biased;
        () = slot.evicted() => tracing::debug!("Closed an API connection to admit a newer one"),
        ended = until_stopped => if let Err(error) = ended {
            tracing::debug!(%error, "API connection ended");
        }
    }
}
