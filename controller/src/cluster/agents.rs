//! HTTP to the agents' APIs: one connection for each call, TLS by the cluster's own CA, a short deadline.

use std::net::IpAddr;
use std::time::Duration;

use regent_client::{Connection, Method, Reply, Request, StatusCode};
use regent_core::backup::{BackupStatus, RestoreStatus};
use regent_core::replies::ErrorReply;
use regent_core::serving::Serving;
use regent_core::view::ClusterView;
use rustls::pki_types::ServerName;
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use super::members::View;
use super::trust::Trust;

/// Limit of one call.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a change, which may wait for replicas. An agent gives up after 10 s.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(11);

/// An agent that did not answer as wanted.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// No connection, or it broke.
    #[error("agent {address}: {why}")]
    Broken {
        /// Which.
        address: String,
        /// Why.
        why: String,
    },
    /// No answer in time.
    #[error("agent {0} did not answer in time")]
    Timeout(String),
    /// It refused.
    #[error("agent {address} answered {status}: {text}")]
    Refused {
        /// Which.
        address: String,
        /// With what.
        status: StatusCode,
        /// In which words.
        text: String,
    },
    /// It changed nothing, and the same request may succeed later.
    #[error("{0}")]
    NotReady(String),
    /// It may be anybody, and was asked for nothing that needs a token.
    #[error(
        "cannot verify the agent at {0}: its cluster has not published a CA certificate, so the API token was not sent; agents \
         of this release publish it within 10 minutes"
    )]
    Stranger(IpAddr),
}

/// What the agent at this address knows.
///
/// # Errors
/// See [`AgentError`].
pub async fn view(host: IpAddr, port: u16, trust: &Trust) -> Result<View, AgentError> {
    detailed_view(host, port, trust, &[]).await
}

/// The same with its messages, if the agent accepts one of `tokens`.
pub(crate) async fn detailed_view(host: IpAddr, port: u16, trust: &Trust, tokens: &[String]) -> Result<View, AgentError> {
    let view = serde_json::from_value(with_serving(read(host, port, trust, "/cluster", tokens).await?));
    view.map(View::as_heard).map_err(|error| AgentError::Broken { address: host.to_string(), why: error.to_string() })
}

/// Adds `serving` to an older agent's reply to `GET /cluster`.
pub(crate) fn with_serving(mut reply: Value) -> Value {
    if reply.get("serving").is_none()
        && let Ok(view) = ClusterView::deserialize(&reply)
        && let Some(fields) = reply.as_object_mut()
    {
        fields.insert("serving".to_owned(), serde_json::json!(Serving::of(&view)));
    }
    reply
}

/// How the backups are, as the agent at this address knows it: that of the primary knows all.
///
/// # Errors
/// See [`AgentError`]; also where there are none.
pub async fn backups(host: IpAddr, port: u16, trust: &Trust) -> Result<BackupStatus, AgentError> {
    read(host, port, trust, "/backups", &[]).await
}

/// How far a restore in place is that the agent at this address was asked for.
///
/// # Errors
/// See [`AgentError`]; also where it was never asked for one.
pub async fn restore(host: IpAddr, port: u16, trust: &Trust) -> Result<RestoreStatus, AgentError> {
    read(host, port, trust, "/restore", &[]).await
}

/// Without a token, or without a CA to verify the agent, the reply has reason codes in place of messages.
pub(crate) async fn read<T: DeserializeOwned>(
    host: IpAddr,
    port: u16,
    trust: &Trust,
    path: &str,
    tokens: &[String],
) -> Result<T, AgentError> {
    let Reply { status, body, .. } = if trust.knows() && !tokens.is_empty() {
        with_token((host, port), trust, Request::get(path), tokens.to_vec(), CALL_TIMEOUT).await?
    } else {
        ask((host, port), trust, Request::get(path), CALL_TIMEOUT).await?
    };
    if !status.is_success() {
        return Err(refused(host, status, &body));
    }
    serde_json::from_slice(&body).map_err(|error| AgentError::Broken { address: host.to_string(), why: error.to_string() })
}

