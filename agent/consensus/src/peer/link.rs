//! The connection pool for one traffic class and one peer.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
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
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::connection::{Connection, HttpReply, IdleConnection, OnClose, SendError};
use super::socket;
use super::{AddressBook, CallError, TIMEOUT_HEADER, TrafficClass};
use crate::tls::{PeerName, Tls};

/// The limit on concurrent requests. Further requests wait, within their deadline.
const IN_FLIGHT_MAX: usize = 24;

/// The maximum number of idle connections in the pool.
const IDLE_MAX: usize = 4;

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
    slots: Arc<Semaphore>,
    on_close: Arc<OnClose>,
}

/// What a caller shares with its exchange. A request whose caller has gone, or was told that it is not sent, must never be sent.
struct Attempt {
    deadline: Instant,
    is_sent: Mutex<bool>,
}

impl Attempt {
    /// The time left, unless it is too late to send.
    fn begin_send(&self) -> Option<Duration> {
        let mut is_sent = self.is_sent();
        let left = self.deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())?;
        *is_sent = true;
        Some(left)
    }

    fn is_sent(&self) -> MutexGuard<'_, bool> {
        self.is_sent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn no_connection(limit: Duration) -> String {
    format!("no connection within {} ms", limit.as_millis())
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
            slots: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
            on_close: Arc::new(OnClose(on_close)),
        }
    }

    /// Posts `body` and waits at most `limit` for the reply.
    ///
    /// The exchange goes on a while longer, so that its connection returns to the pool. Otherwise each late reply would cost a
    /// handshake, which makes a slow member slower.
    pub(crate) async fn exchange(
        self: &Arc<Self>,
        path: &'static str,
        body: Bytes,
        limit: Duration,
    ) -> Result<HttpReply, CallError> {
        let (to, deadline) = (self.to, Instant::now() + limit);
        let Ok(Ok(slot)) = timeout_at(deadline, Arc::clone(&self.slots).acquire_owned()).await else {
            return Err(CallError::Unreachable { to, reason: no_connection(limit) });
        };
        let attempt = Arc::new(Attempt { deadline, is_sent: Mutex::new(false) });
        let exchange = Arc::clone(self).try_exchange(path, body, Arc::downgrade(&attempt), slot);
        let task = tokio::spawn(timeout_at(deadline + self.dead_peer_timeout * 2, exchange));
        match timeout_at(deadline, task).await {
            Ok(Ok(Ok(Ok(reply)))) => Ok(reply),
            Ok(Ok(Ok(Err(SendError::NotSent(reason))))) => Err(CallError::Unreachable { to, reason }),
            Ok(Ok(Ok(Err(SendError::Sent(reason))))) => Err(CallError::Broken { to, reason }),
            _ if *attempt.is_sent() => Err(CallError::Timeout { to, after: limit }),
            _ => Err(CallError::Unreachable { to, reason: no_connection(limit) }),
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        Arc::strong_count(&self.on_close) > 1
    }

    /// Dials a connection in advance if there is none.
    pub(super) async fn preconnect(&self) -> Result<(), String> {
        {
            let mut idle = self.idle();
            idle.retain(|connection| !connection.is_closed());
            if !idle.is_empty() || self.slots.available_permits() < IN_FLIGHT_MAX {
                return Ok(());
            }
        }
        let connection = timeout(self.dead_peer_timeout * 2, self.connect()).await.map_err(|_| "timed out".to_owned())??;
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

    async fn try_exchange(
        self: Arc<Self>,
        path: &str,
        body: Bytes,
        attempt: Weak<Attempt>,
        _slot: OwnedSemaphorePermit,
    ) -> Result<HttpReply, SendError> {
        let mut reused = self.take_idle().await;
        loop {
            let fresh = reused.is_none();
            let connection = match reused.take() {
                Some(connection) => connection,
                None => self.connect().await.map_err(SendError::NotSent)?,
            };
            let Some(left) = attempt.upgrade().and_then(|attempt| attempt.begin_send()) else {
                self.return_to_pool(connection);
                return Err(SendError::NotSent("the connection was opened too late".to_owned()));
            };
            let request = self.request(Method::POST, path, body.clone(), left).map_err(SendError::NotSent)?;
            match Box::pin(connection.exchange(request, self.class.body_max())).await {
                Ok((reply, reusable)) => {
                    if let Some(connection) = reusable {
                        self.return_to_pool(connection);
                    }
                    return Ok(reply);
                }
                // The peer had closed the pooled connection, so retry on a new one.
                Err(SendError::NotSent(_)) if !fresh => attempt.upgrade().iter().for_each(|attempt| *attempt.is_sent() = false),
                Err(error) => {
                    // The pooled connections use the same route.
                    self.clear();
                    return Err(error);
                }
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
        let stream =
            timeout(self.dead_peer_timeout, TcpStream::connect(address)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let stream = stream.map_err(|error| format!("connect to {address}: {error}"))?;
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
