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

/// First byte of a TLS connection: a record of the handshake.
const TLS_BEGINS: u8 = 0x16;
/// How long a client whose handshake failed may take to read why.
const LINGER: Duration = Duration::from_secs(1);
/// Most bytes that a connection buffers.
const BUFFER_MAX: usize = 64 * 1024;
/// An answer that nobody takes for this long ends the connection, ms.
const UNREAD_MS: u32 = 30_000;

/// An accepted connection, and what it needs.
pub(crate) struct Connection {
    /// The client's address.
    pub(crate) from: IpAddr,
    /// Its place at the port.
    pub(crate) place: Slot,
    /// Answers.
    pub(crate) handler: Arc<Handler>,
    /// Limits.
    pub(crate) options: Arc<ApiOptions>,
    /// Lets a request under way end when the port closes.
    pub(crate) watcher: Watcher,
    /// True once the port closes.
    pub(crate) stopped: watch::Receiver<bool>,
}

/// A connection of which it is known what it speaks.
enum Transport {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// What a client showed. Its connection may outlive its right.
struct ClientCertificate {
    chain: Vec<CertificateDer<'static>>,
    tls: Arc<dyn Certificates>,
}

// === impl Connection ===

impl Connection {
    /// Answers until the client goes, says nothing for too long, or has to give way.
    pub(crate) async fn serve(self, stream: TcpStream) {
        let Self { from, place, handler, options, watcher, mut stopped } = self;
        // Failures of these options only cost time.
        let _ = stream.set_nodelay(true);
        let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, UNREAD_MS);
        let begun = tokio::select! {
            biased;
            () = place.sent_away() => None,
            // Until its first request is read, a connection ends with the port.
            _ = stopped.wait_for(|stop| *stop) => None,
            begun = begin(stream, Peer::plain(from), &options) => begun,
        };
        let place = MovableSlot::new(from, place);
        match begun {
            Some((Transport::Plain(stream), peer)) => converse(stream, handler, (peer, None), place, &options, watcher).await,
            Some((Transport::Tls(stream), peer)) => {
                // Present only after the configured verifier has accepted them.
                let chain = stream.get_ref().1.peer_certificates().map(<[_]>::to_vec);
                let shown = chain.zip(options.tls.clone()).map(|(chain, tls)| Arc::new(ClientCertificate { chain, tls }));
                converse(stream, handler, (peer, shown), place, &options, watcher).await;
            }
            None => {}
        }
    }
}

/// Looks at the first byte, and does the handshake of TLS; `None` for a client that says nothing in time or fails.
async fn begin(stream: TcpStream, plain: Peer, options: &ApiOptions) -> Option<(Transport, Peer)> {
    let mut first = [0];
    match timeout(options.first_byte_timeout, stream.peek(&mut first)).await {
        Ok(Ok(1)) => {}
        _ => return None,
    }
    let Some(tls) = options.tls.as_ref().filter(|_| first[0] == TLS_BEGINS) else {
        return Some((Transport::Plain(stream), plain));
    };
    match timeout(options.handshake_timeout, TlsAcceptor::from(tls.config()).accept(stream).into_fallible()).await {
        Ok(Ok(stream)) => Some((Transport::Tls(Box::new(stream)), Peer { exposed: false, tls: true, ..plain })),
        Ok(Err((error, stream))) => {
            tracing::debug!(%error, "TLS handshake failed");
            let _ = timeout(LINGER, linger(stream)).await;
            None
        }
        Err(_) => {
            tracing::debug!("TLS handshake timed out");
            None
        }
    }
}

/// Closes so that the client reads why: what it sent meanwhile would else reset the connection.
async fn linger(mut stream: TcpStream) -> io::Result<()> {
    stream.shutdown().await?;
    tokio::io::copy(&mut stream.take(BUFFER_MAX as u64), &mut tokio::io::sink()).await.map(|_| ())
}

async fn converse<S>(
    stream: S,
    handler: Arc<Handler>,
    (peer, shown): (Peer, Option<Arc<ClientCertificate>>),
    place: MovableSlot,
    options: &ApiOptions,
    watcher: Watcher,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let place = Arc::new(place);
    let own = Arc::clone(&place);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&own));
        let is_health_check = Check::of(request.uri().path()).is_some();
        let valid = shown.as_ref().filter(|shown| !is_health_check && shown.tls.may_change(&shown.chain));
        let peer = Peer { certificate: valid.map(|shown| shown.tls.holder(&shown.chain)), ..peer.clone() };
        let (handler, place) = (Arc::clone(&handler), Arc::clone(&own));
        async move {
            place.current().stay();
            let reply = handler.answer(request, peer).await;
            // From here on it may be the client that takes its time.
            place.current().rest();
            Ok::<_, Infallible>(reply)
        }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(options.header_timeout)
        .max_buf_size(BUFFER_MAX)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        biased;
        () = place.evicted() => tracing::debug!("Closed an API connection to admit a newer one"),
        ended = watcher.watch(served) => if let Err(error) = ended {
            tracing::debug!(%error, "API connection ended");
        }
    }
}
