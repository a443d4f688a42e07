//! The interface for routine operations: the cluster configuration, the rolling restart and a DBA's sessions.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hyper::StatusCode;
use hyper::header::{CONNECTION, HeaderValue, UPGRADE};
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use regent_access::NamedToken;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::sync::Semaphore;

use crate::ActError;
use crate::body::{Reply, reply};

pub(crate) const PATHS: [&str; 14] = [
    regent_access::CHALLENGE_PATH,
    regent_core::task::PATH,
    "/operations",
    "/configuration",
    "/objects",
    "/parameters",
    "/restart",
    "/kill",
    "/skip-transaction",
    "/sql",
    "/unlogged-tables",
    "/warming",
    "/proxies",
    "/fencing",
];
/// A change waits for every server's validation, and for the backup repository. A switchover waits for its drain.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
static TUNNELS: Semaphore = Semaphore::const_new(16);

#[async_trait]
pub trait Operations: std::fmt::Debug + Send + Sync {
    /// Answers an authorized `GET`.
    async fn read(&self, path: &str) -> Result<Value, ActError>;

    /// Answers an authorized `POST`.
    async fn change(&self, path: &str, body: Value, actor: &str) -> Result<Value, ActError>;

    /// Connects to the server's Unix socket for `POST /sql`. The client then logs in by itself.
    async fn open_sql(&self, body: Value) -> Result<UnixStream, ActError>;

    /// Starts the command of `POST /task`. The stream has its output.
    async fn open_task(&self, _body: Value) -> Result<UnixStream, ActError> {
        Err(ActError::Invalid("this agent runs no tasks".to_owned()))
    }

    /// The named tokens in the cluster configuration.
    fn tokens(&self) -> Vec<NamedToken>;
}

/// Turns the HTTP connection into a byte stream to the database server, or to a task.
pub(crate) async fn open_tunnel(operations: &Arc<dyn Operations>, head: &Parts, body: Value) -> Result<Reply, ActError> {
    let protocol = if head.uri.path().starts_with(regent_core::task::PATH) { "task" } else { "sql" };
    let upgrade = head.extensions.get::<OnUpgrade>().cloned();
    let upgrade = upgrade.ok_or_else(|| ActError::Invalid(format!("this request needs the header `Upgrade: {protocol}`")))?;
    let permit = TUNNELS.try_acquire().map_err(|_| ActError::NotReady("too many SQL sessions are open".to_owned()))?;
    let mut server = if protocol == "task" { operations.open_task(body).await? } else { operations.open_sql(body).await? };
    tokio::spawn(async move {
        if let Ok(client) = upgrade.await {
            let _closed = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut server).await;
        }
        drop(permit);
    });
    let mut reply = reply(StatusCode::SWITCHING_PROTOCOLS, "application/octet-stream", "");
    reply
        .headers_mut()
        .extend([(CONNECTION, HeaderValue::from_static("upgrade")), (UPGRADE, HeaderValue::from_static(protocol))]);
    Ok(reply)
}
