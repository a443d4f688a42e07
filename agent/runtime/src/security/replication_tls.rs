//! Distributes the certificates by which the cluster's database servers verify each other.
//!
//! ```text
//!   local server ── its certificate ──► [ TlsStatus ] ── MemberStatus ──► other agents
//!   other agents ── MemberStatus ──► [ TlsManager ] ──► the local server's trust files, long before a change of primary needs them
//! ```
//!
//! Agents authenticate each other, so the server certificates that they report are trusted. Once all agents report one, member
//! accounts require TLS.

mod for_clients;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::join_all;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::server_settings::plain_name;
use regent_core::{ClusterState, EngineKind, MemberId, ServerTls};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{Authority, Certificate, DatabaseCa, EngineError, Fault, Shown};
use regent_node::config::Config;
use regent_node::external::split_address;
use regent_proxyapi::Trust;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::shared::Shared;
use crate::tick;

/// Between two looks whether there is anything to do.
const TICK: Duration = Duration::from_millis(100);
const REST: Duration = Duration::from_secs(1);
/// The own server is looked at again after this: people may have given it another certificate.
const LOOK_AGAIN: Duration = Duration::from_secs(30);
/// After an operation on it.
const LOOK_LATER: Duration = Duration::from_secs(5);
/// After a look that failed; and after how long the others are told nothing rather than kept waiting.
const LOOK_SOON: Duration = Duration::from_millis(500);
const WAITED: Duration = Duration::from_secs(5);
/// Others are asked so often, and sooner while one of them is not known.
const ASK_AGAIN: Duration = Duration::from_secs(5);
const ASK_SOON: Duration = Duration::from_millis(500);
/// Another agent, or the own server, answers within this.
const ANSWERS: Duration = Duration::from_millis(500);
const SERVER: Duration = Duration::from_secs(3);
/// A name server that lives answers within this.
const NAME_SERVER: Duration = Duration::from_millis(300);
/// Replicas set their streams up anew within this, once they know their primary's certificate.
const SETTLED: Duration = Duration::from_secs(30);
/// A server's certificate lives for so long, and is renewed when so much is left.
const LIVES: Duration = Duration::from_secs(365 * 24 * 3600);
const RENEW: Duration = Duration::from_secs(90 * 24 * 3600);
/// People are told of one of theirs when so much is left.
const SAY_SO: Duration = Duration::from_secs(30 * 24 * 3600);

/// What the others are told, and people.
#[derive(Default)]
pub(crate) struct TlsStatus {
    own: RwLock<ServerTls>,
    others: RwLock<BTreeMap<MemberId, ServerTls>>,
    warnings: RwLock<Vec<String>>,
    /// An older agent comes next.
    left_open: AtomicBool,
    changed: AtomicBool,
}

/// Makes the certificates of the own server.
pub(crate) struct Certifier {
    authority: Authority,
    database_ca: Option<DatabaseCa>,
    /// Where others reach the server.
    address: String,
    /// And by which names and numbers besides.
    hosts: Vec<String>,
    /// MariaDB's receivers want the address in a certificate, and people may have given the server one without.
    may_lack_address: bool,
}

/// Keeps all of it up to date.
pub(crate) struct TlsManager {
    shared: Arc<Shared>,
    engine: Arc<dyn DatabaseEngine>,
    state: watch::Receiver<Arc<ClusterState>>,
    certifier: Certifier,
    /// Of which generation the own server was looked at, and when. No generation: its certificate has changed since.
    looked: Option<(Option<u64>, Instant)>,
    /// The last look failed then.
    failed: Option<Instant>,
    begun: Instant,
    asked: Option<Instant>,
    /// Since when all others verify.
    all_verify: Option<Instant>,
    demanded: Option<(bool, Instant)>,
    /// Since when a name server has answered again.
    named: Option<Instant>,
}

// === impl TlsStatus ===

