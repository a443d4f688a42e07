//! The other site: a Regent cluster that acts as the external primary, reached through its API.
//!
//! ```text
//!   GET /cluster, each second ──► its primary: queried by SQL, like any external primary
//!                              └► one of its replicas: the local members replicate from it
//!   POST /hand-over ──► it stops writes and follows this cluster        POST /take-back ──► it resumes writes
//! ```
//!
//! Local members replicate from a remote replica, whose data survive the loss of the remote primary. They avoid the remote
//! primary, because it also sends transactions that no replica has acknowledged. A member that received those would need a
//! reclone after a remote failover.

#[cfg(test)]
mod tests;
mod trust;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use regent_certs::SignedBy;
use regent_client::{Connection, Method, Reply, Request};
use regent_core::lineage::Lineage;
use regent_core::replies::ErrorReply;
use regent_core::requests::{HandOver, TakeBack};
use regent_core::standby::{self, OtherSite, serving_primary};
use regent_core::state::HandedOver;
use regent_core::view::ClusterView;
use regent_core::{Clocks, EngineKind, Epoch};
use regent_engine::Permit;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use trust::SiteTrust;

use crate::clock;
pub use crate::compat::external_site::*;
use crate::config::SiteConfig;

const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// An agent waits up to 1.5 s for the reports of its peers before it sends the cluster's status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(2500);
/// How long the other site may take to commit a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Replaces `CHANGE_TIMEOUT` when a PostgreSQL site is demoted, because its primary must shut down.
const PG_STOP_TIMEOUT: Duration = Duration::from_secs(12);
/// A site that answers and is still stopping its writes gets this many times as long.
const SLOW_SITE_FACTOR: u32 = 3;
const TOKEN_TIMEOUT: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// After this long without a reply from the other site's Raft leader, this agent may have missed a primary change there.
const MAX_CONTACT_GAP: Duration = Duration::from_secs(10);

/// An API client for the other site, with its last observed state.
pub struct Site {
    api_addresses: Vec<String>,
    token_file: PathBuf,
    tls: Option<Arc<ClientConfig>>,
    state: RwLock<ObservedState>,
}

#[derive(Default)]
struct ObservedState {
    view: Option<ClusterView>,
    from_leader: bool,
    clock_offset_ms: i64,
    upstream: SiteUpstream,
    /// The upstream that the last poll chose.
    candidate_upstream: Option<String>,
    /// The upstream that the local server was last configured with.
    configured_upstream: Option<SiteUpstream>,
    /// When the other site's Raft leader last replied.
    last_contact: Option<Clocks>,
    /// Contact was lost for too long, and the local server has not been reconfigured since.
    had_contact_gap: bool,
    /// Since when the other site's primary has lacked transactions that the local server has.
    behind_since: Option<Instant>,
    server_trust: SiteTrust,
}

/// The server that members replicate from, and its lineage: the identity of its data history.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SiteUpstream {
    /// `host:port`.
    source: Option<String>,
    /// As of the newest epoch that had a serving primary.
    lineage: Option<Lineage>,
}

impl ObservedState {
    /// Updates `last_contact`, and sets `had_contact_gap` if the previous contact is older than `MAX_CONTACT_GAP`. `from_leader`
    /// must already be set for this reply.
    fn record_reply(&mut self, now: Clocks) {
        self.had_contact_gap |= self.last_contact.is_some_and(|at| now.at_most_since(at) > MAX_CONTACT_GAP);
        // Only the Raft leader's replies count as contact, because those of other members may be stale.
        if self.from_leader || self.last_contact.is_none() {
            self.last_contact = Some(now);
        }
    }
}

fn is_better(new: &OtherSite, best: &OtherSite) -> bool {
    new.view.is_newer(&best.view) || (new.is_from_leader && !best.is_from_leader && !best.view.is_newer(&new.view))
}

impl SiteUpstream {
    pub fn lineage(&self) -> Option<Lineage> {
        self.lineage.clone()
    }
}

impl Site {
    pub fn new(config: &SiteConfig) -> anyhow::Result<Self> {
        let tls = config.ca_file.as_ref().map(|file| {
            let mut roots = RootCertStore::empty();
            let certificates: Result<Vec<_>, _> = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
            for certificate in certificates.with_context(|| format!("cannot read {}", file.display()))? {
                roots.add(certificate).with_context(|| format!("trust {}", file.display()))?;
            }
            let provider = Arc::new(rustls::crypto::ring::default_provider());
            // The other site's members may be reached under any host name, so only the CA is checked.
            let verifier = SignedBy::new(Arc::new(roots), &provider, |_| true);
            let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
            let config = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
            anyhow::Ok(Arc::new(config))
        });
        Ok(Self {
            api_addresses: config.api.clone(),
            token_file: config.token_file.clone(),
            tls: tls.transpose()?,
            state: RwLock::default(),
        })
    }

