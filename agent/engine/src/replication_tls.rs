//! TLS identity and trust between the members' database servers.
//!
//! ```text
//!   agent ── set_certificate ──► [ ReplicationTls ] ── start_files ──► data directory: certificate, key, peers' anchors
//!   other agents ── set_peer ──────►┘  └── trust, anchors ──► replication, clones, the agent's own sessions
//! ```
//!
//! Each server presents a certificate from its member's own CA ([`Authority`]) or from the user. MySQL generates its own CA and
//! certificate. Agents exchange the trust anchors over authenticated connections. So a certificate is trusted at one member's
//! address only, whatever names it contains.

mod authority;
mod database_ca;
mod forwarder;
mod greeting;
mod scram_guard;
mod server_chain;
mod tunnel;
mod verifier;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

pub use authority::Authority;
pub use database_ca::DatabaseCa;
use forwarder::{Destination, Forwarder};
pub(crate) use greeting::POSTGRES_SSL_REQUEST;
use regent_core::server_settings::canonical_name;
use regent_core::{EngineKind, MemberId, ServerTls};
use regent_supervisor::protocol::{FileContent, Rpc};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
pub use server_chain::ServerChain;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
pub(crate) use tunnel::Tunnel;
use verifier::TrustPolicy;

pub use crate::compat::names::replication_tls::*;
use crate::config::{Config, Secret};
use crate::error::{EngineError, Fault};
use crate::host::Host;

/// The error message when a server must be verified and cannot be.
pub(crate) const UNVERIFIED_SERVER_MESSAGE: &str =
    "this server cannot be verified yet, and no password is sent to an unverified server";

/// Timeout for writing files through the supervisor, including the wait while it handles another small request.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// A certificate with its chain, and its key; PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The server certificate comes first.
    pub chain: String,
    /// The private key. It never leaves the member.
    pub key: Secret,
}

/// The local server's certificate, and the TLS identities of the other members' servers.
#[derive(Default)]
pub struct ReplicationTls {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    local_certificate: Option<Certificate>,
    needs_host_names: bool,
    /// `None`: the peer's agent replied, but is too old to publish a TLS identity.
    peers: BTreeMap<MemberId, Option<ServerTls>>,
    /// The TLS identity with which the agent's own sessions verify the servers of the cluster at another site.
    other_site_identity: Option<ServerTls>,
    /// The trust anchors that are already in the running server's files.
    written_anchors: BTreeMap<MemberId, String>,
    source: Option<Source>,
    /// Whether member accounts require TLS. `None` until it is set.
    requires_tls: Option<bool>,
    /// The member whose server is reached by IP address because DNS is down.
    ip_fallback_member: Option<MemberId>,
    /// The tunnel for a receiver that cannot verify its primary by itself.
    forwarder: Option<Forwarder>,
    /// The runtime that the forwarder runs on. `None` means the runtime that is current when the forwarder opens.
    runtime: Option<Handle>,
}

/// The replication source, and how the receiver was configured to connect to it.
#[derive(Clone, Copy, Debug)]
struct Source {
    member: MemberId,
    trust: Trust,
    connects_by_ip: bool,
}

/// How to connect to and verify another member's server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trust {
    pub(crate) tls: bool,
    /// The server must present a certificate that its trust anchors verify.
    pub(crate) verified: bool,
    /// The certificate is also valid for the address in use.
    pub(crate) matches_host: bool,
    /// DNS is down, and the certificate has the host name but not the IP address.
    pub(crate) lacks_ip: bool,
    /// The replica's server cannot verify the certificate, so the agent accepts only the exact one that the peer's agent
    /// published.
    pub(crate) pinned: bool,
    /// The server must prove by SCRAM channel binding that it knows the password's verifier (PostgreSQL).
    pub(crate) channel_binding: bool,
}

impl ReplicationTls {
    /// Sets the certificate that the server presents from its next start, unless the user has configured one.
    pub fn set_certificate(&self, certificate: Certificate) {
        self.inner().local_certificate = Some(certificate);
    }

    #[must_use]
    pub fn certificate(&self) -> Option<Certificate> {
        self.inner().local_certificate.clone()
    }

    /// Makes MySQL present the agent's certificate from its next start, because the one that it generates names no host.
    pub fn require_host_names(&self) {
        self.inner().needs_host_names = true;
    }

    pub(crate) fn needs_host_names(&self) -> bool {
        self.inner().needs_host_names
    }

    /// Records the TLS identity of the server of `member`. `None`: its agent is too old to publish one.
    pub fn set_peer(&self, member: MemberId, identity: Option<ServerTls>) {
        let mut inner = self.inner();
        match identity {
            Some(tls) if !tls.known => {}
            identity => {
                inner.peers.insert(member, identity);
            }
        }
    }

