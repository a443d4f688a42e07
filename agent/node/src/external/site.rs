//! The other site: a Regent cluster that acts as the external primary, reached through its API.
//!
//! ```text
//!   GET /cluster, each second ──► its primary: queried by SQL, like any external primary
//!                              └► one of its replicas: the local members replicate from it
//!   POST /hand-over ──► it stops writes and follows this cluster        POST /take-back ──► it resumes writes
//! ```
//!
//! Members replicate from a replica, because its data survive the loss of its primary. A primary also sends unacknowledged
//! transactions, and a member that received them would need a reclone after a failover there.

mod servers;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use regent_certs::SignedBy;
use regent_client::{Connection, Method, Reply, Request};
use regent_core::line::Line;
use regent_core::replies::ErrorReply;
use regent_core::requests::{HandOver, TakeBack};
use regent_core::standby::{self, OtherSite, serving};
use regent_core::state::HandedOver;
use regent_core::view::ClusterView;
use regent_core::{Clocks, EngineKind, Epoch};
use regent_engine::Permit;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use servers::Servers;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::clock;
use crate::config::SiteConfig;

/// One member there answers within this.
const ANSWERS: Duration = Duration::from_secs(1);
/// A change is agreed on there within this.
const CHANGES: Duration = Duration::from_secs(5);
/// The same where the primary stops for it (PostgreSQL).
const STOPS: Duration = Duration::from_secs(12);
const TOKEN_TIMEOUT: Duration = Duration::from_millis(200);
const LOOK_AGAIN: Duration = Duration::from_millis(30);
/// Who has heard nothing for so long may have missed one of the primaries there.
const UNHEARD: Duration = Duration::from_secs(10);

/// How it is asked, and what it said last.
pub struct Site {
    api: Vec<String>,
    token_file: PathBuf,
    tls: Option<Arc<ClientConfig>>,
    seen: RwLock<ObservedState>,
}

#[derive(Default)]
struct ObservedState {
    view: Option<ClusterView>,
    /// Its leader has said so.
    led: bool,
    clock_offset_ms: i64,
    now: Now,
    /// Who was chosen by the last look.
    next: Option<String>,
    /// What there was when the own server was told from whom to receive.
    followed: Option<Now>,
    /// When its leader has told last.
    heard: Option<Clocks>,
    /// That was long ago once, and the own server has not been told anew from whom to receive.
    missed: bool,
    /// Since when its primary lacks what the own server holds.
    lacks: Option<Instant>,
    servers: Servers,
}

/// What members receive.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Now {
    /// From whom, `host:port`.
    source: Option<String>,
    /// Whose data, as of the newest epoch in which somebody served.
    line: Option<Line>,
}

// === impl ObservedState ===

impl ObservedState {
    /// There was an answer; `self.led` says whose.
    fn hear(&mut self, now: Clocks) {
        self.missed |= self.heard.is_some_and(|at| now.at_most_since(at) > UNHEARD);
        // Others may tell what was long ago.
        if self.led || self.heard.is_none() {
            self.heard = Some(now);
        }
    }
}

// === impl Now ===

impl Now {
    pub fn line(&self) -> Option<Line> {
        self.line.clone()
    }
}

// === impl Site ===

impl Site {
    pub fn new(config: &SiteConfig) -> anyhow::Result<Self> {
        let tls = config.ca_file.as_ref().map(|file| {
            let mut roots = RootCertStore::empty();
            let certificates: Result<Vec<_>, _> = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
            for certificate in certificates.with_context(|| format!("read {}", file.display()))? {
                roots.add(certificate).with_context(|| format!("trust {}", file.display()))?;
            }
            let provider = Arc::new(rustls::crypto::ring::default_provider());
            // Its members are reached under whatever name.
            let verifier = SignedBy::new(Arc::new(roots), &provider, |_| true);
            let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
            let config = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
            anyhow::Ok(Arc::new(config))
        });
        Ok(Self {
            api: config.api.clone(),
            token_file: config.token_file.clone(),
            tls: tls.transpose()?,
            seen: RwLock::default(),
        })
    }