    /// Fetches the other site's newest status, preferring that of its Raft leader. Records nothing.
    ///
    /// # Errors
    /// No agent replies. Lists each failure.
    pub async fn fetch(&self) -> anyhow::Result<OtherSite> {
        let deadline = Instant::now() + REPLY_TIMEOUT;
        let requests =
            self.api_addresses.iter().map(|api| async move { self.fetch_from(api).await.with_context(|| api.clone()) });
        let mut requests: FuturesUnordered<_> = requests.collect();
        let (mut best, mut failures): (Option<OtherSite>, _) = (None, BTreeSet::new());
        loop {
            // Once the leader has answered, a slow agent is not worth a stale report on the source.
            let has_leader = best.as_ref().is_some_and(|best| best.is_from_leader);
            let next =
                if has_leader { timeout_at(deadline, requests.next()).await.ok().flatten() } else { requests.next().await };
            match next {
                Some(Ok(new)) if best.as_ref().is_none_or(|best| is_better(&new, best)) => best = Some(new),
                Some(Ok(_)) => {}
                Some(Err(error)) => drop(failures.insert(format!("{error:#}"))),
                None => break,
            }
        }
        best.ok_or_else(|| anyhow!("no agent of the other site answers: {}", Vec::from_iter(failures).join("; ")))
    }

    async fn fetch_from(&self, api: &str) -> anyhow::Result<OtherSite> {
        // Ask each agent whether it is the Raft leader. Comparing addresses would fail, because the other site may know its agents
        // by other addresses than the ones configured here.
        let no_answer = |_| anyhow!("no answer");
        let health = timeout(REPLY_TIMEOUT, self.send(api, Request::get("/patroni"))).await.map_err(no_answer)?;
        let health: Value = health?.json()?;
        let reply = timeout(STATUS_TIMEOUT, self.read_status(api, "/cluster")).await.map_err(no_answer)??;
        let remote_ms = reply.date.and_then(|date| u64::try_from(date.as_millisecond()).ok());
        let clock_offset_ms = remote_ms.map_or(0, |remote_ms| standby::clock_offset_ms(remote_ms, clock::wall_ms()));
        Ok(OtherSite {
            view: reply.json()?,
            is_from_leader: health["regent"]["leader"] == true,
            clock_offset_ms,
            replicated: None,
        })
    }

    /// Like [`Self::fetch`], and records the status.
    pub async fn poll(&self) -> anyhow::Result<ClusterView> {
        let OtherSite { view, is_from_leader: from_leader, clock_offset_ms: offset, .. } = self.fetch().await?;
        let mut state = self.write();
        (state.view, state.from_leader, state.clock_offset_ms) = (Some(view.clone()), from_leader, offset);
        state.record_reply(clock::now());
        let lineage = Lineage::of(&view);
        if serving_primary(&view).is_some() && state.upstream.lineage.as_ref().is_none_or(|before| lineage.supersedes(before)) {
            state.upstream.lineage = Some(lineage);
        }
        Ok(view)
    }

    /// Polls once and selects the upstream. `local_amount` is the local server's LSN or transaction count. `has_ca` means that a
    /// configured CA verifies all servers.
    pub async fn select_upstream(&self, local_amount: u64, has_ca: bool) {
        let Ok(view) = self.poll().await else { return };
        let mut state = self.write();
        let trusts = |address: &str| has_ca || state.server_trust.can_be_upstream(address, view.engine);
        // If no server can be verified, pick one anyway, so that the connection attempt reports the reason.
        let trusts_none = !view.members.iter().any(|member| trusts(&member.database_address));
        let chosen = standby::choose_upstream(&view, state.upstream.source.as_deref(), local_amount, |address| {
            trusts_none || trusts(address)
        });
        // Switching interrupts replication, so two consecutive polls must agree.
        let is_stable = std::mem::replace(&mut state.candidate_upstream, chosen.clone()) == chosen;
        if chosen.is_some() && chosen != state.upstream.source && (is_stable || state.upstream.source.is_none()) {
            tracing::info!(source = chosen, "Replicating from this server of the other site");
            state.upstream.source = chosen;
        }
    }

