//! The connection pool for one traffic class and one peer.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use regent_core::MemberId;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::connection::{Connection, HttpReply, IdleConnection, SendError};
use super::socket;
use super::{AddressBook, CallError, TIMEOUT_HEADER, TrafficClass};
use crate::tls::{PeerName, Tls};

/// The limit on concurrent requests. Further requests wait, within their deadline.
const IN_FLIGHT_MAX: usize = 16;

/// The maximum number of idle connections in the pool.
const IDLE_MAX: usize = 2;

/// The read buffer for a streamed body, in bytes.
const STREAM_BUFFER: usize = 64 << 10;

type Stream = Box<TlsStream<TcpStream>>;

pub(crate) struct Link {
    to: MemberId,
    class: TrafficClass,
    tls: Tls,
    address_book: Arc<AddressBook>,
    dead_peer_timeout: Duration,
    idle: Mutex<Vec<IdleConnection<Stream>>>,
    slots: Semaphore,
    /// Notified whenever a connection closes.
    on_close: Arc<Notify>,
}

impl Link {
    pub(super) fn new(
        to: MemberId,
        class: TrafficClass,
        tls: Tls,
        address_book: Arc<AddressBook>,
        dead_peer_timeout: Duration,
        on_close: Arc<Notify>,
    ) -> Self {
        Self {
            to,
            class,
            tls,
            address_book,
            dead_peer_timeout,
            idle: Mutex::default(),
            slots: Semaphore::new(IN_FLIGHT_MAX),
            on_close,
        }
    }