impl TlsStatus {
    pub(crate) fn view(&self) -> Option<Box<ServerTls>> {
        Some(Box::new(self.own.read().unwrap_or_else(PoisonError::into_inner).clone()))
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.warnings.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn learn(&self, member: MemberId, told: Option<&ServerTls>) {
        if let Some(told) = told.filter(|told| told.known) {
            self.others.write().unwrap_or_else(PoisonError::into_inner).insert(member, told.clone());
            self.changed.store(true, Ordering::Release);
        }
    }

    /// Members are let in without TLS from now on, until this agent ends.
    pub(crate) fn leave_open(&self) {
        self.left_open.store(true, Ordering::Relaxed);
    }

    fn tell(&self, own: ServerTls) {
        *self.own.write().unwrap_or_else(PoisonError::into_inner) = own;
        self.changed.store(true, Ordering::Release);
    }

    /// Whether a server's certificate may have changed since the last call.
    pub(crate) fn take_changed(&self) -> bool {
        self.changed.swap(false, Ordering::Acquire)
    }

    fn warn(&self, warnings: Vec<String>) {
        let mut slot = self.warnings.write().unwrap_or_else(PoisonError::into_inner);
        if *slot != warnings {
            for warning in warnings.iter().filter(|warning| !slot.contains(warning)) {
                tracing::warn!("{warning}");
            }
            *slot = warnings;
        }
    }
}

/// Before the own server goes to `member`'s: by what that one is verified is known, and in the own server's files.
///
/// # Errors
/// [`Fault::Refused`]: its agent does not tell yet. An older agent tells nothing, and that is an answer.
pub(crate) async fn meet(shared: &Shared, engine: &dyn DatabaseEngine, member: MemberId) -> Result<(), EngineError> {
    if let Some(outside) = shared.outside.as_ref().filter(|_| member.is_outside()) {
        outside.meet(engine)?;
    }
    if !engine.wire().knows(member) {
        ask(shared, engine, member).await;
    }
    if !engine.wire().knows(member) {
        let detail = format!("{member} has not reported its server certificate yet");
        return Err(EngineError::new("trust another member's server", Fault::Refused, detail));
    }
    if !shared.server_up.load(Ordering::Relaxed) {
        // Its next start writes them.
        return Ok(());
    }
    engine.wire().settle(shared.host()).await
}

/// Whether this member's server can be told how members come. Accounts can be changed on a primary only, and new members' are made without;
/// PostgreSQL's rules are each server's own.
pub(crate) fn has_door(shared: &Shared, engine: &dyn DatabaseEngine) -> bool {
    let own_rules = engine.kind() == EngineKind::Postgres && shared.server_up.load(Ordering::Relaxed);
    own_rules || shared.serving.load(Ordering::Relaxed)
}

async fn ask(shared: &Shared, engine: &dyn DatabaseEngine, member: MemberId) {
    if let Ok(PeerReply::Member(view)) = shared.consensus().call(member, PeerRequest::MemberStatus, ANSWERS).await {
        shared.clients.learn(member, view.client_rules);
        shared.wire.learn(member, view.server_tls.as_deref());
        engine.wire().learn(member, view.server_tls.map(|told| *told));
    }
}

/// A backup host has no server, but its archiver verifies the server that it copies.
pub(crate) async fn learn_all(shared: Arc<Shared>) {
    loop {
        let members: Vec<MemberId> = shared.consensus().state().borrow().state.databases().map(|(id, _)| id).collect();
        for member in members {
            if let Ok(PeerReply::Member(view)) = shared.consensus().call(member, PeerRequest::MemberStatus, SERVER).await {
                shared.wire.learn(member, view.server_tls.as_deref());
            }
        }
        sleep(REST).await;
    }
}

/// The numbers of a host; `None`: no name server answers.
async fn look_up(host: &str) -> Option<Vec<String>> {
    let found = timeout(NAME_SERVER, tokio::net::lookup_host((host, 0))).await;
    Some(found.ok()?.ok()?.map(|address| address.ip().to_string()).collect())
}

// === impl Shared ===

impl Shared {
    /// How a proxy verifies the server of `member`. Not by the database CA, which also vouches for proxies.
    pub(crate) fn trust(&self, member: MemberId) -> Option<Trust> {
        let other = || self.wire.others.read().unwrap_or_else(PoisonError::into_inner).get(&member).cloned();
        let tls = if member == self.me { *self.wire.view().filter(|own| own.known)? } else { other()? };
        Some(match (tls.anchors.is_empty(), tls.pin.is_empty()) {
            (false, _) => Trust::Ca(tls.anchors),
            (true, false) => Trust::Certificate(tls.pin),
            (true, true) => Trust::NoTls,
        })
    }