    /// The writable primary's `host:port` at the last poll.
    pub fn primary(&self) -> Option<String> {
        Self::primary_in(self.read().view.as_ref()?)
    }

    /// The writable primary's `host:port`.
    pub fn primary_in(view: &ClusterView) -> Option<String> {
        serving_primary(view).map(|member| member.database_address.clone())
    }

    /// Whether the last status came from the Raft leader. Other members' may be stale.
    pub fn is_from_leader(&self) -> bool {
        self.read().from_leader
    }

    /// The other site's status at the last poll, which is empty before the first poll. `replicated` is the lineage of the data
    /// that this member last replicated from that site.
    pub fn observed(&self, replicated: Option<Lineage>) -> OtherSite {
        let state = self.read();
        let view = state.view.clone().unwrap_or_default();
        OtherSite { view, is_from_leader: state.from_leader, clock_offset_ms: state.clock_offset_ms, replicated }
    }

    /// Forgets all observations when this cluster starts to accept writes. They would be stale by the time it is a standby again.
    pub fn reset(&self) {
        *self.write() = ObservedState::default();
    }

    /// The `host:port` of the server that members replicate from.
    pub fn source(&self) -> Option<String> {
        self.read().upstream.source.clone()
    }

    /// `None` until this agent has observed a serving primary at the other site.
    pub fn lineage(&self) -> Option<Lineage> {
        self.read().upstream.lineage.clone()
    }

    pub fn upstream(&self) -> SiteUpstream {
        self.read().upstream.clone()
    }

    /// Whether the local server replicates from the current upstream.
    pub fn is_followed(&self) -> bool {
        let state = self.read();
        state.configured_upstream.as_ref() == Some(&state.upstream)
    }

    /// Whether this agent has configured the local server's upstream, and has observed every primary of the other site since.
    pub fn is_continuous(&self) -> bool {
        let state = self.read();
        state.configured_upstream.is_some() && !state.had_contact_gap
    }

    /// Whether the upstream server or its lineage has changed since the local server was configured.
    pub fn upstream_changed(&self) -> bool {
        let state = self.read();
        state.configured_upstream.as_ref().is_some_and(|followed| *followed != state.upstream)
    }

    /// Records that the local server now replicates from `upstream`.
    pub fn set_followed(&self, upstream: SiteUpstream) {
        let mut state = self.write();
        // Keep the gap flag if the upstream has changed meanwhile, because the local data was not compared with the new upstream.
        state.had_contact_gap &= upstream != state.upstream;
        state.configured_upstream = Some(upstream);
    }

    /// Records whether the other site's primary lacks transactions of the local server. Returns how long that has lasted.
    pub fn track_behind(&self, is_behind: bool) -> Duration {
        let mut state = self.write();
        if !is_behind {
            state.behind_since = None;
            return Duration::ZERO;
        }
        state.behind_since.get_or_insert_with(Instant::now).elapsed()
    }

    /// Whether any agent or server of the other site accepts a TCP connection, healthy or not.
    pub async fn is_reachable(&self) -> bool {
        let members = self.read().view.as_ref().map(|view| view.members.clone()).unwrap_or_default();
        let databases = members.into_iter().map(|member| member.database_address).filter(|address| !address.is_empty());
        let all: Vec<String> = databases.chain(self.api_addresses.iter().cloned()).collect();
        let probes = all.iter().map(|address| timeout(REPLY_TIMEOUT, TcpStream::connect(address)));
        futures_util::future::join_all(probes).await.into_iter().any(|connected| matches!(connected, Ok(Ok(_))))
    }

