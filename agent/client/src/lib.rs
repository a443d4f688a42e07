//! The HTTP client for the API of an agent.
//!
//! Connecting and sending are separate steps, and nothing is pooled or retried. So a caller knows whether a failed request can have
//! reached the agent, and never repeats a change by accident. Callers set the deadline of each step.

use std::io;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, DATE, HOST, HeaderValue, UPGRADE};
pub use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio_rustls::TlsConnector;

/// The largest reply, in bytes.
const REPLY_MAX: usize = 16 << 20;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// A connection for one request.
pub struct Connection(Box<dyn Stream>);

/// A request to an agent.
#[derive(Clone)]
pub struct Request<'a> {
    pub method: Method,
    /// The path, with the query.
    pub path: &'a str,
    /// The bearer token.
    pub token: Option<&'a str>,
    /// The JSON body.
    pub body: Option<&'a Value>,
}

/// A complete reply, with any status.
pub struct Reply {
    pub status: StatusCode,
    /// The agent's clock, rounded down to the second.
    pub date: Option<Timestamp>,
    /// The agent redacted the reply, because the credentials were missing or insufficient.
    pub is_withheld: bool,
    pub body: Bytes,
}

/// A request that got no complete reply.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request was not sent.
    #[error("the token or the path has characters that HTTP does not allow")]
    Invalid,
    /// The agent rejected the client certificate, and did not read the request. In TLS 1.3 this shows only after the handshake.
    #[error("the member refuses the certificate ({0:?})")]
    CertificateRefused(rustls::AlertDescription),
    /// The connection failed. The agent may have acted on the request.
    #[error("{0}")]
    Broken(String),
}

impl Connection {
    /// Connects, with TLS if `tls` is given.
    pub async fn open(address: impl ToSocketAddrs, tls: Option<(TlsConnector, ServerName<'static>)>) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let Some((connector, name)) = tls else { return Ok(Self(Box::new(stream))) };
        let stream = connector.connect(name, stream).await.map_err(|error| io::Error::other(format!("TLS: {error}")))?;
        Ok(Self(Box::new(stream)))
    }

    /// Asks the agent to turn this connection into a stream of `protocol`. The inner error is the agent's refusal.
    pub async fn upgrade(
        self,
        host: &str,
        request: Request<'_>,
        protocol: &'static str,
    ) -> Result<Result<impl AsyncRead + AsyncWrite + Unpin + use<>, Reply>, Error> {
        let mut request = request.build(host)?;
        request
            .headers_mut()
            .extend([(CONNECTION, HeaderValue::from_static("upgrade")), (UPGRADE, HeaderValue::from_static(protocol))]);
        let (mut sender, connection) = http1::handshake(TokioIo::new(self.0)).await?;
        tokio::spawn(connection.with_upgrades());
        let response = sender.send_request(request).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Reply::read(response).await.map(Err);
        }
        Ok(Ok(TokioIo::new(hyper::upgrade::on(response).await?)))
    }

    /// Sends `request` with the header `Host: host`, and reads the reply.
    pub async fn send(self, host: &str, request: Request<'_>) -> Result<Reply, Error> {
        let request = request.build(host)?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(self.0)).await?;
        let mut exchange = std::pin::pin!(async { Reply::read(sender.send_request(request).await?).await });
        tokio::select! {
            biased;
            reply = &mut exchange => reply,
            // The connection ended, so read any buffered reply. Without one, prefer the connection's error, which names the cause.
            ended = connection => exchange.await.map_err(|error| ended.err().map_or(error, Error::from)),
        }
    }
}

impl<'a> Request<'a> {
    fn build(self, host: &str) -> Result<hyper::Request<Full<Bytes>>, Error> {
        let mut head = hyper::Request::builder().method(self.method).uri(self.path).header(HOST, host);
        if let Some(token) = self.token {
            head = head.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let body = Full::from(self.body.map(Value::to_string).unwrap_or_default());
        head.header(CONTENT_TYPE, "application/json").body(body).map_err(|_| Error::Invalid)
    }

    /// `GET path`, without a token.
    #[must_use]
    pub fn get(path: &'a str) -> Self {
        Self { method: Method::GET, path, token: None, body: None }
    }
}

impl Reply {
    async fn read(response: hyper::Response<hyper::body::Incoming>) -> Result<Self, Error> {
        let (head, body) = response.into_parts();
        let body = Limited::new(body, REPLY_MAX).collect().await.map_err(|error| Error::Broken(error.to_string()))?;
        let date = head.headers.get(DATE).and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
        let is_withheld = head.headers.contains_key("regent-details");
        Ok(Self { status: head.status, date, is_withheld, body: body.to_bytes() })
    }

    /// Whether another token might get a better reply.
    #[must_use]
    pub fn lacks_credentials(&self) -> bool {
        self.is_withheld || self.status == StatusCode::UNAUTHORIZED
    }

    /// Decodes the body. An empty body is `null`.
    pub fn json<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_slice(if self.body.is_empty() { b"null" } else { &self.body })
    }
}

impl From<hyper::Error> for Error {
    fn from(error: hyper::Error) -> Self {
        let mut causes = std::iter::successors(Some(&error as &dyn std::error::Error), |cause| cause.source());
        match causes.find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()) {
            Some(rustls::Error::AlertReceived(alert)) => Self::CertificateRefused(*alert),
            _ => Self::Broken(error.to_string()),
        }
    }
}
