//! Distributes the certificates by which the cluster's database servers verify each other.
//!
//! ```text
//!   local server ── its certificate ──► [ TlsStatus ] ── MemberStatus ──► other agents
//!   other agents ── MemberStatus ──► [ TlsManager ] ──► the local server's trust files, long before a change of primary needs them
//! ```
//!
//! Agents authenticate each other, so the server certificates that they report are trusted. Once every agent has reported a
//! certificate, member accounts require TLS.

mod client_trust;
mod mounted;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::join_all;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::server_settings::canonical_name;
use regent_core::{ClusterState, EngineKind, MemberId, ServerTls};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{Authority, Certificate, DatabaseCa, EngineError, Fault, ServerChain};
use regent_node::config::Config;
use regent_node::external::split_address;
use regent_proxyapi::Trust;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::shared::Shared;
use crate::tick;

/// Loop intervals while work is pending, and otherwise.
const BUSY_TICK: Duration = Duration::from_millis(100);
const IDLE_TICK: Duration = Duration::from_secs(1);
/// How often the local server's certificate is checked, because an operator may have replaced it.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The check interval after an operation on the server.
const RECHECK_DELAY: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// If the server's certificate cannot be read for this long, peers are told that there is none, so they stop waiting.
const CERT_WAIT_MAX: Duration = Duration::from_secs(5);
/// How often peers are polled. The shorter interval applies while any peer's certificate is unknown.
const PEER_POLL: Duration = Duration::from_secs(5);
const PEER_POLL_FAST: Duration = Duration::from_millis(500);
const RPC_TIMEOUT: Duration = Duration::from_millis(500);
const SERVER_TIMEOUT: Duration = Duration::from_secs(3);
const DNS_TIMEOUT: Duration = Duration::from_millis(300);
/// The delay before TLS is required, which lets replicas reconnect once they know their primary's certificate. It is also the
/// interval for reapplying that requirement, and how long DNS must work before it counts as stable.
const SETTLE_TIME: Duration = Duration::from_secs(30);
const CERT_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);
const RENEW_BEFORE: Duration = Duration::from_secs(90 * 24 * 3600);
/// A user-provided certificate causes a warning this long before it expires.
const WARN_BEFORE: Duration = Duration::from_secs(30 * 24 * 3600);

/// The TLS state reported to other members and to operators.
#[derive(Default)]
pub(crate) struct TlsStatus {
    own: RwLock<ServerTls>,
    peers: RwLock<BTreeMap<MemberId, ServerTls>>,
    warnings: RwLock<Vec<String>>,
    /// Set before an older agent replaces this one, to stop requiring TLS.
    plaintext_allowed: AtomicBool,
    changed: AtomicBool,
}

/// Issues the local server's certificates.
pub(crate) struct CertIssuer {
    authority: Authority,
    database_ca: Option<DatabaseCa>,
    /// The host by which other members reach the server.
    address: String,
    /// All host names and IP addresses for the certificate.
    hosts: Vec<String>,
    /// Whether this is a MariaDB server with user-provided TLS settings. Its certificate may then lack `address`, which MariaDB
    /// replicas require in it.
    may_lack_address: bool,
}

/// Keeps the certificates, the trust files and the TLS requirement up to date.
pub(crate) struct TlsManager {
    shared: Arc<Shared>,
    engine: Arc<dyn DatabaseEngine>,
    state: watch::Receiver<Arc<ClusterState>>,
    issuer: CertIssuer,
    /// The value of [`Shared::operation_counter`] and the time at the last certificate check. The value is `None` if the
    /// certificate has changed since.
    last_check: Option<(Option<u64>, Instant)>,
    /// When the last check failed.
    failed_at: Option<Instant>,
    started: Instant,
    peers_polled_at: Option<Instant>,
    /// Since when all other members verify certificates.
    verifying_since: Option<Instant>,
    /// Whether TLS was last set as required for member accounts, and when.
    last_requirement: Option<(bool, Instant)>,
    /// Since when DNS has been working again.
    dns_up_since: Option<Instant>,
}

