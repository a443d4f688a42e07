//! HTTP calls to the agents' APIs. Each has its own connection, TLS verified by the cluster's CA, and a short deadline.

use std::net::IpAddr;
use std::time::Duration;

use regent_client::{Connection, Method, Reply, Request, StatusCode};
use regent_core::backup::{BackupStatus, RestoreStatus};
use regent_core::replies::ErrorReply;
use regent_core::serving::Serving;
use regent_core::view::ClusterView;
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use super::members::View;
use super::trust::Trust;
pub use crate::compat::cluster_agents::*;

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The deadline of a POST request. It is just above the 10 s after which an agent gives up on a change that waits for replicas.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(11);

#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The connection failed or broke, or the reply is malformed.
    #[error("agent {address}: {why}")]
    Broken { address: String, why: String },
    #[error("agent {0} did not answer in time")]
    Timeout(String),
    #[error("agent {address} answered {status}: {text}")]
    Refused { address: String, status: StatusCode, text: String },
    /// The agent changed nothing, and the same request may succeed later.
    #[error("{0}")]
    NotReady(String),
    /// The agent's certificate cannot be verified because the cluster's CA is unknown, so no token was sent.
    #[error(
        "cannot verify the agent at {0}: its cluster has not published a CA certificate, so the API token was not sent; agents \
         of this release publish it within 10 minutes"
    )]
    Stranger(IpAddr),
}

impl AgentError {
    /// Whether the agent has refused the request for this reason.
    pub(crate) fn has(&self, reason: regent_core::Reason) -> bool {
        regent_core::Reasons::parse(&self.to_string()).has(reason)
    }
}

/// Fetches the agent's view of the cluster.
pub async fn view(host: IpAddr, port: u16, trust: &Trust) -> Result<View, AgentError> {
    detailed_view(host, port, trust, &[]).await
}

/// Like [`view`], but with full messages instead of reason codes if the agent accepts one of `tokens`.
pub(crate) async fn detailed_view(host: IpAddr, port: u16, trust: &Trust, tokens: &[String]) -> Result<View, AgentError> {
    View::from_reply(&with_serving(read(host, port, trust, "/cluster", tokens).await?))
        .map_err(|error| AgentError::Broken { address: host.to_string(), why: error.to_string() })
}

/// Adds the `serving` field (whether a write would succeed) to a `GET /cluster` reply of an older agent, which lacks it.
pub(crate) fn with_serving(mut reply: Value) -> Value {
    if reply.get("serving").is_none()
        && let Ok(view) = serde_json::from_value::<ClusterView>(reply.clone())
        && let Some(fields) = reply.as_object_mut()
    {
        fields.insert("serving".to_owned(), serde_json::json!(Serving::of(&view)));
    }
    reply
}

/// Fetches the backup status, which only the primary reports in full. Fails if the cluster has no backups.
pub async fn backups(host: IpAddr, port: u16, trust: &Trust) -> Result<BackupStatus, AgentError> {
    read(host, port, trust, "/backups", &[]).await
}

/// Fetches the progress of the agent's in-place restore. Fails if none was ever requested.
pub async fn restore(host: IpAddr, port: u16, trust: &Trust) -> Result<RestoreStatus, AgentError> {
    read(host, port, trust, "/restore", &[]).await
}

/// Sends `GET path`. Without a token, or a CA to verify the agent, the reply has reason codes in place of messages.
pub(crate) async fn read<T: DeserializeOwned>(
    host: IpAddr,
    port: u16,
    trust: &Trust,
    path: &str,
    tokens: &[String],
) -> Result<T, AgentError> {
    let Reply { status, body, .. } = if trust.has_ca() && !tokens.is_empty() {
        send_with_tokens((host, port), trust, Request::get(path), tokens.to_vec(), CALL_TIMEOUT).await?
    } else {
        send((host, port), trust, Request::get(path), CALL_TIMEOUT).await?
    };
    if !status.is_success() {
        return Err(reply_error(host, status, &body));
    }
    serde_json::from_slice(&body).map_err(|error| AgentError::Broken { address: host.to_string(), why: error.to_string() })
}

