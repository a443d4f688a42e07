//! Requests to the first member that answers.
//!
//! A request that only reads is tried at every address. A change is tried at the next one only when it was certainly not
//! taken: no connection, or a plain 503. After it was sent, silence means that its outcome is unknown.

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use regent_core::view::ClusterView;
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::connection::{Address, Connection};
use crate::failure::Failure;

/// Largest answer, bytes.
const ANSWER_MAX: usize = 16 << 20;

/// Asks members.
pub(crate) struct Client {
    connection: Connection,
}

/// A member gave no answer.
enum Silence {
    /// It did not get the request.
    NotSent(String),
    /// It may have got it.
    Sent(String),
    /// It took the certificate for no good one, and no request.
    Refused(String),
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

// === impl Client ===

impl Client {
    /// A client for these members.
    pub(crate) fn new(connection: Connection) -> Self {
        Self { connection }
    }

    /// A client for other members, by their API addresses.
    pub(crate) fn to(&self, members: &[&str]) -> Self {
        Self { connection: self.connection.to(members) }
    }

    /// The Secrets of a `Database` would not learn of a password that is changed behind its back.
    pub(crate) async fn refuse_of_database(&self, account: &str) -> Result<(), Failure> {
        let Some(tunnels) = &self.connection.tunnels else { return Ok(()) };
        if !account.starts_with("app") || !tunnels.is_database().await {
            return Ok(());
        }
        let name = &tunnels.cluster;
        Err(Failure::Refused(format!(
            "{name} is a Database, whose Secrets have its passwords: kubectl annotate database {name} regent.dev/new-passwords=24h --overwrite"
        )))
    }

    /// The same for a request that is answered when it is done, which may take so long.
    pub(crate) fn patient(&self, least: std::time::Duration) -> Self {
        let mut connection = self.connection.clone();
        connection.timeout = connection.timeout.max(least);
        Self { connection }
    }

    /// `GET /cluster`.
    pub(crate) async fn cluster(&self) -> Result<ClusterView, Failure> {
        self.get("/cluster").await
    }

    /// Reads JSON.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        let value = self.request(Method::GET, path, None).await?;
        serde_json::from_value(value)
            .map_err(|error| Failure::Refused(format!("the answer to {path} is not understood: {error}: use the same version")))
    }

    /// Asks for a change.
    pub(crate) async fn change(&self, method: Method, path: &str, body: &Value) -> Result<Value, Failure> {
        self.request(method, path, Some(body)).await
    }

    async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, Failure> {
        let mut failures = Vec::new();
        for address in &self.connection.addresses {
            match self.ask_by_any_token(address, &method, path, body).await {
                Ok((StatusCode::SERVICE_UNAVAILABLE, value)) => {
                    failures.push(format!("{}: {}", address.authority, message(&value, StatusCode::SERVICE_UNAVAILABLE)));
                }
                Ok((status, value)) => return answer(status, value),
                Err(Silence::Sent(why)) if body.is_some() => {
                    let why = format!("{}: {why}: outcome unknown, run 'regentctl list' before you ask again", address.authority);
                    return Err(Failure::Unknown(why));
                }
                Err(Silence::Refused(why)) => return Err(Failure::Denied(format!("{}: {why}", address.authority))),
                Err(Silence::NotSent(why) | Silence::Sent(why)) => failures.push(format!("{}: {why}", address.authority)),
            }
        }
        let hint = "check that an agent runs there, or name another member with --address host:port";
        Err(Failure::Unreachable(format!("no member could answer: {}: {hint}", failures.join("; "))))
    }

    /// A change whose token was refused was not done: the next one may be known there.
    async fn ask_by_any_token(
        &self,
        address: &Address,
        method: &Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Value), Silence> {
        let known = match &self.connection.tunnels {
            Some(tunnels) if body.is_some() => tunnels.tokens().await.map_err(|why| Silence::Refused(why.to_string()))?,
            _ => &self.connection.tokens,
        };
        let mut tokens = known.iter().filter(|_| body.is_some());
        let mut answer = self.ask(address, method, path, body, tokens.next()).await;
        for token in tokens {
            if !matches!(answer, Ok((StatusCode::UNAUTHORIZED, _))) {
                break;
            }
            answer = self.ask(address, method, path, body, Some(token)).await;
        }
        answer
    }