impl TlsStatus {
    pub(crate) fn view(&self) -> Option<Box<ServerTls>> {
        Some(Box::new(self.own.read().unwrap_or_else(PoisonError::into_inner).clone()))
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.warnings.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_peer(&self, member: MemberId, tls: Option<&ServerTls>) {
        if let Some(tls) = tls.filter(|tls| tls.known) {
            self.peers.write().unwrap_or_else(PoisonError::into_inner).insert(member, tls.clone());
            self.changed.store(true, Ordering::Release);
        }
    }

    /// Accepts members without TLS until this agent exits.
    pub(crate) fn allow_plaintext(&self) {
        self.plaintext_allowed.store(true, Ordering::Relaxed);
    }

    fn set_own(&self, own: ServerTls) {
        *self.own.write().unwrap_or_else(PoisonError::into_inner) = own;
        self.changed.store(true, Ordering::Release);
    }

    /// Whether a server's certificate may have changed since the last call.
    pub(crate) fn take_changed(&self) -> bool {
        self.changed.swap(false, Ordering::Acquire)
    }

    fn set_warnings(&self, warnings: Vec<String>) {
        let mut slot = self.warnings.write().unwrap_or_else(PoisonError::into_inner);
        if *slot != warnings {
            for warning in warnings.iter().filter(|warning| !slot.contains(warning)) {
                tracing::warn!("{warning}");
            }
            *slot = warnings;
        }
    }
}

/// Ensures that the local server can verify the server of `member`. Call it before connecting to that server.
///
/// # Errors
/// [`Fault::Refused`] if that agent has not reported its certificate yet. An older agent's empty report is accepted.
pub(crate) async fn ensure_trust(shared: &Shared, engine: &dyn DatabaseEngine, member: MemberId) -> Result<(), EngineError> {
    if let Some(source) = shared.external.as_ref().filter(|_| member.is_source()) {
        source.trust_upstream(engine)?;
    }
    if !engine.replication_tls().knows(member) {
        poll_peer(shared, engine, member).await;
    }
    if !engine.replication_tls().knows(member) {
        let detail = format!("{member} has not reported its server certificate yet");
        return Err(EngineError::new("trust another member's server", Fault::Refused, detail));
    }
    if !shared.server_up.load(Ordering::Relaxed) {
        // The next server start writes the trust files.
        return Ok(());
    }
    engine.replication_tls().write_anchors(shared.host()).await
}

/// Asks `member` for its certificate, which may be newer than the last poll. MySQL generates a new one in each clone.
pub(crate) async fn refresh_peer(shared: &Shared, engine: &dyn DatabaseEngine, member: MemberId) {
    if !member.is_source() {
        poll_peer(shared, engine, member).await;
    }
}

/// Whether the TLS requirement for members can be changed on this server. On MySQL and MariaDB it is part of the accounts, which
/// only a primary can alter. The accounts of new members are created without it. On PostgreSQL it is in each server's own
/// `pg_hba.conf`.
pub(crate) fn can_require_tls(shared: &Shared, engine: &dyn DatabaseEngine) -> bool {
    let own_rules = engine.kind() == EngineKind::Postgres && shared.server_up.load(Ordering::Relaxed);
    own_rules || shared.serving.load(Ordering::Relaxed)
}

async fn poll_peer(shared: &Shared, engine: &dyn DatabaseEngine, member: MemberId) {
    if let Ok(PeerReply::Member(view)) = shared.consensus().call(member, PeerRequest::MemberStatus, RPC_TIMEOUT).await {
        // A server that is stopped or cloning has no rules in force.
        let has_rules = view.role == regent_core::message::Role::Replica;
        shared.client_rules.record_peer(member, has_rules.then_some(view.client_rules));
        shared.db_tls.set_peer(member, view.server_tls.as_deref());
        engine.replication_tls().set_peer(member, view.server_tls.map(|tls| *tls));
    } else {
        shared.client_rules.record_peer(member, None);
    }
}

/// Polls the members' server certificates on a backup host, whose archiver must verify the server that it copies.
pub(crate) async fn watch_peers(shared: Arc<Shared>) {
    loop {
        let members: Vec<MemberId> = shared.consensus().state().borrow().state.databases().map(|(id, _)| id).collect();
        for member in members {
            if let Ok(PeerReply::Member(view)) = shared.consensus().call(member, PeerRequest::MemberStatus, SERVER_TIMEOUT).await
            {
                shared.db_tls.set_peer(member, view.server_tls.as_deref());
            }
        }
        sleep(IDLE_TICK).await;
    }
}

/// The IP addresses of `host`, or `None` if DNS does not answer.
async fn resolve(host: &str) -> Option<Vec<String>> {
    let found = timeout(DNS_TIMEOUT, tokio::net::lookup_host((host, 0))).await;
    Some(found.ok()?.ok()?.map(|address| address.ip().to_string()).collect())
}

impl Shared {
    /// How a proxy verifies the server of `member`. The database CA is not used, because it also signs proxy certificates.
    pub(crate) fn server_trust(&self, member: MemberId) -> Option<Trust> {
        let other = || self.db_tls.peers.read().unwrap_or_else(PoisonError::into_inner).get(&member).cloned();
        let tls = if member == self.me { *self.db_tls.view().filter(|own| own.known)? } else { other()? };
        Some(match (tls.anchors.is_empty(), tls.pin.is_empty()) {
            (false, _) => Trust::Ca(tls.anchors),
            (true, false) => Trust::Certificate(tls.pin),
            (true, true) => Trust::NoTls,
        })
    }

