//! The other site: a whole cluster of Regent's as the server outside, known by its API.
//!
//! ```text
//!   GET /cluster, each second ──► who serves there: asked by SQL, as any server outside
//!                              └► a replica of that one's: the members here receive from it
//!   POST /hand-over ──► nobody writes there any more, and it follows this cluster        POST /take-back ──► it goes on as before
//! ```
//!
//! Members receive from a replica, as what that one holds outlives its primary. A primary sends what nobody has acknowledged yet, and
//! whoever had that would have to be copied anew after a failover there.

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
use regent_core::message::{Role, ServerStatus};
use regent_core::state::{AppointReason, HandedOver, HistoryEntry, Outcome, Phase, SyncMode, taken_over};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Clocks, ClusterState, EngineKind, Epoch, MemberId};
use regent_engine::Permit;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::clock;
use crate::config::SiteConfig;
use servers::Servers;

/// One member there answers within this.
const ANSWERS: Duration = Duration::from_secs(1);
/// A change is agreed on there within this.
const CHANGES: Duration = Duration::from_secs(5);
/// The same where the primary stops for it (PostgreSQL).
const STOPS: Duration = Duration::from_secs(12);
const LOOK_AGAIN: Duration = Duration::from_millis(30);
/// A primary that was appointed within this has just come back, if its agent has, too.
const JUST_BACK_MS: u64 = 60_000;
/// Its agent has where it began within this before: the server may have had much to recover.
const RECOVERS_MS: u64 = 600_000;
/// Who has heard nothing for so long may have missed one of the primaries there.
const UNHEARD: Duration = Duration::from_secs(10);

/// How it is asked, and what it said last.
pub(crate) struct Site {
    api: Vec<String>,
    token_file: PathBuf,
    tls: Option<Arc<ClientConfig>>,
    seen: RwLock<Seen>,
}