    /// Stops writes on the other site for a cutover to the cluster whose ID is `successor`. The returned position covers all
    /// acknowledged writes.
    ///
    /// # Errors
    /// The site may have stopped anyway: see [`Site::undo_demote`].
    pub async fn demote(&self, successor: &str, permit: &dyn Permit) -> anyhow::Result<HandedOver> {
        let before = self.poll().await?;
        ensure!(permit.is_still_valid().await, "this agent is no longer the coordinator");
        let max_wait = if before.engine == Some(EngineKind::Postgres) { PG_STOP_TIMEOUT } else { CHANGE_TIMEOUT };
        let started = Instant::now();
        // The epoch voids a copy of this request that arrives after a rollback.
        let path = format!("/hand-over?epoch={}", before.epoch.0);
        let reply = self.send_change(&path, &json!(HandOver { to: successor.to_owned(), dry_run: false })).await?;
        // Match on the epoch, because a lagging member may still report an earlier demotion.
        let last_epoch: Epoch = serde_json::from_value(reply["epoch"].clone()).context("the other site's last epoch")?;
        loop {
            let view = match self.poll().await {
                Ok(view) => view,
                Err(error) if started.elapsed() >= max_wait => return Err(error),
                Err(_) => {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
            };
            let max_wait = if view.switchover.is_some() { max_wait * SLOW_SITE_FACTOR } else { max_wait };
            match standby::final_position(&view, successor, last_epoch) {
                Some(to) => return Ok(to.clone()),
                _ if view.epoch > last_epoch => bail!("the other site has changed its primary meanwhile"),
                _ if view.epoch == last_epoch && view.has_later_history(&before) && view.switchover.is_none() => {
                    bail!("the other site remains active: {}", view.history.last().map_or("", |entry| &entry.why))
                }
                _ => ensure!(started.elapsed() < max_wait, "the other site has not stopped in time: {}", view.status),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Why the site would refuse a demotion now.
    pub async fn demote_refusal(&self, successor: &str) -> Option<String> {
        let result = self.send_change("/hand-over", &json!(HandOver { to: successor.to_owned(), dry_run: true })).await;
        result.err().map(|error| format!("{error:#}"))
    }

    /// Resumes writes on the other site if it stopped them for the cluster whose ID is `successor`. The epoch of that demotion is
    /// read before `permit` confirms that this agent is still the coordinator. A demotion by a later coordinator has another
    /// epoch, and so is never undone.
    ///
    /// # Errors
    /// The site may remain stopped.
    pub async fn undo_demote(&self, successor: &str, permit: &dyn Permit) -> anyhow::Result<()> {
        let Some(epoch) = standby::hand_over_epoch(&self.poll().await?, successor) else { return Ok(()) };
        ensure!(permit.is_still_valid().await, "this agent is no longer the coordinator");
        self.send_change("/take-back", &json!(TakeBack { epoch })).await.map(drop)
    }

    /// Posts `body` to each agent of the other site in turn, until one accepts it.
    async fn send_change(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let mut failures = Vec::new();
        for api in &self.api_addresses {
            match timeout(CHANGE_TIMEOUT, self.post(api, path, body)).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(error)) => failures.push(format!("{api}: {error:#}")),
                Err(_) => failures.push(format!("{api}: no answer")),
            }
        }
        bail!("the other site rejects {path}: {}", failures.join("; "))
    }

    async fn get<T: DeserializeOwned>(&self, api: &str, path: &str) -> anyhow::Result<T> {
        self.read_status(api, path).await?.json().context("cannot parse the reply")
    }

    /// Sends a GET request, without a token if the token file is unreadable. The token only adds messages to the reply, and an
    /// unreadable file must not make the site look unreachable.
    async fn read_status(&self, api: &str, path: &str) -> anyhow::Result<Reply> {
        let token = timeout(TOKEN_TIMEOUT, self.token()).await.ok().and_then(Result::ok);
        self.send(api, Request { token: token.as_deref(), ..Request::get(path) }).await
    }

    async fn token(&self) -> anyhow::Result<String> {
        #[allow(clippy::disallowed_methods, reason = "the administrator controls the token file")]
        let tokens = tokio::fs::read_to_string(&self.token_file).await;
        let tokens = tokens.with_context(|| format!("cannot read {}", self.token_file.display()))?;
        Ok(tokens.lines().next().unwrap_or_default().trim().to_owned())
    }

    async fn post(&self, api: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
        let token = self.token().await?;
        let request = Request { method: Method::POST, path, token: Some(&token), body: Some(body) };
        Ok(self.send(api, request).await?.json()?)
    }

    async fn send(&self, api: &str, request: Request<'_>) -> anyhow::Result<Reply> {
        let tls = self.tls.clone().map(Into::into).zip(Some(ServerName::try_from("regent")?));
        let reply = timeout(REPLY_TIMEOUT, Connection::open(api, tls)).await??.send(api, request).await?;
        ensure!(
            reply.status.is_success(),
            "{}",
            reply.json::<ErrorReply>().map_or_else(|_| "refused".to_owned(), |reply| reply.error)
        );
        Ok(reply)
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, ObservedState> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> std::sync::RwLockWriteGuard<'_, ObservedState> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}
