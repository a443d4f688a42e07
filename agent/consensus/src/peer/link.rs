//! The connections of one class to one peer.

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

use super::connection::{Answer, Connection, Failed, Idle};
use super::socket;
use super::{AddressBook, CallError, Class, TIMEOUT_HEADER};
use crate::tls::{PeerName, Tls};

/// Exchanges under way at once; the next waits, within its deadline.
const PARALLEL: usize = 16;

/// Connections kept for the next exchange.
const IDLE_MAX: usize = 2;

/// Bytes of a long body that are read at once.
const STREAM_BUFFER: usize = 64 << 10;

type Stream = Box<TlsStream<TcpStream>>;

/// The connections of one class to one peer.
pub(crate) struct Link {
    to: MemberId,
    class: Class,
    tls: Tls,
    book: Arc<AddressBook>,
    dead_after: Duration,
    idle: Mutex<Vec<Idle<Stream>>>,
    slots: Semaphore,
    /// Told of the end of each connection.
    ended: Arc<Notify>,
}

// === impl Link ===

impl Link {
    pub(super) fn new(
        to: MemberId,
        class: Class,
        tls: Tls,
        book: Arc<AddressBook>,
        dead_after: Duration,
        ended: Arc<Notify>,
    ) -> Self {
        Self { to, class, tls, book, dead_after, idle: Mutex::default(), slots: Semaphore::new(PARALLEL), ended }
    }

    /// Sends a body and waits for the answer, at most until `timeout` has passed.
    pub(crate) async fn exchange(&self, path: &str, body: Bytes, timeout: Duration) -> Result<Answer, CallError> {
        let deadline = Instant::now() + timeout;
        let sent = AtomicBool::new(false);
        let had_kept = !self.idle().is_empty();
        let outcome = timeout_at(deadline, self.try_exchange(path, body, deadline, &sent)).await;
        match outcome {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(Failed::NotSent(reason))) => Err(CallError::Unreachable { to: self.to, reason }),
            Ok(Err(Failed::Sent(reason))) => {
                self.idle().clear();
                Err(CallError::Broken { to: self.to, reason })
            }
            Err(_) => {
                // The others go to the same place, and would cost the next exchange its time. One that was dialled meanwhile is the only
                // way over a link on which a handshake takes longer than an exchange may.
                if had_kept {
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
    pub(super) async fn warm(&self, timeout: Duration) -> Result<(), String> {
        {
            let mut idle = self.idle();
            idle.retain(|connection| !connection.is_closed());
            // Heartbeats that fail follow each other without a pause.
            let in_use = self.class != Class::Pulse && self.slots.available_permits() < PARALLEL;
            if !idle.is_empty() || in_use {
                return Ok(());
            }
        }
        let connection = tokio::time::timeout(timeout, self.connect()).await.map_err(|_| "timed out".to_owned())??;
        self.put_back(connection);
        Ok(())
    }

    /// Drops all idle connections.
    pub(super) fn clear(&self) {
        self.idle().clear();
    }

    /// Sends a `GET` on a new connection and leaves the body to the caller.
    pub(super) async fn open(&self, path: &str, timeout: Duration) -> Result<Response<Incoming>, CallError> {
        let unreachable = |reason| CallError::Unreachable { to: self.to, reason };
        let exchange = async {
            let stream = TokioIo::new(self.dial().await.map_err(unreachable)?);
            let begun = http1::Builder::new().max_buf_size(STREAM_BUFFER).handshake(stream).await;
            let (mut connection, http) = begun.map_err(|error| unreachable(error.to_string()))?;
            // Ends with the body, whose reader hears of its errors.
            tokio::spawn(http);
            let request = self.request(Method::GET, path, Bytes::new(), timeout).map_err(unreachable)?;
            connection.send_request(request).await.map_err(|error| CallError::Broken { to: self.to, reason: error.to_string() })
        };
        tokio::time::timeout(timeout, exchange).await.map_err(|_| CallError::Timeout { to: self.to, after: timeout })?
    }

    async fn try_exchange(&self, path: &str, body: Bytes, deadline: Instant, sent: &AtomicBool) -> Result<Answer, Failed> {
        let _slot = self.slots.acquire().await.map_err(|error| Failed::NotSent(error.to_string()))?;
        let mut reused = self.take_idle().await;
        loop {
            let fresh = reused.is_none();
            let connection = match reused.take() {
                Some(connection) => connection,
                None => self.connect().await.map_err(Failed::NotSent)?,
            };
            let left = deadline.saturating_duration_since(Instant::now());
            let request = self.request(Method::POST, path, body.clone(), left).map_err(Failed::NotSent)?;
            sent.store(true, Ordering::Relaxed);
            match Box::pin(connection.exchange(request, self.class.body_max())).await {
                Ok((answer, kept)) => {
                    if let Some(connection) = kept {
                        self.put_back(connection);
                    }
                    return Ok(answer);
                }
                // The peer had closed the kept connection.
                Err(Failed::NotSent(_)) if !fresh => sent.store(false, Ordering::Relaxed),
                Err(failed) => return Err(failed),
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
            if let Some(connection) = idle.wake().await {
                return Some(connection);
            }
        }
    }

    fn put_back(&self, connection: Connection<Stream>) {
        let mut idle = self.idle();
        if idle.len() < IDLE_MAX {
            idle.push(connection.rest());
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Idle<Stream>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn connect(&self) -> Result<Connection<Stream>, String> {
        // A handshake is large, and rare.
        Ok(Connection::new(Box::pin(self.dial()).await?, Arc::clone(&self.ended)))
    }

    /// A new stream to the member that this link is for: its certificate must say so.
    async fn dial(&self) -> Result<Stream, String> {
        let address = self.book.find(self.to).await?;
        let stream = TcpStream::connect(address).await.map_err(|error| format!("connect to {address}: {error}"))?;
        socket::tune(&stream, self.dead_after).map_err(|error| format!("set socket options: {error}"))?;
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