    /// Records the TLS identity of another site's servers, for the agent's own sessions. Set the replication source separately
    /// with [`ReplicationTls::set_peer`], because the local server has only one CA file for its source.
    pub fn set_site(&self, identity: ServerTls) {
        self.inner().other_site_identity = Some(identity);
    }

    /// Whether [`ReplicationTls::set_peer`] has recorded anything for the member.
    #[must_use]
    pub fn knows(&self, member: MemberId) -> bool {
        self.inner().peers.contains_key(&member)
    }

    /// Whether the member's agent publishes a TLS identity, which means that it also verifies others.
    #[must_use]
    pub fn is_verifying(&self, member: MemberId) -> bool {
        self.inner().peers.get(&member).is_some_and(Option::is_some)
    }

    /// Records that the server now replicates from `member`, with the current trust settings.
    pub fn set_source(&self, member: MemberId) {
        let trust = self.trust(member);
        let mut inner = self.inner();
        inner.source = Some(Source { member, trust, connects_by_ip: inner.ip_fallback_member == Some(member) });
    }

    /// Whether the receiver must be reconfigured, because the trust in its source has changed or DNS is back.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        let Some(source) = self.inner().source else { return false };
        let by_ip = self.inner().ip_fallback_member == Some(source.member);
        self.trust(source.member) != source.trust || source.connects_by_ip && !by_ip
    }

    /// Writes new and changed trust anchors to the running server's files.
    ///
    /// # Errors
    /// The anchors were not written. A caller that needs them must not continue.
    pub async fn write_anchors(&self, host: &dyn Host) -> Result<(), EngineError> {
        let missing: Vec<(MemberId, String)> = {
            let inner = self.inner();
            let changed = inner.anchors().filter(|(member, anchors)| inner.written_anchors.get(member) != Some(*anchors));
            changed.map(|(member, anchors)| (member, anchors.clone())).collect()
        };
        if missing.is_empty() {
            return Ok(());
        }
        write(host, missing.iter().map(|(member, anchors)| anchors_file(*member, anchors)).collect()).await?;
        self.inner().written_anchors.extend(missing);
        Ok(())
    }

    /// The certificate, key and trust anchor files to write before a start ([`regent_supervisor::protocol::Start::files`]).
    pub(crate) fn start_files(&self, kind: EngineKind) -> Vec<FileContent> {
        let mut inner = self.inner();
        let known: BTreeMap<MemberId, String> = inner.anchors().map(|(member, anchors)| (member, anchors.clone())).collect();
        let is_used = kind != EngineKind::Mysql || inner.needs_host_names;
        let own = inner.local_certificate.iter().filter(|_| is_used).flat_map(|own| certificate_files(kind, own));
        let files = own.chain(known.iter().map(|(member, anchors)| anchors_file(*member, anchors))).collect();
        inner.written_anchors = known;
        files
    }

    /// Writes a new certificate to the running server's files. The server uses it after a reload.
    pub(crate) async fn renew(&self, host: &dyn Host, kind: EngineKind, certificate: Certificate) -> Result<(), EngineError> {
        write(host, certificate_files(kind, &certificate)).await?;
        self.set_certificate(certificate);
        Ok(())
    }

    pub(crate) fn trust(&self, member: MemberId) -> Trust {
        let inner = self.inner();
        let Some(Some(tls)) = inner.peers.get(&member) else { return Trust::default() };
        let verified = tls.speaks && !tls.anchors.is_empty();
        let matches_host = verified && tls.named;
        let lacks_ip = matches_host && !tls.numbered && inner.ip_fallback_member == Some(member);
        let pinned = tls.speaks && !tls.pin.is_empty();
        Trust {
            tls: tls.speaks,
            verified,
            matches_host: matches_host && !lacks_ip,
            lacks_ip,
            pinned,
            channel_binding: tls.speaks && tls.binds,
        }
    }

    /// Records that the server of `member` is reached by IP address, because DNS is down. `None` switches back to host names.
    pub fn set_ip_fallback(&self, member: Option<MemberId>) {
        self.inner().ip_fallback_member = member;
    }

    /// The member whose server is reached by IP address.
    #[must_use]
    pub fn ip_fallback(&self) -> Option<MemberId> {
        self.inner().ip_fallback_member
    }

    /// Returns a local port that forwards to a server which the agent verifies on the receiver's behalf. `None` if the receiver
    /// can verify the server itself, or if the agent cannot either.
    pub(crate) fn forward(
        self: &Arc<Self>,
        kind: EngineKind,
        member: MemberId,
        (host, port): (&str, u16),
    ) -> io::Result<Option<u16>> {
        if !self.trust(member).needs_tunnel() {
            self.inner().forwarder = None;
            return Ok(None);
        }
        let to = Destination { kind, member, host: host.to_owned(), port };
        let mut inner = self.inner();
        if let Some(forwarder) = inner.forwarder.as_ref().filter(|forwarder| forwarder.forwards_to(&to)) {
            return Ok(Some(forwarder.port()));
        }
        let runtime = inner.runtime.clone().unwrap_or_else(Handle::current);
        let forwarder = Forwarder::open(self, to, &runtime)?;
        let port = forwarder.port();
        inner.forwarder = Some(forwarder);
        Ok(Some(port))
    }

    /// Runs forwarded replication traffic on `runtime`, apart from the agent's event loop.
    pub fn set_runtime(&self, runtime: Handle) {
        self.inner().runtime = Some(runtime);
    }

    /// The member that the server replicates from.
    pub(crate) fn source(&self) -> Option<MemberId> {
        self.inner().source.map(|source| source.member)
    }

    /// The trust anchors of the member's server, PEM. `None` if it has none.
    pub(crate) fn anchors(&self, member: MemberId) -> Option<String> {
        let inner = self.inner();
        inner.anchors().find(|(known, _)| *known == member).map(|(_, anchors)| anchors.clone())
    }

    /// A tunnel for the agent's own sessions to the member's server. `None` if the server cannot be verified.
    pub(crate) fn tunnel(&self, kind: EngineKind, member: MemberId, host: &str, port: u16) -> Option<Tunnel> {
        Some(Tunnel::new(kind, (host, port), self.trust_policy(member)?, self.certificate()?))
    }

    fn trust_policy(&self, member: MemberId) -> Option<TrustPolicy> {
        let inner = self.inner();
        let site = inner.other_site_identity.as_ref().filter(|_| member.is_source());
        let tls = site.or_else(|| inner.peers.get(&member)?.as_ref())?;
        if tls.anchors.is_empty() {
            return CertificateDer::from_pem_slice(tls.pin.as_bytes()).ok().map(TrustPolicy::Pinned);
        }
        let anchors: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(tls.anchors.as_bytes()).collect();
        anchors.ok().map(TrustPolicy::Anchors)
    }

    pub(crate) fn requires_tls(&self) -> Option<bool> {
        self.inner().requires_tls
    }

    pub(crate) fn require_tls(&self, required: bool) {
        self.inner().requires_tls = Some(required);
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for ReplicationTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicationTls").field("peers", &self.inner().peers.keys().collect::<Vec<_>>()).finish_non_exhaustive()
    }
}