    /// Posts `body` and waits at most `timeout` for the reply.
    pub(crate) async fn exchange(&self, path: &str, body: Bytes, timeout: Duration) -> Result<HttpReply, CallError> {
        let deadline = Instant::now() + timeout;
        let sent = AtomicBool::new(false);
        let had_idle = !self.idle().is_empty();
        let outcome = timeout_at(deadline, self.try_exchange(path, body, deadline, &sent)).await;
        match outcome {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(SendError::NotSent(reason))) => Err(CallError::Unreachable { to: self.to, reason }),
            Ok(Err(SendError::Sent(reason))) => {
                self.idle().clear();
                Err(CallError::Broken { to: self.to, reason })
            }
            Err(_) => {
                // Drop the pooled connections: they use the same route, and would time out too. But if the pool was empty when
                // this request began, keep any connection that was added since. When a handshake takes longer than the request
                // timeout, a request can succeed only on a connection that was opened in advance.
                if had_idle {
                    self.idle().clear();
                }
                if sent.load(Ordering::Relaxed) {
                    Err(CallError::Timeout { to: self.to, after: timeout })
                } else {
                    let reason = format!("no connection within {} ms", timeout.as_millis());
                    Err(CallError::Unreachable { to: self.to, reason })
                }
            }
        }
    }

    /// Dials a connection in advance if there is none.
    pub(super) async fn preconnect(&self, timeout: Duration) -> Result<(), String> {
        {
            let mut idle = self.idle();
            idle.retain(|connection| !connection.is_closed());
            // Preconnect the heartbeat link even while it is in use. Failing heartbeats keep it busy constantly, so it would
            // otherwise never get a connection in advance.
            let in_use = self.class != TrafficClass::Heartbeat && self.slots.available_permits() < IN_FLIGHT_MAX;
            if !idle.is_empty() || in_use {
                return Ok(());
            }
        }
        let connection = tokio::time::timeout(timeout, self.connect()).await.map_err(|_| "timed out".to_owned())??;
        self.return_to_pool(connection);
        Ok(())
    }

    /// Drops all idle connections.
    pub(super) fn clear(&self) {
        self.idle().clear();
    }

    /// Sends a `GET` on a new connection and leaves the body to the caller.
    pub(super) async fn open_stream(&self, path: &str, timeout: Duration) -> Result<Response<Incoming>, CallError> {
        let unreachable = |reason| CallError::Unreachable { to: self.to, reason };
        let exchange = async {
            let stream = TokioIo::new(self.dial().await.map_err(unreachable)?);
            let handshake = http1::Builder::new().max_buf_size(STREAM_BUFFER).handshake(stream).await;
            let (mut sender, http) = handshake.map_err(|error| unreachable(error.to_string()))?;
            // This task ends with the response body, and its errors reach the body's reader.
            tokio::spawn(http);
            let request = self.request(Method::GET, path, Bytes::new(), timeout).map_err(unreachable)?;
            sender.send_request(request).await.map_err(|error| CallError::Broken { to: self.to, reason: error.to_string() })
        };
        tokio::time::timeout(timeout, exchange).await.map_err(|_| CallError::Timeout { to: self.to, after: timeout })?
    }

    async fn try_exchange(&self, path: &str, body: Bytes, deadline: Instant, sent: &AtomicBool) -> Result<HttpReply, SendError> {
        let _slot = self.slots.acquire().await.map_err(|error| SendError::NotSent(error.to_string()))?;
        let mut reused = self.take_idle().await;
        loop {
            let fresh = reused.is_none();
            let connection = match reused.take() {
                Some(connection) => connection,
                None => self.connect().await.map_err(SendError::NotSent)?,
            };
            let left = deadline.saturating_duration_since(Instant::now());
            let request = self.request(Method::POST, path, body.clone(), left).map_err(SendError::NotSent)?;
            sent.store(true, Ordering::Relaxed);
            match Box::pin(connection.exchange(request, self.class.body_max())).await {
                Ok((reply, reusable)) => {
                    if let Some(connection) = reusable {
                        self.return_to_pool(connection);
                    }
                    return Ok(reply);
                }
                // The peer had closed the pooled connection, so retry on a new one.
                Err(SendError::NotSent(_)) if !fresh => sent.store(false, Ordering::Relaxed),
                Err(error) => return Err(error),
            }
        }
    }

    fn request(&self, method: Method, path: &str, body: Bytes, timeout: Duration) -> Result<Request<Full<Bytes>>, String> {
        Request::builder()
            .method(method)
            .uri(path)
            .header(hyper::header::HOST, PeerName::dns(self.to))
            .header(TIMEOUT_HEADER, u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX))
            .body(Full::new(body))
            .map_err(|error| error.to_string())
    }

    async fn take_idle(&self) -> Option<Connection<Stream>> {
        loop {
            let idle = self.idle().pop()?;
            if let Some(connection) = idle.reactivate().await {
                return Some(connection);
            }
        }
    }

    fn return_to_pool(&self, connection: Connection<Stream>) {
        let mut idle = self.idle();
        if idle.len() < IDLE_MAX {
            idle.push(connection.into_idle());
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<IdleConnection<Stream>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn connect(&self) -> Result<Connection<Stream>, String> {
        // Boxed, because the handshake future is large and rarely needed.
        Ok(Connection::new(Box::pin(self.dial()).await?, Arc::clone(&self.on_close)))
    }

    /// Connects, and checks that the certificate names the expected member.
    async fn dial(&self) -> Result<Stream, String> {
        let address = self.address_book.resolve(self.to).await?;
        let stream = TcpStream::connect(address).await.map_err(|error| format!("connect to {address}: {error}"))?;
        socket::configure(&stream, self.dead_peer_timeout).map_err(|error| format!("set socket options: {error}"))?;
        let name = ServerName::try_from(PeerName::dns(self.to)).map_err(|error| error.to_string())?;
        let connector = TlsConnector::from(self.tls.client_config());
        let stream = connector.connect(name, stream).await.map_err(|error| format!("TLS with {address}: {error}"))?;
        let peer = self.tls.peer_name(stream.get_ref().1.peer_certificates())?;
        if peer.member() != Some(self.to) {
            return Err(format!("{address} is {peer}, not {}", self.to));
        }
        Ok(Box::new(stream))
    }
}