    /// The known trust material of all members' servers, by address. Another site requests it.
    pub(crate) fn server_tls(&self) -> BTreeMap<String, ServerTls> {
        let mut known = self.db_tls.peers.read().unwrap_or_else(PoisonError::into_inner).clone();
        known.extend(self.db_tls.view().filter(|own| own.known).map(|own| (self.me, *own)));
        let state = self.state();
        let databases = state.databases().map(|(id, info)| (id, info.database_address.clone()));
        databases.filter_map(|(id, address)| Some((address, known.remove(&id)?))).collect()
    }
}

impl CertIssuer {
    /// Opens this member's own CA, and issues the certificate for the server's next start.
    pub(crate) fn new(config: &Config, me: MemberId, engine: &dyn DatabaseEngine) -> anyhow::Result<Self> {
        let file = config.directory.join("server-ca.pem");
        let authority = Authority::open(&file).with_context(|| format!("cannot read or write {}", file.display()))?;
        let info = config.own_info();
        let host = |address: &str| split_address(address).map(|(host, _)| host).unwrap_or_default();
        let address = host(&info.database_address);
        let mut hosts = BTreeSet::from([address.clone(), host(&info.peer_address)]);
        if engine.kind() != EngineKind::Postgres {
            // The server's receiver may connect through this agent on localhost, and verifies it with the member's own CA.
            hosts.insert("127.0.0.1".to_owned());
            let own = ServerTls { known: true, anchors: authority.certificate().to_owned(), ..ServerTls::default() };
            engine.replication_tls().set_peer(me, Some(own));
        }
        hosts.extend(client_trust::service_names(&config.cluster, &address));
        if let Some(virtual_ip) = &config.virtual_ip {
            hosts.extend(virtual_ip.hosts());
            engine.replication_tls().require_host_names();
        }
        // Ignore a load error here: the `TlsManager` retries and reports it.
        let database_ca = DatabaseCa::load(&config.directory).unwrap_or_default();
        let is_ssl = |name: &String| canonical_name(name).contains("ssl_");
        let may_lack_address = engine.kind() == EngineKind::Mariadb
            && config.database.as_ref().is_some_and(|database| database.server_settings.keys().any(is_ssl));
        let issuer = Self {
            may_lack_address,
            authority,
            database_ca,
            address,
            hosts: hosts.into_iter().filter(|host| !host.is_empty()).collect(),
        };
        engine.replication_tls().set_certificate(issuer.issue()?);
        Ok(issuer)
    }

    fn issue(&self) -> std::io::Result<Certificate> {
        let issued = self.authority.issue(&self.hosts, CERT_LIFETIME)?;
        match &self.database_ca {
            Some(ca) => ca.endorse(issued),
            None => Ok(issued),
        }
    }

    /// The certificates with which other members verify this server. A list of CAs includes this member's own CA in advance,
    /// because the server presents a certificate from that CA after its next start.
    fn trust_material(&self, chain: &ServerChain) -> ServerTls {
        let mut tls = chain.identity(&self.address);
        let own = self.authority.certificate();
        if !tls.anchors.is_empty() && !tls.anchors.contains(own) {
            tls.anchors.push_str(own);
        }
        if let Some(ca) = self.database_ca.as_ref().filter(|ca| ca.verifies(chain)) {
            ca.certificate().clone_into(&mut tls.database_ca);
        }
        if self.may_lack_address && tls.speaks && !tls.named && tls.pin.is_empty() {
            tls.pin = chain.pin();
        }
        tls
    }
}

impl TlsManager {
    pub(crate) fn new(
        shared: &Arc<Shared>,
        engine: &Arc<dyn DatabaseEngine>,
        state: watch::Receiver<Arc<ClusterState>>,
        issuer: CertIssuer,
    ) -> Self {
        let (shared, engine, started) = (Arc::clone(shared), Arc::clone(engine), Instant::now());
        Self {
            shared,
            engine,
            state,
            issuer,
            last_check: None,
            failed_at: None,
            started,
            peers_polled_at: None,
            verifying_since: None,
            last_requirement: None,
            dns_up_since: None,
        }
    }

