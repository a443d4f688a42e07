//! Orders to a cluster, as an operator gives them: over the API, with the token.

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

/// For the order to be taken; the switchover itself takes its own time.
const DEADLINE: Duration = Duration::from_secs(10);
/// Largest answer that is read, bytes.
const ANSWER_MAX: usize = 64 << 10;
/// The default of `regentctl switchover --wait`.
const CATCH_UP: Duration = Duration::from_secs(60);

/// A refusal with `"retry": true`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NotReady(serde_json::Value);

/// Asks for a switchover, of any agent that answers. Like `regentctl`, it waits for replicas to catch up.
///
/// # Errors
/// If none takes the order; with its words.
pub async fn switch_over(cluster: &Cluster, to: Option<MemberId>) -> Result<()> {
    let body = serde_json::json!({ "to": to.map(|id| id.to_string()) }).to_string();
    let began = Instant::now();
    loop {
        match order(cluster, Method::POST, "/switchover", &body).await {
            Err(error) if error.is::<NotReady>() && began.elapsed() < CATCH_UP => {}
            answer => return answer,
        }
    }
}

/// Has the most advanced replica appointed, whatever it lacks.
///
/// # Errors
/// If no agent takes the order; with its words.
pub async fn force_failover(cluster: &Cluster) -> Result<()> {
    order(cluster, Method::POST, "/failover", r#"{"allow_data_loss":true}"#).await
}

/// Has a member go on without the others, which are lost for good.
///
/// # Errors
/// If its agent does not take the order; with its words.
pub async fn recover(cluster: &Cluster, left: MemberId, lost: &[MemberId]) -> Result<()> {
    let names = lost.iter().map(ToString::to_string).collect::<Vec<_>>();
    let body = serde_json::json!({ "member": left.to_string(), "lost": names });
    order(cluster, Method::POST, "/recover", &body.to_string()).await
}

/// Has a member taken out of the cluster, whatever that makes the cluster tolerate.
///
/// # Errors
/// If no agent takes the order; with its words.
pub async fn remove(cluster: &Cluster, id: MemberId) -> Result<()> {
    order(cluster, Method::DELETE, &format!("/members/{}?force=true", id.0), "").await
}

/// Has a replica compare itself with its primary now.
///
/// # Errors
/// If no agent takes the order; with its words.
pub async fn compare(cluster: &Cluster, id: MemberId) -> Result<()> {
    order(cluster, Method::POST, "/verify", &serde_json::json!({ "member": id.to_string() }).to_string()).await
}

/// Changes settings of the cluster, given as JSON.
///
/// # Errors
/// If no agent takes the order; with its words.
pub async fn change_settings(cluster: &Cluster, settings: &str) -> Result<()> {
    order(cluster, Method::PATCH, "/config", settings).await
}

async fn order(cluster: &Cluster, method: Method, path: &str, body: &str) -> Result<()> {
    let token = std::fs::read_to_string(cluster.token_file()).context("read the API's token")?;
    let mut last = anyhow!("the cluster has no members");
    for member in cluster.members() {
        match timeout(DEADLINE, send(member, method.clone(), path, token.trim(), body)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) if error.is::<NotReady>() => return Err(error),
            Ok(Err(error)) => last = error.context(member.name.clone()),
            Err(late) => last = anyhow!(late).context(format!("{}: no answer within {DEADLINE:?}", member.name)),
        }
    }
    Err(last.context(format!("no agent took the order {path}")))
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
    let answer = http::exchange(stream, request, ANSWER_MAX).await?;
    match serde_json::from_slice::<serde_json::Value>(&answer.body) {
        Ok(body) if body["retry"] == true => Err(NotReady(body).into()),
        _ => answer.done().map(drop),
    }
}