    async fn ask(
        &self,
        address: &Address,
        method: &Method,
        path: &str,
        body: Option<&Value>,
        token: Option<&String>,
    ) -> Result<(StatusCode, Value), Silence> {
        let limit = self.connection.timeout;
        let way = match &self.connection.tunnels {
            // A login that `kubectl` does first has its own time.
            Some(tunnels) => tunnels.to(address.pod()).await.map_err(Silence::NotSent)?,
            None => address.authority.clone(),
        };
        let stream = match timeout(limit, self.connect(address, &way)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(why)) => return Err(Silence::NotSent(why)),
            Err(_) => return Err(Silence::NotSent(format!("no connection within {limit:?}"))),
        };
        let mut request = Request::builder().method(method).uri(path).header(HOST, &address.authority);
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let bytes = body.map(|body| Bytes::from(body.to_string())).unwrap_or_default();
        let request = request
            .header(CONTENT_TYPE, "application/json")
            .body(Full::new(bytes))
            .map_err(|_| Silence::NotSent("the token or the path has characters that HTTP does not allow".to_owned()))?;
        match timeout(limit, exchange(stream, request)).await {
            Ok(result) => result,
            Err(_) => Err(Silence::Sent(format!("no answer within {limit:?}"))),
        }
    }

    async fn connect(&self, address: &Address, way: &str) -> Result<Box<dyn Stream>, String> {
        let stream = TcpStream::connect(way).await.map_err(|error| error.to_string())?;
        // Only costs time when it fails.
        let _ = stream.set_nodelay(true);
        let (true, Some(config)) = (address.tls, &self.connection.tls) else { return Ok(Box::new(stream)) };
        let name = self.connection.server_name.clone().unwrap_or_else(|| address.host().to_owned());
        let name = ServerName::try_from(name.clone()).map_err(|_| format!("'{name}' is no name for a certificate"))?;
        let connector = TlsConnector::from(std::sync::Arc::clone(config));
        let stream = connector.connect(name, stream).await.map_err(|error| format!("TLS: {error}"))?;
        Ok(Box::new(stream))
    }
}

async fn exchange(stream: Box<dyn Stream>, request: Request<Full<Bytes>>) -> Result<(StatusCode, Value), Silence> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(|error| silence(&error))?;
    let exchange = async {
        let reply = sender.send_request(request).await.map_err(|error| silence(&error))?;
        let status = reply.status();
        let body = Limited::new(reply.into_body(), ANSWER_MAX).collect().await;
        let bytes = body.map_err(|error| Silence::Sent(error.to_string()))?.to_bytes();
        let value = match bytes.is_empty() {
            true => Value::Null,
            false => serde_json::from_slice(&bytes)
                .map_err(|_| Silence::Sent("the answer is no JSON: is this a Regent API port?".to_owned()))?,
        };
        Ok((status, value))
    };
    tokio::pin!(connection);
    tokio::select! {
        biased;
        result = exchange => result,
        ended = &mut connection => Err(match ended {
            Ok(()) => Silence::Sent("closed without an answer".to_owned()),
            Err(error) => silence(&error),
        }),
    }
}

/// In TLS 1.3 a member looks at the certificate when the client's handshake is over: its refusal comes in place of an answer.
fn silence(error: &hyper::Error) -> Silence {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(error);
    while let Some(error) = cause {
        let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        if let Some(rustls::Error::AlertReceived(alert)) = inner.and_then(|inner| inner.downcast_ref()) {
            return Silence::Refused(format!(
                "the member refuses the certificate ({alert:?}): pass --cert and --key of a pair that the cluster's CA signed \
                 and that is valid now"
            ));
        }
        cause = error.source();
    }
    Silence::Sent(format!("{error}: is this a Regent API port?"))
}

fn answer(status: StatusCode, value: Value) -> Result<Value, Failure> {
    let why = || message(&value, status);
    match status.as_u16() {
        200..=299 => Ok(value),
        401 | 403 => Err(Failure::Denied(why())),
        409 if value["retry"] == true => Err(Failure::NotReady(why())),
        504 => Err(Failure::Unknown(why())),
        _ => Err(Failure::Refused(why())),
    }
}

fn message(value: &Value, status: StatusCode) -> String {
    value["error"].as_str().map_or_else(|| format!("HTTP {status}"), str::to_owned)
}