    /// By what the servers of all members are verified, as far as it is known here: another site asks for it.
    pub(crate) fn servers(&self) -> BTreeMap<String, ServerTls> {
        let mut known = self.wire.others.read().unwrap_or_else(PoisonError::into_inner).clone();
        known.extend(self.wire.view().filter(|own| own.known).map(|own| (self.me, *own)));
        let state = Arc::clone(&self.consensus().state().borrow().state);
        let databases = state.databases().map(|(id, info)| (id, info.database_address.clone()));
        databases.filter_map(|(id, address)| Some((address, known.remove(&id)?))).collect()
    }
}

// === impl Certifier ===

impl Certifier {
    /// Gives the server a certificate for its next start.
    pub(crate) fn new(config: &Config, me: MemberId, engine: &dyn DatabaseEngine) -> anyhow::Result<Self> {
        let file = config.directory.join("server-ca.pem");
        let authority = Authority::open(&file).with_context(|| format!("cannot read or write {}", file.display()))?;
        let info = config.own_info();
        let host = |address: &str| split_address(address).map(|(host, _)| host).unwrap_or_default();
        let address = host(&info.database_address);
        let mut hosts = BTreeSet::from([address.clone(), host(&info.peer_address)]);
        if engine.kind() != EngineKind::Postgres {
            // Its receiver may have to go through this agent, and verifies it by the same CA.
            hosts.insert("127.0.0.1".to_owned());
            let own = ServerTls { known: true, anchors: authority.certificate().to_owned(), ..ServerTls::default() };
            engine.wire().learn(me, Some(own));
        }
        hosts.extend(for_clients::service_names(&config.cluster, &address));
        // The keeper tries again and reports the error.
        let database_ca = DatabaseCa::load(&config.directory).unwrap_or_default();
        let given = |name: &String| plain_name(name).contains("ssl_");
        let may_lack_address = engine.kind() == EngineKind::Mariadb
            && config.database.as_ref().is_some_and(|database| database.server_settings.keys().any(given));
        let certifier = Self {
            may_lack_address,
            authority,
            database_ca,
            address,
            hosts: hosts.into_iter().filter(|host| !host.is_empty()).collect(),
        };
        engine.wire().certify(certifier.issue()?);
        Ok(certifier)
    }

    fn issue(&self) -> std::io::Result<Certificate> {
        let issued = self.authority.issue(&self.hosts, LIVES)?;
        match &self.database_ca {
            Some(ca) => ca.endorse(issued),
            None => Ok(issued),
        }
    }

    /// What others are told. The server's next start shows the member's own certificate, so that is believed ahead.
    fn judge(&self, shown: &Shown) -> ServerTls {
        let mut told = shown.judge(&self.address);
        let own = self.authority.certificate();
        if !told.anchors.is_empty() && !told.anchors.contains(own) {
            told.anchors.push_str(own);
        }
        if let Some(ca) = self.database_ca.as_ref().filter(|ca| ca.verifies(shown)) {
            ca.certificate().clone_into(&mut told.database_ca);
        }
        if self.may_lack_address && told.speaks && !told.named && told.pin.is_empty() {
            told.pin = shown.pin();
        }
        told
    }
}

// === impl TlsManager ===

impl TlsManager {
    pub(crate) fn new(
        shared: &Arc<Shared>,
        engine: &Arc<dyn DatabaseEngine>,
        state: watch::Receiver<Arc<ClusterState>>,
        certifier: Certifier,
    ) -> Self {
        let (shared, engine, begun) = (Arc::clone(shared), Arc::clone(engine), Instant::now());
        Self {
            shared,
            engine,
            state,
            certifier,
            looked: None,
            failed: None,
            begun,
            asked: None,
            all_verify: None,
            demanded: None,
            named: None,
        }
    }