/// Whether the agent at this address is that of `pod`, and its server the primary: by now the address may be another pod's.
pub async fn serves(host: IpAddr, port: u16, trust: &Trust, namespace: &str, pod: &str) -> bool {
    let primary = ask((host, port), trust, Request::get("/primary"), CALL_TIMEOUT).await;
    primary.is_ok_and(|reply| reply.status.is_success())
        && view(host, port, trust).await.is_ok_and(|view| view.is_primary_of(namespace, pod))
}

/// Has the leader at this address take a member out of the cluster. A member that is not there is done. Whoever made the
/// StatefulSet smaller has decided what the cluster tolerates from now on; a majority of the voters must be left in any case. Of `tokens`
/// the first that is not refused counts.
///
/// # Errors
/// See [`AgentError`].
pub async fn remove(
    host: IpAddr,
    port: u16,
    trust: &Trust,
    member: u64,
    tokens: impl IntoIterator<Item = String>,
) -> Result<(), AgentError> {
    let path = format!("/members/{member}?force=true");
    match by_any((host, port), trust, Request { method: Method::DELETE, ..Request::get(&path) }, tokens, CALL_TIMEOUT).await {
        Err(AgentError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(()),
        done => done.map(drop),
    }
}

/// Asks the agent at this address for a change: `POST path`, and returns what it says. Of `tokens` the first that is not refused counts.
///
/// # Errors
/// See [`AgentError`].
pub async fn change(
    host: IpAddr,
    port: u16,
    trust: &Trust,
    path: &str,
    body: &Value,
    tokens: impl IntoIterator<Item = String>,
) -> Result<Value, AgentError> {
    by_any((host, port), trust, Request { method: Method::POST, path, token: None, body: Some(body) }, tokens, CHANGE_TIMEOUT)
        .await
}

async fn by_any(
    (host, port): (IpAddr, u16),
    trust: &Trust,
    request: Request<'_>,
    tokens: impl IntoIterator<Item = String>,
    limit: Duration,
) -> Result<Value, AgentError> {
    let Reply { status, body, .. } = with_token((host, port), trust, request, tokens, limit).await?;
    if status.is_success() { Ok(serde_json::from_slice(&body).unwrap_or_default()) } else { Err(refused(host, status, &body)) }
}

/// The reply to the first of `tokens` that the agent accepts, or else the public form of a status.
pub(crate) async fn with_token(
    (host, port): (IpAddr, u16),
    trust: &Trust,
    request: Request<'_>,
    tokens: impl IntoIterator<Item = String>,
    limit: Duration,
) -> Result<Reply, AgentError> {
    if !trust.knows() {
        return Err(AgentError::Stranger(host));
    }
    let mut last = Err(refused(host, StatusCode::UNAUTHORIZED, b"there is no token"));
    for token in tokens {
        let reply = ask((host, port), trust, Request { token: Some(&token), ..request.clone() }, limit).await?;
        if !reply.lacks_credentials() {
            return Ok(reply);
        }
        last = if reply.is_withheld { Ok(reply) } else { Err(refused(host, reply.status, &reply.body)) };
    }
    last
}

fn refused(host: IpAddr, status: StatusCode, body: &[u8]) -> AgentError {
    let reply: ErrorReply =
        serde_json::from_slice(body).unwrap_or_else(|_| ErrorReply::new(status.as_u16(), &String::from_utf8_lossy(body)));
    let text = reply.error.chars().take(300).collect();
    if status == StatusCode::CONFLICT && reply.retry {
        return AgentError::NotReady(text);
    }
    AgentError::Refused { address: host.to_string(), status, text }
}

async fn ask(address: (IpAddr, u16), trust: &Trust, request: Request<'_>, limit: Duration) -> Result<Reply, AgentError> {
    let address = std::net::SocketAddr::from(address);
    let broken = |why: &dyn std::fmt::Display| AgentError::Broken { address: address.to_string(), why: why.to_string() };
    let conversation = async {
        let tls = (trust.connector().clone(), ServerName::from(address.ip()));
        let connection = Connection::open(address, Some(tls)).await.map_err(|error| broken(&error))?;
        connection.send(&address.to_string(), request).await.map_err(|error| broken(&error))
    };
    timeout(limit, conversation).await.unwrap_or_else(|_| Err(AgentError::Timeout(address.to_string())))
}