impl Trust {
    /// Whether the agent must verify the server on the receiver's behalf.
    pub(crate) fn needs_tunnel(self) -> bool {
        self.lacks_ip || self.pinned
    }
}

impl Inner {
    fn anchors(&self) -> impl Iterator<Item = (MemberId, &String)> {
        let all = self.peers.iter().filter_map(|(member, tls)| Some((*member, &tls.as_ref()?.anchors)));
        all.filter(|(_, anchors)| !anchors.is_empty())
    }
}

/// The file names of the certificate and key in the data directory. A clone never includes the key: PostgreSQL skips `pgsql_tmp*`
/// files, and MySQL and MariaDB copy only their own files.
pub(crate) const POSTGRES_FILES: [&str; 2] = ["pgsql_tmp.regent.pem", "pgsql_tmp.regent.key"];
const MYSQL_FAMILY_FILES: [&str; 2] = ["regent-server.pem", "regent-server.key"];

fn certificate_files(kind: EngineKind, own: &Certificate) -> Vec<FileContent> {
    let [chain, key] = match kind {
        EngineKind::Postgres => POSTGRES_FILES,
        EngineKind::Mysql | EngineKind::Mariadb => MYSQL_FAMILY_FILES,
    };
    let file = |path: &str, text: &str| FileContent { path: path.into(), text: text.to_owned() };
    vec![file(key, own.key.reveal()), file(chain, &own.chain)]
}

fn anchors_file(member: MemberId, anchors: &str) -> FileContent {
    FileContent { path: anchors_name(member).into(), text: anchors.to_owned() }
}

fn anchors_name(member: MemberId) -> String {
    format!("regent-{member}.pem")
}

/// The file with the trust anchors of a member's server, as the local server sees it.
pub(crate) fn anchors_path(data_dir: &Path, member: MemberId) -> PathBuf {
    data_dir.join(anchors_name(member))
}

/// The arguments that give MySQL or MariaDB the agent's certificate, unless the user has configured one.
pub(crate) fn certificate_arguments(config: &Config) -> Vec<String> {
    // The server accepts abbreviated option names and the `loose` prefix, so match those spellings too.
    let is_tls_option = |name: &str| {
        let name = canonical_name(name);
        let name = name.trim_start_matches("loose_");
        ["ssl_ca", "ssl_capath", "ssl_cert", "ssl_key"].iter().any(|full| name.len() > 4 && full.starts_with(name))
    };
    if config.wire.certificate().is_none() || config.server_settings.iter().any(|(name, _)| is_tls_option(name)) {
        return Vec::new();
    }
    let [chain, key] = MYSQL_FAMILY_FILES.map(|name| config.data_dir.join(name));
    vec![format!("--ssl-cert={}", chain.display()), format!("--ssl-key={}", key.display())]
}