/// Whether the agent at this address belongs to `pod` and runs the primary. Another pod may have the address by now.
pub async fn is_primary(host: IpAddr, port: u16, trust: &Trust, namespace: &str, pod: &str) -> bool {
    let primary = send((host, port), trust, Request::get("/primary"), CALL_TIMEOUT).await;
    primary.is_ok_and(|reply| reply.status.is_success())
        && view(host, port, trust).await.is_ok_and(|view| view.is_primary_of(namespace, pod))
}

/// Asks the Raft leader at this address to remove a member, trying `tokens` in order. An unknown member counts as removed. The
/// removal is forced, because the user accepted less fault tolerance by scaling down. A majority of the voters must still remain.
pub async fn remove(
    host: IpAddr,
    port: u16,
    trust: &Trust,
    member: u64,
    tokens: impl IntoIterator<Item = String>,
) -> Result<(), AgentError> {
    let path = format!("/members/{member}?force=true");
    match send_json((host, port), trust, Request { method: Method::DELETE, ..Request::get(&path) }, tokens, CALL_TIMEOUT).await {
        Err(AgentError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(()),
        result => result.map(drop),
    }
}

/// Sends `POST path` to the agent, trying `tokens` in order, and returns its reply.
pub async fn post(
    host: IpAddr,
    port: u16,
    trust: &Trust,
    path: &str,
    body: &Value,
    tokens: impl IntoIterator<Item = String>,
) -> Result<Value, AgentError> {
    send_json((host, port), trust, Request { method: Method::POST, path, token: None, body: Some(body) }, tokens, CHANGE_TIMEOUT)
        .await
}

pub(crate) async fn send_json(
    (host, port): (IpAddr, u16),
    trust: &Trust,
    request: Request<'_>,
    tokens: impl IntoIterator<Item = String>,
    deadline: Duration,
) -> Result<Value, AgentError> {
    let Reply { status, body, .. } = send_with_tokens((host, port), trust, request, tokens, deadline).await?;
    if status.is_success() {
        Ok(serde_json::from_slice(&body).unwrap_or_default())
    } else {
        Err(reply_error(host, status, &body))
    }
}

/// Sends `request` with each of `tokens` in turn, and returns the first authenticated reply. If the agent accepts no token but
/// sends a redacted reply, as it does for status requests, returns that reply.
pub(crate) async fn send_with_tokens(
    (host, port): (IpAddr, u16),
    trust: &Trust,
    request: Request<'_>,
    tokens: impl IntoIterator<Item = String>,
    deadline: Duration,
) -> Result<Reply, AgentError> {
    if !trust.has_ca() {
        return Err(AgentError::Stranger(host));
    }
    let mut last = Err(reply_error(host, StatusCode::UNAUTHORIZED, b"there is no token"));
    for token in tokens {
        let reply = send((host, port), trust, Request { token: Some(&token), ..request.clone() }, deadline).await?;
        if !reply.lacks_credentials() {
            return Ok(reply);
        }
        last = if reply.is_withheld { Ok(reply) } else { Err(reply_error(host, reply.status, &reply.body)) };
    }
    last
}

fn reply_error(host: IpAddr, status: StatusCode, body: &[u8]) -> AgentError {
    let reply: ErrorReply =
        serde_json::from_slice(body).unwrap_or_else(|_| ErrorReply::new(status.as_u16(), &String::from_utf8_lossy(body)));
    let text = reply.error.chars().take(300).collect();
    if status == StatusCode::CONFLICT && reply.retry {
        return AgentError::NotReady(text);
    }
    AgentError::Refused { address: host.to_string(), status, text }
}

async fn send(address: (IpAddr, u16), trust: &Trust, request: Request<'_>, deadline: Duration) -> Result<Reply, AgentError> {
    let address = std::net::SocketAddr::from(address);
    let broken = |cause: &dyn std::fmt::Display| AgentError::Broken { address: address.to_string(), why: cause.to_string() };
    let exchange = async {
        let tls = (trust.connector().clone(), ServerName::from(address.ip()));
        let connection = Connection::open(address, Some(tls)).await.map_err(|error| broken(&error))?;
        connection.send(&address.to_string(), request).await.map_err(|error| broken(&error))
    };
    timeout(deadline, exchange).await.unwrap_or_else(|_| Err(AgentError::Timeout(address.to_string())))
}