    pub(crate) fn start(mut self) {
        crate::task::spawn(async move {
            loop {
                tick::sleep(if self.is_settled() { IDLE_TICK } else { BUSY_TICK }).await;
                self.poll_peers().await;
                if self.shared.may_poll_server() {
                    self.check_certificate().await;
                    if let Err(error) = self.engine.replication_tls().write_anchors(self.shared.host()).await {
                        tracing::debug!(%error, "The certificates of other members' servers are not in place yet");
                    }
                    self.enforce_tls().await;
                } else {
                    // The next server may have another certificate, which its peers need before it can be promoted.
                    self.last_check = None;
                }
                self.update_warnings();
            }
        });
    }

    /// Whether the local server's certificate has been checked, and all other members have reported theirs.
    fn is_settled(&self) -> bool {
        let trust = self.engine.replication_tls();
        self.last_check.is_some() && self.failed_at.is_none() && self.other_members().iter().all(|other| trust.knows(*other))
    }

    async fn poll_peers(&mut self) {
        let others = self.other_members();
        let trust = self.engine.replication_tls();
        let period = if others.iter().all(|other| trust.knows(*other)) { PEER_POLL } else { PEER_POLL_FAST };
        if self.peers_polled_at.is_some_and(|at| at.elapsed() < period) {
            return;
        }
        self.peers_polled_at = Some(Instant::now());
        self.end_ip_fallback().await;
        join_all(others.iter().map(|other| poll_peer(&self.shared, &*self.engine, *other))).await;
        self.refresh_ca_and_hosts().await;
    }

    fn other_members(&self) -> Vec<MemberId> {
        let state = self.state.borrow().clone();
        state.databases().map(|(id, _)| id).filter(|id| *id != self.shared.me).collect()
    }

    /// Checks the certificate when the server starts, periodically, and after operations, which may hide a quick restart. The
    /// recheck is delayed, so that its TLS handshake does not slow a change of primary.
    async fn check_certificate(&mut self) {
        let operation_count = self.shared.operation_counter.load(Ordering::Relaxed);
        let pause = |last| if last == Some(operation_count) { CHECK_INTERVAL } else { RECHECK_DELAY };
        if self.last_check.is_some_and(|(last, at)| at.elapsed() < pause(last))
            || self.failed_at.is_some_and(|at| at.elapsed() < RETRY_DELAY)
        {
            return;
        }
        match self.engine.served_certificate_chain(self.shared.host(), SERVER_TIMEOUT).await {
            Ok(chain) => {
                (self.last_check, self.failed_at) = (Some((Some(operation_count), Instant::now())), None);
                let mut tls = self.issuer.trust_material(&chain);
                let is_ours = chain.is_issued_by(&self.issuer.authority);
                if !is_ours && tls.trouble.is_empty() && chain.expires_within(WARN_BEFORE) {
                    "its server's certificate expires within 30 days: renew it".clone_into(&mut tls.trouble);
                }
                tls.numbered = self.shared.db_tls.view().is_some_and(|before| before.numbered);
                self.shared.db_tls.set_own(tls.clone());
                let missing = self.missing_ips(&chain).await;
                if let Some(missing) = &missing {
                    tls.numbered = missing.is_empty();
                    self.shared.db_tls.set_own(tls);
                }
                let missing = missing.unwrap_or_default();
                if is_ours
                    && (chain.expires_within(RENEW_BEFORE) || !missing.is_empty() || !self.issuer.is_client_verifiable(&chain))
                {
                    self.issuer.hosts.extend(missing);
                    self.renew().await;
                } else {
                    self.endorse_generated(&chain).await;
                    self.reload_mounted_certificate(&chain).await;
                }
            }
            Err(error) => {
                tracing::debug!(%error, "The server does not present its certificate");
                self.failed_at = Some(Instant::now());
                // After `CERT_WAIT_MAX`, report that there is no certificate. Replicas that wait for it then connect without
                // verification, and a warning says so.
                if self.shared.db_tls.view().is_some_and(|tls| !tls.known) && self.started.elapsed() > CERT_WAIT_MAX {
                    self.shared.db_tls.set_own(ServerTls { known: true, trouble: error.to_string(), ..ServerTls::default() });
                }
            }
        }
    }

    /// Schedules an early check after the certificate has changed.
    fn recheck_soon(&mut self) {
        self.last_check = Some((None, Instant::now()));
    }