    /// What the cluster there says, by its leader's word where he is among those that answer.
    ///
    /// # Errors
    /// Nobody answers: why, each.
    pub async fn look(&self) -> anyhow::Result<ClusterView> {
        let asked = self.api.iter().map(|api| async move {
            let told = async {
                // By its own word: it may be known by another address here than there.
                let own: Value = self.send(api, Request::get("/patroni")).await?.json()?;
                let reply = self.read_status(api, "/cluster").await?;
                let theirs = reply.date.and_then(|date| u64::try_from(date.as_millisecond()).ok());
                let clock_offset_ms = theirs.map_or(0, |theirs| standby::clock_offset_ms(theirs, clock::wall_ms()));
                anyhow::Ok((own["regent"]["leader"] == true, reply.json::<ClusterView>()?, clock_offset_ms))
            };
            let told = timeout(ANSWERS, told).await.map_err(|_| anyhow!("no answer"));
            told.flatten().with_context(|| api.clone())
        });
        let (mut best, mut failures): (Option<(bool, ClusterView, i64)>, _) = (None, Vec::new());
        for answer in futures_util::future::join_all(asked).await {
            match answer {
                Ok((leads, view, offset)) => {
                    let beats = |(other, best, _): &(bool, ClusterView, i64)| {
                        view.is_newer(best) || (leads && !other && !best.is_newer(&view))
                    };
                    if best.as_ref().is_none_or(beats) {
                        best = Some((leads, view, offset));
                    }
                }
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        let (led, view, offset) = best.ok_or_else(|| anyhow!("no agent of the other site answers: {}", failures.join("; ")))?;
        let mut seen = self.write();
        (seen.view, seen.led, seen.clock_offset_ms) = (Some(view.clone()), led, offset);
        seen.hear(clock::now());
        let line = Line::of(&view);
        if serving(&view).is_some() && seen.now.line.as_ref().is_none_or(|before| line.succeeds(before)) {
            seen.now.line = Some(line);
        }
        Ok(view)
    }

    /// Looks once, and chooses from whom the own server receives, which holds so much. `has_ca`: people have named what verifies all there.
    pub async fn scout(&self, mine: u64, has_ca: bool) {
        let Ok(view) = self.look().await else { return };
        let mut seen = self.write();
        let trusts = |address: &str| has_ca || seen.servers.is_receivable(address, view.engine);
        // Where nobody can be verified, whoever connects says why.
        let trusts_none = !view.members.iter().any(|member| trusts(&member.database_address));
        let chosen = standby::choose_upstream(&view, seen.now.source.as_deref(), mine, |address| trusts_none || trusts(address));
        // To change costs a moment: what one look has seen may have passed by the next.
        let lasts = std::mem::replace(&mut seen.next, chosen.clone()) == chosen;
        if chosen.is_some() && chosen != seen.now.source && (lasts || seen.now.source.is_none()) {
            tracing::info!(source = chosen, "Replicating from this server of the other site");
            seen.now.source = chosen;
        }
    }

    /// Who took the writes there when it was asked last, `host:port`.
    pub fn primary(&self) -> Option<String> {
        Self::serving(self.read().view.as_ref()?)
    }

    /// Who takes the writes there, `host:port`.
    pub fn serving(view: &ClusterView) -> Option<String> {
        serving(view).map(|member| member.database_address.clone())
    }

    /// Whether the last look was the leader's word. Others may tell what was long ago.
    pub fn is_sure(&self) -> bool {
        self.read().led
    }

    /// The last observation. Before the first one, the view is empty.
    pub fn observed(&self, replicated: Option<Line>) -> OtherSite {
        let seen = self.read();
        let view = seen.view.clone().unwrap_or_default();
        OtherSite { view, is_from_leader: seen.led, clock_offset_ms: seen.clock_offset_ms, replicated }
    }

    /// This cluster serves: when it follows again, somebody else may serve there.
    pub fn forget(&self) {
        *self.write() = ObservedState::default();
    }

    pub fn source(&self) -> Option<String> {
        self.read().now.source.clone()
    }

    /// Whose data it has; `None` while nobody has served there since this agent began to look.
    pub fn line(&self) -> Option<Line> {
        self.read().now.line.clone()
    }

    pub fn now(&self) -> Now {
        self.read().now.clone()
    }

    /// Whether the own server receives what there is by now.
    pub fn is_followed(&self) -> bool {
        let seen = self.read();
        seen.followed.as_ref() == Some(&seen.now)
    }

    /// Whether this agent has told the own server yet from whom to receive, and has heard of each primary there since.
    pub fn is_joined(&self) -> bool {
        let seen = self.read();
        seen.followed.is_some() && !seen.missed
    }

    /// Whether the own server is to receive from somebody else by now, or what another primary there has kept.
    pub fn has_moved(&self) -> bool {
        let seen = self.read();
        seen.followed.as_ref().is_some_and(|followed| *followed != seen.now)
    }

    pub fn follows(&self, now: Now) {
        let mut seen = self.write();
        // What has come to light meanwhile was not compared yet.
        seen.missed &= now != seen.now;
        seen.followed = Some(now);
    }

    /// Notes whether its primary lacks what the own server holds. Returns for how long it has.
    pub fn lacks(&self, lacks: bool) -> Duration {
        let mut seen = self.write();
        if !lacks {
            seen.lacks = None;
            return Duration::ZERO;
        }
        seen.lacks.get_or_insert_with(Instant::now).elapsed()
    }

    /// Whether anything is there, be it well or not.
    pub async fn listens(&self) -> bool {
        let members = self.read().view.as_ref().map(|view| view.members.clone()).unwrap_or_default();
        let databases = members.into_iter().map(|member| member.database_address).filter(|address| !address.is_empty());
        let all: Vec<String> = databases.chain(self.api.iter().cloned()).collect();
        let tried = all.iter().map(|address| timeout(ANSWERS, TcpStream::connect(address)));
        futures_util::future::join_all(tried).await.into_iter().any(|connected| matches!(connected, Ok(Ok(_))))
    }

    /// Has nobody there take writes any more: the cluster `heir` is to take over. Returns all that was ever acknowledged there.
    ///
    /// # Errors
    /// It may have stopped all the same: [`Site::take_back`].
    pub async fn hand_over(&self, heir: &str, permit: &dyn Permit) -> anyhow::Result<HandedOver> {
        let before = self.look().await?;
        ensure!(permit.holds().await, "this agent is no longer the coordinator");
        let patience = if before.engine == Some(EngineKind::Postgres) { STOPS } else { CHANGES };
        let until = Instant::now() + patience;
        let begun = self.change("/hand-over", &json!(HandOver { to: heir.to_owned(), dry_run: false })).await?;
        // A member that lags behind may tell of a change before this one.
        let ends: Epoch = serde_json::from_value(begun["epoch"].clone()).context("the other site's last epoch")?;
        loop {
            let view = self.look().await?;
            match standby::final_position(&view, heir, ends) {
                Some(to) => return Ok(to.clone()),
                _ if view.epoch == ends && view.remembers_more(&before) && view.switchover.is_none() => {
                    bail!("the other site remains active: {}", view.history.last().map_or("", |entry| &entry.why))
                }
                _ => ensure!(Instant::now() < until, "the other site has not stopped in time: {}", view.status),
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    /// Why it would not stop now.
    pub async fn refusal(&self, heir: &str) -> Option<String> {
        let asked = self.change("/hand-over", &json!(HandOver { to: heir.to_owned(), dry_run: true })).await;
        asked.err().map(|error| format!("{error:#}"))
    }

    /// It goes on as before, if it has stopped for this cluster. The epoch was read before the permit was asked for: whoever closes it anew
    /// makes another.
    ///
    /// # Errors
    /// It may still stand still.
    pub async fn take_back(&self, heir: &str, permit: &dyn Permit) -> anyhow::Result<()> {
        let Some(epoch) = standby::stopped_for(&self.look().await?, heir) else { return Ok(()) };
        ensure!(permit.holds().await, "this agent is no longer the coordinator");
        self.change("/take-back", &json!(TakeBack { epoch })).await.map(drop)
    }

    /// Asked of one after the other until one has taken it. Each such change carries the epoch that it is for.
    async fn change(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        let mut failures = Vec::new();
        for api in &self.api {
            match timeout(CHANGES, self.post(api, path, body)).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(error)) => failures.push(format!("{api}: {error:#}")),
                Err(_) => failures.push(format!("{api}: no answer")),
            }
        }
        bail!("the other site rejects {path}: {}", failures.join("; "))
    }

    async fn get<T: DeserializeOwned>(&self, api: &str, path: &str) -> anyhow::Result<T> {
        self.read_status(api, path).await?.json().context("the answer is not understood")
    }

    /// The token only adds the messages, so an unreadable file must not make the other site look unreachable.
    async fn read_status(&self, api: &str, path: &str) -> anyhow::Result<Reply> {
        let token = timeout(TOKEN_TIMEOUT, self.token()).await.ok().and_then(Result::ok);
        self.send(api, Request { token: token.as_deref(), ..Request::get(path) }).await
    }

    async fn token(&self) -> anyhow::Result<String> {
        #[allow(clippy::disallowed_methods, reason = "the administrator controls the token file")]
        let tokens = tokio::fs::read_to_string(&self.token_file).await;
        let tokens = tokens.with_context(|| format!("read {}", self.token_file.display()))?;
        Ok(tokens.lines().next().unwrap_or_default().trim().to_owned())
    }

    async fn post(&self, api: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
        let token = self.token().await?;
        let request = Request { method: Method::POST, path, token: Some(&token), body: Some(body) };
        Ok(self.send(api, request).await?.json()?)
    }

    async fn send(&self, api: &str, request: Request<'_>) -> anyhow::Result<Reply> {
        let tls = self.tls.clone().map(Into::into).zip(Some(ServerName::try_from("regent")?));
        let reply = timeout(ANSWERS, Connection::open(api, tls)).await??.send(api, request).await?;
        ensure!(
            reply.status.is_success(),
            "{}",
            reply.json::<ErrorReply>().map_or_else(|_| "refused".to_owned(), |reply| reply.error)
        );
        Ok(reply)
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, ObservedState> {
        self.seen.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> std::sync::RwLockWriteGuard<'_, ObservedState> {
        self.seen.write().unwrap_or_else(PoisonError::into_inner)
    }
}
