//! What the agents say about the cluster.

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
use super::health::missing_for_health;
use crate::ensure_in_time;
use crate::http;
use crate::verdict::{Timeout, is_timeout};

/// Pause between two looks.
const POLL: Duration = Duration::from_millis(15);
/// Deadline of one look.
const LOOK: Duration = Duration::from_millis(500);
/// Largest answer that is read, bytes.
const ANSWER_MAX: usize = 4 << 20;

/// One member of a view.
#[must_use]
pub fn member_of(view: &ClusterView, id: MemberId) -> Option<&MemberView> {
    view.members.iter().find(|member| member.id == id)
}

// === impl Cluster ===

impl Cluster {
    /// The cluster as one member's agent sees it.
    ///
    /// # Errors
    /// When that agent does not answer within 500 ms.
    pub async fn view_of(&self, id: MemberId) -> Result<ClusterView> {
        let (status, body) = self.get(id, "/cluster").await?;
        if status != 200 {
            bail!("the agent of {id} answers {status}: {}", String::from_utf8_lossy(&body).trim());
        }
        serde_json::from_slice(&body).with_context(|| format!("read the view of {id}"))
    }

    /// One GET on the API of a member, with the token: status and body.
    ///
    /// # Errors
    /// When that agent does not answer within 500 ms.
    pub async fn get(&self, id: MemberId, path: &str) -> Result<(u16, Bytes)> {
        let member = self.member(id)?;
        let tokens = std::fs::read_to_string(self.token_file()).context("read the API's token")?;
        let ask = async {
            let stream = TcpStream::connect((member.host, member.ports.api)).await?;
            get_over(stream, &member.api_address(), path, tokens.lines().next()).await
        };
        timeout(LOOK, ask)
            .await
            .with_context(|| format!("no answer within {LOOK:?}"))
            .and_then(|answer| answer)
            .with_context(|| format!("ask the agent of {id} at {}", member.api_address()))
    }

    /// The newest view: highest epoch, of the leader if it answers, because only the leader hears all reports.
    ///
    /// # Errors
    /// Every agent's error when none answers.
    pub async fn view(&self) -> Result<ClusterView> {
        let answers = join_all(self.members().iter().map(|member| async { (member.id, self.view_of(member.id).await) }));
        let mut best: Option<((u64, u64, bool), ClusterView)> = None;
        let mut errors = Vec::new();
        for (id, answer) in answers.await {
            match answer {
                Ok(view) => {
                    let rank = (view.generation, view.epoch.0, view.leader == Some(id));
                    if best.as_ref().is_none_or(|(earlier, _)| *earlier < rank) {
                        best = Some((rank, view));
                    }
                }
                Err(error) => errors.push(error),
            }
        }
        best.map(|(_, view)| view).ok_or_else(|| no_answer(&errors))
    }

    /// Waits until the newest view is as it should be. `what` completes "waited … for".
    ///
    /// # Errors
    /// The last view, or why there was none.
    pub async fn wait_until(
        &self,
        what: &str,
        deadline: Duration,
        mut accept: impl FnMut(&ClusterView) -> bool,
    ) -> Result<ClusterView> {
        self.wait_for(what, deadline, |view| if accept(view) { None } else { Some(String::new()) }).await
    }

    /// Waits until a primary serves and all members stream from it and are in the sync set.
    ///
    /// # Errors
    /// What is still missing, and the last view.
    pub async fn wait_healthy(&self, deadline: Duration) -> Result<ClusterView> {
        self.wait_for("health", deadline, |view| missing_for_health(view, self)).await
    }

    /// Waits until a new cluster is healthy. That takes longer than a failover, because each replica is cloned first.
    ///
    /// # Errors
    /// The last view.
    pub async fn wait_bootstrapped(&self) -> Result<ClusterView> {
        self.wait_healthy(Duration::from_secs(180)).await
    }

    /// Waits until a primary serves in an epoch later than this one.
    ///
    /// # Errors
    /// The last view.
    pub async fn wait_served_after(&self, epoch: regent_core::Epoch, deadline: Duration) -> Result<ClusterView> {
        self.wait_until(&format!("a primary after {epoch}"), deadline, |view| {
            view.epoch > epoch && view.phase == Some(regent_core::state::Phase::Serving)
        })
        .await
    }

    /// The serving primary.
    ///
    /// # Errors
    /// When nobody serves at the moment.
    pub async fn primary(&self) -> Result<MemberId> {
        let view = self.view().await?;
        let serving = view.phase == Some(regent_core::state::Phase::Serving);
        view.primary.filter(|_| serving).with_context(|| format!("nobody serves: {}", view.status))
    }

    async fn wait_for(
        &self,
        what: &str,
        deadline: Duration,
        mut missing: impl FnMut(&ClusterView) -> Option<String>,
    ) -> Result<ClusterView> {
        let until = Instant::now() + deadline;
        loop {
            let last = match self.view().await {
                Ok(view) => match missing(&view) {
                    None => return Ok(view),
                    Some(reason) => format!("{reason}\n{}", describe(&view)),
                },
                Err(error) => format!("{error:#}"),
            };
            ensure_in_time!(Instant::now() < until, "waited {deadline:?} in vain for {what}: {last}");
            tokio::time::sleep(POLL).await;
        }
    }
}

/// The error when no agent answers. It is a timeout if any agent was only late: the others may be down on purpose.
fn no_answer(errors: &[anyhow::Error]) -> anyhow::Error {
    let messages: Vec<String> = errors.iter().map(|error| format!("{error:#}")).collect();
    let message = format!("no agent answers: {}", messages.join("; "));
    if errors.iter().any(is_timeout) { Timeout(message).into() } else { anyhow!(message) }
}

/// One GET on the API of an agent, without a deadline: status and body.
pub(crate) async fn get_at(address: SocketAddr, path: &str) -> Result<(u16, Bytes)> {
    get_over(TcpStream::connect(address).await?, &address.to_string(), path, None).await
}

/// The same over a connection that is open.
pub(crate) async fn get_over(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    host: &str,
    path: &str,
    token: Option<&str>,
) -> Result<(u16, Bytes)> {
    let mut request = Request::get(path).header("host", host);
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let answer = http::exchange(stream, request.body(Full::default())?, ANSWER_MAX).await?;
    Ok((answer.status, answer.body))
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