    pub(crate) fn start(mut self) {
        tokio::spawn(async move {
            loop {
                tick::rest(if self.is_settled() { REST } else { TICK }).await;
                self.ask_others().await;
                if self.shared.server_up.load(Ordering::Relaxed) {
                    self.look().await;
                    if let Err(error) = self.engine.wire().settle(self.shared.host()).await {
                        tracing::debug!(%error, "The certificates of other members' servers are not in place yet");
                    }
                    self.close_the_door().await;
                }
                self.warn();
            }
        });
    }

    /// Whether nothing is under way that others wait for.
    fn is_settled(&self) -> bool {
        let wire = self.engine.wire();
        self.looked.is_some() && self.failed.is_none() && self.others().iter().all(|other| wire.knows(*other))
    }

    async fn ask_others(&mut self) {
        let others = self.others();
        let wire = self.engine.wire();
        let period = if others.iter().all(|other| wire.knows(*other)) { ASK_AGAIN } else { ASK_SOON };
        if self.asked.is_some_and(|at| at.elapsed() < period) {
            return;
        }
        self.asked = Some(Instant::now());
        self.go_by_name().await;
        join_all(others.iter().map(|other| ask(&self.shared, &*self.engine, *other))).await;
        self.prepare_for_clients().await;
    }

    fn others(&self) -> Vec<MemberId> {
        let state = self.state.borrow().clone();
        state.databases().map(|(id, _)| id).filter(|id| *id != self.shared.me).collect()
    }

    /// At first, after operations on the server, which may have been its start, and now and then. Never in the middle of a change of
    /// primary: a new connection costs the server a handshake.
    async fn look(&mut self) {
        let generation = self.shared.generation.load(Ordering::Relaxed);
        let pause = |of| if of == Some(generation) { LOOK_AGAIN } else { LOOK_LATER };
        if self.looked.is_some_and(|(of, at)| at.elapsed() < pause(of)) || self.failed.is_some_and(|at| at.elapsed() < LOOK_SOON)
        {
            return;
        }
        match self.engine.shown(self.shared.host(), SERVER).await {
            Ok(shown) => {
                (self.looked, self.failed) = (Some((Some(generation), Instant::now())), None);
                let mut told = self.certifier.judge(&shown);
                let own = shown.is_of(&self.certifier.authority);
                if !own && told.trouble.is_empty() && shown.ends_within(SAY_SO) {
                    "its server's certificate expires within 30 days: renew it".clone_into(&mut told.trouble);
                }
                told.numbered = self.shared.wire.view().is_some_and(|before| before.numbered);
                self.shared.wire.tell(told.clone());
                let missing = self.missing_numbers(&shown).await;
                if let Some(missing) = &missing {
                    told.numbered = missing.is_empty();
                    self.shared.wire.tell(told);
                }
                let missing = missing.unwrap_or_default();
                if own && (shown.ends_within(RENEW) || !missing.is_empty() || !self.certifier.suits_clients(&shown)) {
                    self.certifier.hosts.extend(missing);
                    self.renew().await;
                } else {
                    self.endorse_generated(&shown).await;
                }
            }
            Err(error) => {
                tracing::debug!(%error, "The server does not present its certificate");
                self.failed = Some(Instant::now());
                // Whoever waits to follow goes on without: it says so.
                if self.shared.wire.view().is_some_and(|told| !told.known) && self.begun.elapsed() > WAITED {
                    self.shared.wire.tell(ServerTls { known: true, trouble: error.to_string(), ..ServerTls::default() });
                }
            }
        }
    }

    /// The certificate has changed: the next look comes as after an operation.
    fn look_soon(&mut self) {
        self.looked = Some((None, Instant::now()));
    }