#[derive(Default)]
struct Seen {
    view: Option<ClusterView>,
    /// Its leader has said so.
    led: bool,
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
pub(super) struct Now {
    /// From whom, `host:port`.
    source: Option<String>,
    /// Whose data, as of the newest epoch in which somebody served.
    line: Option<Line>,
}

/// The member that takes the writes there.
fn serving(view: &ClusterView) -> Option<&MemberView> {
    let primary = view.primary.filter(|primary| !primary.is_outside() && view.phase == Some(Phase::Serving))?;
    view.members.iter().find(|member| member.id == primary && !member.database_address.is_empty())
}

/// From whom to receive: who is received from already, if he is fit; else the replica that holds most. Nobody who holds less than `mine`.
/// The primary only while nobody else could take over from it: what only it holds may be lost with it, and MariaDB's servers give the numbers
/// of what was lost again. Or where nobody can receive from any other, or should: their rows are known to be wrong.
fn choose(view: &ClusterView, current: Option<&str>, mine: u64, is_verified: impl Fn(&str) -> bool) -> Option<String> {
    let holds = |member: &&MemberView| member.position_amount.is_some_and(|amount| amount >= mine);
    let works = |member: &&MemberView| member.server == ServerStatus::Running && !member.database_address.is_empty();
    let all = || view.members.iter().filter(|member| member.role == Role::Replica).filter(works);
    let is_verified = |member: &&MemberView| is_verified(&member.database_address);
    let is_right = |member: &&MemberView| member.verify.as_ref().is_none_or(|verify| verify.wrong_table().is_none());
    let replicas = || all().filter(is_right).filter(is_verified);
    // Who leaves the sync set for a moment is as good as before.
    let same = replicas().find(|member| current == Some(member.database_address.as_str()));
    // Where nobody is waited for, whoever has left the set once stays out of it.
    let counts = |member: &MemberView| member.in_sync_set || view.sync.mode == SyncMode::Async;
    let fit = |member: &&MemberView| counts(member) && member.lag.is_some() && holds(member);
    let best = || replicas().filter(fit).max_by_key(|member| member.position_amount);
    let is_alone = || match view.sync.mode {
        SyncMode::Sync => view.sync.required_acks == 0,
        SyncMode::Async => replicas().next().is_none(),
        SyncMode::Degraded | SyncMode::Outside => true,
    };
    let none_serves = || all().next().is_some() && replicas().next().is_none();
    let primary = || serving(view).filter(is_verified).filter(|_| is_alone() || none_serves());
    same.or_else(best).or_else(primary).map(|member| member.database_address.clone())
}

// === impl Seen ===

impl Seen {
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
    pub(super) fn line(&self) -> Option<Line> {
        self.line.clone()
    }
}

// === impl Site ===

impl Site {
    pub(crate) fn new(config: &SiteConfig) -> anyhow::Result<Self> {
        let tls = config.ca_file.as_ref().map(|file| {
            let mut roots = RootCertStore::empty();
            let certificates: Result<Vec<_>, _> = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
            for certificate in certificates.with_context(|| format!("read {}", file.display()))? {
                roots.add(certificate).with_context(|| format!("believe {}", file.display()))?;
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
    pub(crate) async fn look(&self) -> anyhow::Result<ClusterView> {
        let asked = self.api.iter().map(|api| async move {
            let told = async {
                // By its own word: it may be known by another address here than there.
                let own: Value = self.get(api, "/patroni").await?;
                let view: ClusterView = self.get(api, "/cluster").await?;
                anyhow::Ok((own["regent"]["leader"] == true, view))
            };
            let told = timeout(ANSWERS, told).await.map_err(|_| anyhow!("no answer"));
            told.flatten().with_context(|| api.clone())
        });
        let (mut best, mut failures): (Option<(bool, ClusterView)>, _) = (None, Vec::new());
        for answer in futures_util::future::join_all(asked).await {
            match answer {
                Ok((leads, view)) => {
                    let beats =
                        |(other, best): &(bool, ClusterView)| view.is_newer(best) || (leads && !other && !best.is_newer(&view));
                    if best.as_ref().is_none_or(beats) {
                        best = Some((leads, view));
                    }
                }
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        let (led, view) = best.ok_or_else(|| anyhow!("nobody answers at the other site: {}", failures.join("; ")))?;
        let mut seen = self.write();
        (seen.view, seen.led) = (Some(view.clone()), led);
        seen.hear(clock::now());
        let line = Line::of(&view);
        if serving(&view).is_some() && seen.now.line.as_ref().is_none_or(|before| line.succeeds(before)) {
            seen.now.line = Some(line);
        }
        Ok(view)
    }

    /// Looks once, and chooses from whom the own server receives, which holds so much. `has_ca`: people have named what verifies all there.
    pub(super) async fn scout(&self, mine: u64, has_ca: bool) {
        let Ok(view) = self.look().await else { return };
        let mut seen = self.write();
        let trusts = |address: &str| has_ca || seen.servers.is_receivable(address, view.engine);
        // Where nobody can be verified, whoever connects says why.
        let trusts_none = !view.members.iter().any(|member| trusts(&member.database_address));
        let chosen = choose(&view, seen.now.source.as_deref(), mine, |address| trusts_none || trusts(address));
        // To change costs a moment: what one look has seen may have passed by the next.
        let lasts = std::mem::replace(&mut seen.next, chosen.clone()) == chosen;
        if chosen.is_some() && chosen != seen.now.source && (lasts || seen.now.source.is_none()) {
            tracing::info!(source = chosen, "Members receive from this server of the other site");
            seen.now.source = chosen;
        }
    }

    /// Who took the writes there when it was asked last, `host:port`.
    pub(crate) fn primary(&self) -> Option<String> {
        Self::serving(self.read().view.as_ref()?)
    }

    /// Who takes the writes there, `host:port`.
    pub(super) fn serving(view: &ClusterView) -> Option<String> {
        serving(view).map(|member| member.database_address.clone())
    }

    /// Whether the last look was the leader's word. Others may tell what was long ago.
    pub(super) fn is_sure(&self) -> bool {
        self.read().led
    }

    /// Whether a member there has taken over since this cluster did: then that one counts, and this one is closed.
    pub(super) fn is_later(view: &ClusterView, ours: Option<&HistoryEntry>) -> bool {
        taken_over(&view.history).is_some_and(|theirs| ours.is_none_or(|ours| theirs.at_ms > ours.at_ms))
    }

    /// Whether it came back while this cluster was away: people may rely on it since.
    pub(super) fn was_alone(view: &ClusterView, state: &ClusterState) -> bool {
        let theirs = view.history.iter().rfind(|entry| entry.outcome == Outcome::Served);
        theirs.is_some_and(|theirs| {
            taken_over(&state.history).is_some_and(|over| over.at_ms < theirs.at_ms)
                && state.newest_appointment().is_some_and(|newest| theirs.at_ms < newest.at_ms)
        })
    }

    /// Whether this cluster is the one that has just come back, and that one has served without it: then nobody relies on this one yet.
    /// `began_ms`: when this agent did. One that has served all the time may have a new primary, too, whose agent was upgraded long ago, or
    /// right before a switchover.
    pub(super) fn has_come_back(view: &ClusterView, state: &ClusterState, began_ms: u64, now_ms: u64) -> bool {
        let theirs = view.history.iter().rfind(|entry| entry.outcome == Outcome::Served);
        let is_back = |newest: &HistoryEntry| {
            // Nobody serves while servers recover, however long that takes.
            let waited = Duration::try_from_secs_f64(newest.until_writable_ms() / 1000.0).unwrap_or_default();
            let begun = newest.at_ms.saturating_sub(u64::try_from(waited.as_millis()).unwrap_or(u64::MAX));
            newest.reason != AppointReason::Switchover
                && now_ms.saturating_sub(newest.at_ms) < JUST_BACK_MS
                && begun.saturating_sub(began_ms) < RECOVERS_MS
        };
        Self::was_alone(view, state)
            && state.newest_appointment().is_some_and(is_back)
            && theirs.is_some_and(|theirs| theirs.at_ms < began_ms)
    }

    /// Whether its primary has a right to write: one that is named and does not run may come back later than this site.
    pub(super) fn is_writable(view: &ClusterView) -> bool {
        serving(view).is_some_and(|member| member.writable)
    }

    /// Its appointments, as far as they are known.
    pub(super) fn history(&self) -> Vec<HistoryEntry> {
        self.read().view.as_ref().map(|view| view.history.clone()).unwrap_or_default()
    }

    /// This cluster serves: when it follows again, somebody else may serve there.
    pub(super) fn forget(&self) {
        *self.write() = Seen::default();
    }

    pub(super) fn source(&self) -> Option<String> {
        self.read().now.source.clone()
    }

    /// Whose data it has; `None` while nobody has served there since this agent began to look.
    pub(super) fn line(&self) -> Option<Line> {
        self.read().now.line.clone()
    }

    pub(super) fn now(&self) -> Now {
        self.read().now.clone()
    }

    /// Whether the own server receives what there is by now.
    pub(super) fn is_followed(&self) -> bool {
        let seen = self.read();
        seen.followed.as_ref() == Some(&seen.now)
    }

    /// Whether this agent has told the own server yet from whom to receive, and has heard of each primary there since.
    pub(super) fn is_joined(&self) -> bool {
        let seen = self.read();
        seen.followed.is_some() && !seen.missed
    }

    /// Whether the own server is to receive from somebody else by now, or what another primary there has kept.
    pub(super) fn has_moved(&self) -> bool {
        let seen = self.read();
        seen.followed.as_ref().is_some_and(|followed| *followed != seen.now)
    }

    pub(super) fn follows(&self, now: Now) {
        let mut seen = self.write();
        // What has come to light meanwhile was not compared yet.
        seen.missed &= now != seen.now;
        seen.followed = Some(now);
    }

    /// Notes whether its primary lacks what the own server holds. Returns for how long it has.
    pub(super) fn lacks(&self, lacks: bool) -> Duration {
        let mut seen = self.write();
        if !lacks {
            seen.lacks = None;
            return Duration::ZERO;
        }
        seen.lacks.get_or_insert_with(Instant::now).elapsed()
    }

    /// Whether anything is there, be it well or not.
    pub(super) async fn listens(&self) -> bool {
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
    pub(super) async fn hand_over(&self, heir: &str, permit: &dyn Permit) -> anyhow::Result<HandedOver> {
        let before = self.look().await?;
        ensure!(permit.holds().await, "another agent decides by now");
        let patience = if before.engine == Some(EngineKind::Postgres) { STOPS } else { CHANGES };
        let until = Instant::now() + patience;
        let begun = self.change("/hand-over", &json!({ "to": heir })).await?;
        // A member that lags behind may tell of a change before this one.
        let ends: Epoch = serde_json::from_value(begun["epoch"].clone()).context("the epoch that ends there")?;
        loop {
            let view = self.look().await?;
            match view.handed_over {
                Some(to) if to.heir == heir && view.epoch > ends => return Ok(to),
                _ if view.epoch == ends && view.remembers_more(&before) && view.switchover.is_none() => {
                    bail!("the other site goes on: {}", view.history.last().map_or("", |entry| &entry.why))
                }
                _ => ensure!(Instant::now() < until, "the other site has not stopped in time: {}", view.status),
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    /// Why it would not stop now.
    pub(super) async fn refusal(&self, heir: &str) -> Option<String> {
        let asked = self.change("/hand-over", &json!({ "to": heir, "dry_run": true })).await;
        asked.err().map(|error| format!("{error:#}"))
    }

    /// Whether it has stopped for this cluster, and in which of its epochs.
    pub(super) fn stopped_for(view: &ClusterView, heir: &str) -> Option<Epoch> {
        let ours = view.handed_over.as_ref().is_some_and(|to| to.heir == heir);
        (ours && view.primary.is_some_and(MemberId::is_outside)).then_some(view.epoch)
    }

    /// It goes on as before, if it has stopped for this cluster. The epoch was read before the permit was asked for: whoever closes it anew
    /// makes another.
    ///
    /// # Errors
    /// It may still stand still.
    pub(super) async fn take_back(&self, heir: &str, permit: &dyn Permit) -> anyhow::Result<()> {
        let Some(epoch) = Self::stopped_for(&self.look().await?, heir) else { return Ok(()) };
        ensure!(permit.holds().await, "another agent decides by now");
        self.change("/take-back", &json!({ "epoch": epoch })).await.map(drop)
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
        bail!("the other site does not take {path}: {}", failures.join("; "))
    }

    async fn get<T: DeserializeOwned>(&self, api: &str, path: &str) -> anyhow::Result<T> {
        self.send(api, Request::get(path)).await?.json().context("the answer is not understood")
    }

    async fn post(&self, api: &str, path: &str, body: &Value) -> anyhow::Result<Value> {
        let tokens = tokio::fs::read_to_string(&self.token_file).await;
        let tokens = tokens.with_context(|| format!("read {}", self.token_file.display()))?;
        let request = Request { method: Method::POST, path, token: tokens.lines().next().map(str::trim), body: Some(body) };
        Ok(self.send(api, request).await?.json()?)
    }

    async fn send(&self, api: &str, request: Request<'_>) -> anyhow::Result<Reply> {
        let tls = self.tls.clone().map(Into::into).zip(Some(ServerName::try_from("regent")?));
        let reply = timeout(ANSWERS, Connection::open(api, tls)).await??.send(api, request).await?;
        ensure!(
            reply.status.is_success(),
            "{}",
            reply.json::<Value>().unwrap_or_default()["error"].as_str().unwrap_or("refused")
        );
        Ok(reply)
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, Seen> {
        self.seen.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> std::sync::RwLockWriteGuard<'_, Seen> {
        self.seen.write().unwrap_or_else(PoisonError::into_inner)
    }
}
