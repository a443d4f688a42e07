//! Operator commands, sent to a cluster's API with the token.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Method, Request};
use regent_core::MemberId;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::cluster::{Cluster, Member};
use crate::http;

/// Time for a request to be accepted. The switchover itself may take longer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REPLY_BYTES: usize = 64 << 10;
/// The default of `regentctl switchover --wait`.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// An API error with `"retry": true`: the same request may succeed later.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NotReady(serde_json::Value);

/// Requests a switchover from any reachable agent. Like `regentctl`, it waits for replicas to catch up.
pub async fn switch_over(cluster: &Cluster, to: Option<MemberId>) -> Result<()> {
    let body = serde_json::json!({ "to": to.map(|id| id.to_string()) }).to_string();
    let started = Instant::now();
    loop {
        match send_to_any(cluster, Method::POST, "/switchover", &body).await {
            Err(error) if error.is::<NotReady>() && started.elapsed() < CATCH_UP_TIMEOUT => {}
            result => return result,
        }
    }
}

/// Promotes the most advanced replica, even if that loses data.
pub async fn force_failover(cluster: &Cluster) -> Result<()> {
    send_to_any(cluster, Method::POST, "/failover", r#"{"allow_data_loss":true}"#).await
}

/// Recovers from quorum loss: `survivor` continues without the permanently `lost` members.
pub async fn recover(cluster: &Cluster, survivor: MemberId, lost: &[MemberId]) -> Result<()> {
    let names = lost.iter().map(ToString::to_string).collect::<Vec<_>>();
    let body = serde_json::json!({ "member": survivor.to_string(), "lost": names });
    send_to_any(cluster, Method::POST, "/recover", &body.to_string()).await
}

/// Removes a member, even if that reduces the cluster's fault tolerance.
pub async fn remove_member(cluster: &Cluster, id: MemberId) -> Result<()> {
    send_to_any(cluster, Method::DELETE, &format!("/members/{}?force=true", id.0), "").await
}

/// Makes a replica verify its data against the primary now.
pub async fn verify_replica(cluster: &Cluster, id: MemberId) -> Result<()> {
    send_to_any(cluster, Method::POST, "/verify", &serde_json::json!({ "member": id.to_string() }).to_string()).await
}

/// Changes settings of the cluster, given as JSON.
pub async fn change_settings(cluster: &Cluster, settings: &str) -> Result<()> {
    send_to_any(cluster, Method::PATCH, "/config", settings).await
}

async fn send_to_any(cluster: &Cluster, method: Method, path: &str, body: &str) -> Result<()> {
    let token = std::fs::read_to_string(cluster.token_file()).context("read the API's token")?;
    let mut last_error = anyhow!("the cluster has no members");
    for member in cluster.members() {
        match timeout(REQUEST_TIMEOUT, send(member, method.clone(), path, token.trim(), body)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) if error.is::<NotReady>() => return Err(error),
            Ok(Err(error)) => last_error = error.context(member.name.clone()),
            Err(elapsed) => {
                last_error = anyhow!(elapsed).context(format!("{}: no answer within {REQUEST_TIMEOUT:?}", member.name))
            }
        }
    }
    Err(last_error.context(format!("no agent accepted the request {path}")))
}

async fn send(member: &Member, method: Method, path: &str, token: &str, body: &str) -> Result<()> {
    let stream = TcpStream::connect((member.host, member.ports.api)).await?;
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", member.api_address())
        .header("authorization", format!("Bearer {token}"))
        .header("content-type", "application/json")
        .body(Full::new(Bytes::from(body.to_owned())))?;
    let reply = http::send_request(stream, request, MAX_REPLY_BYTES).await?;
    match serde_json::from_slice::<serde_json::Value>(&reply.body) {
        Ok(body) if body["retry"] == true => Err(NotReady(body).into()),
        _ => reply.ok_text().map(drop),
    }
}