    /// The numbers of the own address that the certificate lacks: while no name server answers, replicas go there by number, and MariaDB's
    /// want it in the certificate. `None`: no name server answers, or nobody asks.
    async fn missing_numbers(&self, shown: &Shown) -> Option<Vec<String>> {
        if self.engine.kind() != EngineKind::Mariadb {
            return None;
        }
        let numbers = look_up(&self.certifier.address).await?;
        Some(numbers.into_iter().filter(|number| !shown.judge(number).named).collect())
    }

    /// A receiver that was told a number for want of a name server is told the name once there is one for good: it begins anew.
    async fn go_by_name(&mut self) {
        let wire = self.engine.wire();
        let Some(member) = wire.goes_by_number() else { return };
        let address = self.state.borrow().members.get(&member).map(|info| info.database_address.clone());
        let Some(Ok((host, _))) = address.map(|address| split_address(&address)) else { return };
        if look_up(&host).await.is_none() {
            self.named = None;
        } else if self.named.get_or_insert_with(Instant::now).elapsed() > SETTLED {
            self.named = None;
            wire.go_by_number(None);
        }
    }

    async fn renew(&mut self) {
        let renewed = match self.certifier.issue() {
            Ok(new) => self.engine.renew_certificate(self.shared.host(), new, SERVER).await.map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match renewed {
            Ok(()) => {
                tracing::info!("Renewed the server's certificate");
                self.look_soon();
            }
            Err(error) => tracing::warn!(error, "Cannot renew the server's certificate yet"),
        }
    }

    /// Whether members are to be let in by TLS only; `None`: as it is.
    fn demand(&mut self) -> Option<bool> {
        if self.shared.wire.left_open.load(Ordering::Relaxed) {
            return Some(false);
        }
        let (wire, others) = (self.engine.wire(), self.others());
        let speaks = self.shared.wire.view().is_some_and(|told| told.speaks);
        if speaks && others.iter().all(|other| wire.is_verifying(*other)) {
            let since = *self.all_verify.get_or_insert_with(Instant::now);
            return (since.elapsed() > SETTLED).then_some(true);
        }
        self.all_verify = None;
        // One that cannot is enough; who is silent may be as new as the others.
        let older = others.iter().any(|other| wire.knows(*other) && !wire.is_verifying(*other));
        (older || others.iter().all(|other| wire.knows(*other))).then_some(false)
    }

    /// Members come by TLS only once all their agents say how their servers are verified, and so verify others.
    async fn close_the_door(&mut self) {
        let Some(demand) = self.demand() else { return };
        if !has_door(&self.shared, &*self.engine)
            || self.demanded.is_some_and(|(last, at)| last == demand && at.elapsed() < SETTLED)
        {
            return;
        }
        match self.engine.demand_tls(self.shared.host(), demand, SERVER).await {
            Ok(()) => self.demanded = Some((demand, Instant::now())),
            Err(error) => {
                tracing::debug!(%error, demand, "The TLS requirement for member accounts was not changed");
                sleep(LOOK_SOON).await;
            }
        }
    }

    fn warn(&self) {
        let mut warnings = Vec::new();
        let told = self.shared.wire.view().filter(|told| told.known).unwrap_or_default();
        if !told.trouble.is_empty() {
            warnings.push(told.trouble.clone());
        } else if told.known && !told.named && self.engine.kind() == EngineKind::Mariadb {
            let so = if told.pin.is_empty() {
                "so other members cannot verify it: give it one that does, or restart it once"
            } else {
                "so other members can verify it only through their agents: give it one that does"
            };
            warnings.push(format!("its server's certificate does not name {}, {so}", self.certifier.address));
        }
        let wire = self.engine.wire();
        let older: Vec<String> = self
            .others()
            .iter()
            .filter(|other| wire.knows(**other) && !wire.is_verifying(**other))
            .map(ToString::to_string)
            .collect();
        if self.shared.serving.load(Ordering::Relaxed) && !older.is_empty() {
            warnings.push(format!(
                "replication may run without TLS until the agent of {} is upgraded: it does not verify other members' servers",
                older.join(", ")
            ));
        }
        self.shared.wire.warn(warnings);
    }
}