    /// The local IP addresses that the certificate lacks. During a DNS outage replicas connect by IP, and MariaDB requires that
    /// in the certificate. `None` if DNS is down, or on other engines.
    async fn missing_ips(&self, chain: &ServerChain) -> Option<Vec<String>> {
        if self.engine.kind() != EngineKind::Mariadb {
            return None;
        }
        let ips = resolve(&self.issuer.address).await?;
        Some(ips.into_iter().filter(|ip| !chain.identity(ip).named).collect())
    }

    /// Switches a receiver from its fallback IP address back to the host name once DNS is stable. This restarts the receiver.
    async fn end_ip_fallback(&mut self) {
        let trust = self.engine.replication_tls();
        let Some(member) = trust.ip_fallback() else { return };
        let address = self.state.borrow().members.get(&member).map(|info| info.database_address.clone());
        let Some(Ok((host, _))) = address.map(|address| split_address(&address)) else { return };
        if resolve(&host).await.is_none() {
            self.dns_up_since = None;
        } else if self.dns_up_since.get_or_insert_with(Instant::now).elapsed() > SETTLE_TIME {
            self.dns_up_since = None;
            trust.set_ip_fallback(None);
        }
    }

    async fn renew(&mut self) {
        let renewed = match self.issuer.issue() {
            Ok(new) => {
                self.engine.renew_certificate(self.shared.host(), new, SERVER_TIMEOUT).await.map_err(|error| error.to_string())
            }
            Err(error) => Err(error.to_string()),
        };
        match renewed {
            Ok(()) => {
                tracing::info!("Renewed the server's certificate");
                self.recheck_soon();
            }
            Err(error) => tracing::warn!(error, "Cannot renew the server's certificate yet"),
        }
    }

    /// Whether member accounts should require TLS. `None` leaves them unchanged.
    fn should_require_tls(&mut self) -> Option<bool> {
        if self.shared.db_tls.plaintext_allowed.load(Ordering::Relaxed) {
            return Some(false);
        }
        let (trust, others) = (self.engine.replication_tls(), self.other_members());
        let has_tls = self.shared.db_tls.view().is_some_and(|tls| tls.speaks);
        if has_tls && others.iter().all(|other| trust.is_verifying(*other)) {
            let since = *self.verifying_since.get_or_insert_with(Instant::now);
            return (since.elapsed() > SETTLE_TIME).then_some(true);
        }
        self.verifying_since = None;
        // Drop the requirement if any member cannot verify certificates. A member that has not replied is no reason to drop it,
        // because that member may well verify them.
        let older = others.iter().any(|other| trust.knows(*other) && !trust.is_verifying(*other));
        (older || others.iter().all(|other| trust.knows(*other))).then_some(false)
    }

    /// Requires TLS for members once all agents report their certificates, which shows that they also verify others.
    async fn enforce_tls(&mut self) {
        let Some(require) = self.should_require_tls() else { return };
        if !can_require_tls(&self.shared, &*self.engine)
            || self.last_requirement.is_some_and(|(last, at)| last == require && at.elapsed() < SETTLE_TIME)
        {
            return;
        }
        match self.engine.set_tls_required(self.shared.host(), require, SERVER_TIMEOUT).await {
            Ok(()) => self.last_requirement = Some((require, Instant::now())),
            Err(error) => {
                tracing::debug!(%error, require, "The TLS requirement for member accounts was not changed");
                sleep(RETRY_DELAY).await;
            }
        }
    }

    fn update_warnings(&self) {
        let mut warnings = Vec::new();
        let tls = self.shared.db_tls.view().filter(|tls| tls.known).unwrap_or_default();
        if !tls.trouble.is_empty() {
            warnings.push(tls.trouble.clone());
        } else if tls.known && !tls.named && self.engine.kind() == EngineKind::Mariadb {
            let advice = if tls.pin.is_empty() {
                "so other members cannot verify it: give it one that does, or restart it once"
            } else {
                "so other members can verify it only through their agents: give it one that does"
            };
            warnings.push(format!("its server's certificate does not name {}, {advice}", self.issuer.address));
        }
        let trust = self.engine.replication_tls();
        let older: Vec<String> = self
            .other_members()
            .iter()
            .filter(|other| trust.knows(**other) && !trust.is_verifying(**other))
            .map(ToString::to_string)
            .collect();
        if self.shared.serving.load(Ordering::Relaxed) && !older.is_empty() {
            warnings.push(format!(
                "replication may run without TLS until the agent of {} is upgraded: it does not verify other members' servers",
                older.join(", ")
            ));
        }
        self.shared.db_tls.set_warnings(warnings);
    }
}