/// Reads the certificate chain that the local server presents to clients.
pub(crate) async fn read_chain(kind: EngineKind, port: u16, deadline: Duration) -> Result<ServerChain, EngineError> {
    const ACTION: &str = "inspect the server's certificate";
    match tokio::time::timeout(deadline, ServerChain::fetch(kind, port)).await {
        Err(_) => Err(EngineError::new(ACTION, Fault::Timeout, "no answer in time")),
        Ok(Err(error)) => Err(EngineError::new(ACTION, Fault::Unreachable, error.to_string())),
        Ok(Ok(chain)) => Ok(chain),
    }
}

/// Writes files while the server runs. Retries, because the supervisor handles one such request at a time and may be probing the
/// disk.
pub(crate) async fn write(host: &dyn Host, files: Vec<FileContent>) -> Result<(), EngineError> {
    let until = Instant::now() + WRITE_TIMEOUT;
    loop {
        match host.call_supervisor(Rpc::Write { files: files.clone() }, WRITE_TIMEOUT).await {
            Ok(_) => return Ok(()),
            Err(error) if error.fault == Fault::Tool && Instant::now() < until => sleep(WRITE_RETRY_DELAY).await,
            Err(error) => return Err(EngineError { doing: "write a certificate", fault: Fault::Refused, ..error }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    fn identity(anchors: &str) -> Option<ServerTls> {
        Some(ServerTls { known: true, speaks: true, anchors: anchors.to_owned(), ..ServerTls::default() })
    }

    #[test]
    fn receiver_tls_config_is_outdated_when_peer_tls_appears_or_disappears_but_not_on_renewal() {
        let registry = ReplicationTls::default();
        registry.set_peer(MemberId(1), None);
        registry.set_source(MemberId(1));
        assert!(!registry.is_outdated());
        registry.set_peer(MemberId(1), Some(ServerTls::default()));
        assert!(!registry.is_outdated(), "the peer's TLS settings are not known yet");
        registry.set_peer(MemberId(1), identity("a"));
        assert!(registry.is_outdated());
        registry.set_source(MemberId(1));
        registry.set_peer(MemberId(1), identity("b"));
        assert!(!registry.is_outdated(), "the receiver reads the file when it connects again");
        registry.set_peer(MemberId(1), None);
        assert!(registry.is_outdated(), "the peer's agent was downgraded");
    }

    #[test]
    fn certificate_without_ip_address_needs_a_tunnel_only_while_dns_is_down() {
        let registry = ReplicationTls::default();
        let tls = |has_ip| Some(ServerTls { named: true, numbered: has_ip, ..identity("a").expect("build the TLS identity") });
        for (has_ip, by_ip, tunneled) in
            [(false, None, false), (false, Some(1), true), (true, Some(1), false), (false, Some(2), false)]
        {
            registry.set_peer(MemberId(1), tls(has_ip));
            registry.set_ip_fallback(by_ip.map(MemberId));
            let trust = registry.trust(MemberId(1));
            assert_eq!((trust.lacks_ip, trust.matches_host), (tunneled, !tunneled), "{has_ip} {by_ip:?}");
        }
        // Return to the host name even if the certificate has the IP address, which may later belong to another pod.
        registry.set_peer(MemberId(1), tls(true));
        registry.set_ip_fallback(Some(MemberId(1)));
        registry.set_source(MemberId(1));
        assert!(!registry.is_outdated());
        registry.set_ip_fallback(None);
        assert!(registry.is_outdated(), "the receiver can connect directly again");
    }

    #[test]
    fn user_certificate_takes_precedence() {
        let arguments = |settings: &[(&str, &str)]| {
            let config = config(settings);
            config.wire.set_certificate(Certificate { chain: "c".to_owned(), key: Secret::new("k") });
            certificate_arguments(&config)
        };
        assert_eq!(
            arguments(&[("ssl_cipher", "x")]),
            ["--ssl-cert=/data/regent-server.pem", "--ssl-key=/data/regent-server.key"]
        );
        for name in ["ssl_cert", "ssl-key", "loose-ssl-ca", "ssl_ce"] {
            assert_eq!(arguments(&[(name, "x")]), Vec::<String>::new(), "{name}");
        }
        assert_eq!(certificate_arguments(&config(&[])), Vec::<String>::new(), "a temporary server gets no TLS arguments");
    }
}
