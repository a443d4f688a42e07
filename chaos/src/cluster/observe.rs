//! Reads and waits for the cluster's status through the agents' API.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use futures_util::future::join_all;
use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use regent_core::MemberId;
use regent_core::view::{ClusterView, MemberView};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Cluster;
use super::health::health_problem;
use crate::ensure_in_time;
use crate::http;
use crate::verdict::{Timeout, is_timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(15);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_REPLY_BYTES: usize = 4 << 20;

#[must_use]
pub fn find_member(view: &ClusterView, id: MemberId) -> Option<&MemberView> {
    view.members.iter().find(|member| member.id == id)
}

impl Cluster {
    /// The cluster as one member's agent sees it.
    ///
    /// # Errors
    /// When that agent does not answer within 500 ms.
    pub async fn view_of(&self, id: MemberId) -> Result<ClusterView> {
        let (status, body) = self.api_get(id, "/cluster").await?;
        if status != 200 {
            bail!("the agent of {id} answers {status}: {}", String::from_utf8_lossy(&body).trim());
        }
        serde_json::from_slice(&body).with_context(|| format!("read the view of {id}"))
    }

    /// Sends an authenticated GET to a member's API, and returns status and body.
    ///
    /// # Errors
    /// When that agent does not answer within 500 ms.
    pub async fn api_get(&self, id: MemberId, path: &str) -> Result<(u16, Bytes)> {
        let member = self.member(id)?;
        let tokens = std::fs::read_to_string(self.token_file()).context("read the API's token")?;
        let request = async {
            let stream = TcpStream::connect((member.host, member.ports.api)).await?;
            http_get_over(stream, &member.api_address(), path, tokens.lines().next()).await
        };
        timeout(REQUEST_TIMEOUT, request)
            .await
            .with_context(|| format!("no answer within {REQUEST_TIMEOUT:?}"))
            .and_then(|reply| reply)
            .with_context(|| format!("ask the agent of {id} at {}", member.api_address()))
    }

    /// Asks all agents for the cluster's status, and returns the view with the highest (generation, epoch). On a tie it prefers
    /// the Raft leader's view, because only the leader gets every member's reports.
    ///
    /// # Errors
    /// If no agent replies. The message lists each agent's error.
    pub async fn view(&self) -> Result<ClusterView> {
        let replies = join_all(self.members().iter().map(|member| async { (member.id, self.view_of(member.id).await) }));
        let mut best: Option<((u64, u64, bool), ClusterView)> = None;
        let mut errors = Vec::new();
        for (id, reply) in replies.await {
            match reply {
                Ok(view) => {
                    let rank = (view.generation, view.epoch.0, view.leader == Some(id));
                    if best.as_ref().is_none_or(|(best_rank, _)| *best_rank < rank) {
                        best = Some((rank, view));
                    }
                }
                Err(error) => errors.push(error),
            }
        }
        best.map(|(_, view)| view).ok_or_else(|| no_reply_error(&errors))
    }

    /// Waits until `accept` returns true for the newest view. On a timeout, the error names `what` and shows the last view.
    pub async fn wait_until(
        &self,
        what: &str,
        deadline: Duration,
        mut accept: impl FnMut(&ClusterView) -> bool,
    ) -> Result<ClusterView> {
        self.wait_for(what, deadline, |view| if accept(view) { None } else { Some(String::new()) }).await
    }

    /// Waits until a primary serves and all members stream from it and are synchronous replicas. See [`health_problem`].
    pub async fn wait_healthy(&self, deadline: Duration) -> Result<ClusterView> {
        self.wait_for("health", deadline, |view| health_problem(view, self)).await
    }

    /// Waits until a new cluster is healthy. That takes longer than a failover, because each replica is cloned first.
    pub async fn wait_bootstrapped(&self) -> Result<ClusterView> {
        self.wait_healthy(Duration::from_secs(180)).await
    }

    /// Waits until a primary serves in an epoch later than `epoch`.
    pub async fn wait_primary_after(&self, epoch: regent_core::Epoch, deadline: Duration) -> Result<ClusterView> {
        self.wait_until(&format!("a primary after {epoch}"), deadline, |view| {
            view.epoch > epoch && view.phase == Some(regent_core::state::Phase::Serving)
        })
        .await
    }

    /// The serving primary. Fails if there is none.
    pub async fn primary(&self) -> Result<MemberId> {
        let view = self.view().await?;
        let serving = view.phase == Some(regent_core::state::Phase::Serving);
        view.primary.filter(|_| serving).with_context(|| format!("no primary serves: {}", view.status))
    }

    async fn wait_for(
        &self,
        what: &str,
        deadline: Duration,
        mut problem: impl FnMut(&ClusterView) -> Option<String>,
    ) -> Result<ClusterView> {
        let until = Instant::now() + deadline;
        loop {
            let last = match self.view().await {
                Ok(view) => match problem(&view) {
                    None => return Ok(view),
                    Some(reason) => format!("{reason}\n{}", describe(&view)),
                },
                Err(error) => format!("{error:#}"),
            };
            ensure_in_time!(Instant::now() < until, "timed out after {deadline:?} waiting for {what}: {last}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The error when no agent answers. It is a timeout if any request timed out, as the other agents may be down on purpose.
fn no_reply_error(errors: &[anyhow::Error]) -> anyhow::Error {
    let messages: Vec<String> = errors.iter().map(|error| format!("{error:#}")).collect();
    let message = format!("no agent answers: {}", messages.join("; "));
    if errors.iter().any(is_timeout) { Timeout(message).into() } else { anyhow!(message) }
}

/// Sends a GET to an agent's API without a timeout, and returns status and body.
pub(crate) async fn http_get(address: SocketAddr, path: &str) -> Result<(u16, Bytes)> {
    http_get_over(TcpStream::connect(address).await?, &address.to_string(), path, None).await
}

/// Like [`http_get`], over an open connection.
pub(crate) async fn http_get_over(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    host: &str,
    path: &str,
    token: Option<&str>,
) -> Result<(u16, Bytes)> {
    let mut request = Request::get(path).header("host", host);
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let reply = http::send_request(stream, request.body(Full::default())?, MAX_REPLY_BYTES).await?;
    Ok((reply.status, reply.body))
}

/// A view in a few lines, for error messages.
fn describe(view: &ClusterView) -> String {
    let mut text = format!(
        "epoch {} primary {:?} {:?} leader {:?} sync {:?} {:?}: {}",
        view.epoch, view.primary, view.phase, view.leader, view.sync.mode, view.sync.members, view.status
    );
    for member in &view.members {
        text.push_str(&format!(
            "\n  {} {:?} {:?} {} writable={} in_sync_set={} position={} {}",
            member.name,
            member.role,
            member.server,
            member.epoch,
            member.writable,
            member.in_sync_set,
            member.position.as_deref().unwrap_or("-"),
            member.why_not
        ));
    }
    text
}
