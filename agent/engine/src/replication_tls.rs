//! TLS identity and trust between the members' database servers.
//!
//! ```text
//!   agent ── certify ──► [ Wire ] ── start_files ──► data directory: own certificate and key, anchors of the others
//!   other agents ── learn ──►┘  └── trust, anchors ──► receivers, copies, the agent's own sessions
//! ```
//!
//! Each server presents a certificate from its member's own CA ([`Authority`]) or from the user. MySQL generates its own CA and
//! certificate. Agents exchange the trust anchors over authenticated connections. So a certificate is trusted at one member's
//! address only, whatever names it contains.

mod authority;
mod bridge;
mod carrier;
mod database_ca;
mod greeting;
mod scram_guard;
mod shown;
mod verifier;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

pub use authority::Authority;
pub(crate) use bridge::Tunnel;
use carrier::{Carrier, Destination};
pub use database_ca::DatabaseCa;
pub(crate) use greeting::POSTGRES_REQUEST;
use regent_core::server_settings::plain_name;
use regent_core::{EngineKind, MemberId, ServerTls};
use regent_supervisor::protocol::{Ask, FileContent};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
pub use shown::Shown;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use verifier::TrustPolicy;

use crate::config::{Config, Secret};
use crate::error::{EngineError, Fault};
use crate::host::Host;

/// Said where a server must be verified, and cannot be.
pub(crate) const UNVERIFIED: &str = "this server cannot be verified yet, and no password is sent to an unverified server";

/// A file is written within this; another small request may be before it.
const WRITE: Duration = Duration::from_secs(2);
const WRITE_AGAIN: Duration = Duration::from_millis(20);

/// A certificate with its chain, and its key; PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The server's own first.
    pub chain: String,
    /// Its private key; leaves the member never.
    pub key: Secret,
}

/// What one member's server shows, and what is known of the others.
#[derive(Default)]
pub struct ReplicationTls {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    own: Option<Certificate>,
    /// `None`: its agent answered and tells nothing (an older one).
    peers: BTreeMap<MemberId, Option<ServerTls>>,
    /// By what all servers of another site are known, to whom the agent goes itself.
    site: Option<ServerTls>,
    /// The anchors that are in the files of the server that runs.
    written: BTreeMap<MemberId, String>,
    /// Whom the server receives from, and what the receiver was told of it.
    followed: Option<Followed>,
    /// Whether members are let in by TLS only; `None`: not said yet.
    demands: Option<bool>,
    /// Whose server is reached by its number, for no name server answers.
    by_number: Option<MemberId>,
    /// The way of a receiver that cannot verify its primary by itself.
    carrier: Option<Carrier>,
    /// Where that runs.
    traffic: Option<Handle>,
}

/// Whom the server receives from, and what the receiver was told of it.
#[derive(Clone, Copy, Debug)]
struct Followed {
    member: MemberId,
    trust: Trust,
    /// By the number of its address.
    by_number: bool,
}

/// How another member's server is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trust {
    /// By TLS.
    pub(crate) tls: bool,
    /// It must prove with its certificate whose it is.
    pub(crate) verified: bool,
    /// The certificate also names the address.
    pub(crate) named: bool,
    /// It would, did a name server answer.
    pub(crate) unnumbered: bool,
    /// The agents know it, and no receiver can verify it.
    pub(crate) pinned: bool,
    /// It must prove that it knows the password's verifier (PostgreSQL).
    pub(crate) binds: bool,
}

// === impl ReplicationTls ===

impl ReplicationTls {
    /// The certificate that the server shows from its next start on, where people have given it none.
    pub fn certify(&self, certificate: Certificate) {
        self.inner().own = Some(certificate);
    }

    /// See [`ReplicationTls::certify`].
    #[must_use]
    pub fn certificate(&self) -> Option<Certificate> {
        self.inner().own.clone()
    }

    /// By what the server of `member` is known; `None`: its agent is older and tells nothing.
    pub fn learn(&self, member: MemberId, told: Option<ServerTls>) {
        let mut inner = self.inner();
        match told {
            Some(tls) if !tls.known => {}
            told => {
                inner.peers.insert(member, told);
            }
        }
    }

    /// By what any server of another site is known to the agent's own sessions. What the own server receives by is [`ReplicationTls::learn`]ed apart:
    /// it has one file for the one that it receives from.
    pub fn learn_site(&self, told: ServerTls) {
        self.inner().site = Some(told);
    }

    /// Whether anything was heard of that server yet.
    #[must_use]
    pub fn knows(&self, member: MemberId) -> bool {
        self.inner().peers.contains_key(&member)
    }

    /// Whether its agent tells how its server is verified, and so verifies others.
    #[must_use]
    pub fn is_verifying(&self, member: MemberId) -> bool {
        self.inner().peers.get(&member).is_some_and(Option::is_some)
    }

    /// The server receives from this member, by what is known of it now.
    pub fn follows(&self, member: MemberId) {
        let trust = self.trust(member);
        let mut inner = self.inner();
        inner.followed = Some(Followed { member, trust, by_number: inner.by_number == Some(member) });
    }

    /// Whether more, or less, is known by now of whom it receives from, or a name server answers again.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        let Some(followed) = self.inner().followed else { return false };
        let by_number = self.inner().by_number == Some(followed.member);
        self.trust(followed.member) != followed.trust || followed.by_number && !by_number
    }

    /// Writes what the files of the running server lack of what is known.
    ///
    /// # Errors
    /// It is not there: whoever needs it must not go on.
    pub async fn settle(&self, host: &dyn Host) -> Result<(), EngineError> {
        let missing: Vec<(MemberId, String)> = {
            let inner = self.inner();
            let known = inner.anchors().filter(|(member, anchors)| inner.written.get(member) != Some(*anchors));
            known.map(|(member, anchors)| (member, anchors.clone())).collect()
        };
        if missing.is_empty() {
            return Ok(());
        }
        write(host, missing.iter().map(|(member, anchors)| anchors_file(*member, anchors)).collect()).await?;
        self.inner().written.extend(missing);
        Ok(())
    }

    /// For [`regent_supervisor::protocol::Start::files`].
    pub(crate) fn start_files(&self, kind: EngineKind) -> Vec<FileContent> {
        let mut inner = self.inner();
        let known: BTreeMap<MemberId, String> = inner.anchors().map(|(member, anchors)| (member, anchors.clone())).collect();
        let own = inner.own.iter().flat_map(|own| own_files(kind, own));
        let files = own.chain(known.iter().map(|(member, anchors)| anchors_file(*member, anchors))).collect();
        inner.written = known;
        files
    }

    /// Gives the running server's files another certificate; it reads them when it is told to.
    pub(crate) async fn renew(&self, host: &dyn Host, kind: EngineKind, certificate: Certificate) -> Result<(), EngineError> {
        write(host, own_files(kind, &certificate)).await?;
        self.certify(certificate);
        Ok(())
    }

    pub(crate) fn trust(&self, member: MemberId) -> Trust {
        let inner = self.inner();
        let Some(Some(tls)) = inner.peers.get(&member) else { return Trust::default() };
        let verified = tls.speaks && !tls.anchors.is_empty();
        let named = verified && tls.named;
        let unnumbered = named && !tls.numbered && inner.by_number == Some(member);
        let pinned = tls.speaks && !tls.pin.is_empty();
        Trust { tls: tls.speaks, verified, named: named && !unnumbered, unnumbered, pinned, binds: tls.speaks && tls.binds }
    }

    /// No name server answers, so this member's server is reached by its number; `None`: by its name, as ever.
    pub fn go_by_number(&self, member: Option<MemberId>) {
        self.inner().by_number = member;
    }

    /// Whose server is.
    #[must_use]
    pub fn goes_by_number(&self) -> Option<MemberId> {
        self.inner().by_number
    }

    /// The port on this machine by which a receiver reaches a server that it cannot verify by itself: the agent does in its place. `None`:
    /// the receiver can, or nobody.
    ///
    /// # Errors
    /// There is no port, or nothing to verify by.
    pub(crate) fn carry(
        self: &Arc<Self>,
        kind: EngineKind,
        member: MemberId,
        (host, port): (&str, u16),
    ) -> io::Result<Option<u16>> {
        if !self.trust(member).is_carried() {
            self.inner().carrier = None;
            return Ok(None);
        }
        let to = Destination { kind, member, host: host.to_owned(), port };
        let mut inner = self.inner();
        if let Some(carrier) = inner.carrier.as_ref().filter(|carrier| carrier.goes(&to)) {
            return Ok(Some(carrier.port()));
        }
        let traffic = inner.traffic.clone().unwrap_or_else(Handle::current);
        let carrier = Carrier::open(self, to, &traffic)?;
        let port = carrier.port();
        inner.carrier = Some(carrier);
        Ok(Some(port))
    }

    /// What is carried for receivers runs here, and not beside the agent's decisions.
    pub fn carry_on(&self, traffic: Handle) {
        self.inner().traffic = Some(traffic);
    }

    /// Whom the server receives from.
    pub(crate) fn source(&self) -> Option<MemberId> {
        self.inner().followed.map(|followed| followed.member)
    }

    /// The certificates by which that server is verified, PEM; `None` where it cannot be.
    pub(crate) fn anchors(&self, member: MemberId) -> Option<String> {
        let inner = self.inner();
        inner.anchors().find(|(known, _)| *known == member).map(|(_, anchors)| anchors.clone())
    }

    /// The way of the agent's own sessions to that server; `None` where it cannot be verified.
    pub(crate) fn way(&self, kind: EngineKind, member: MemberId, host: &str, port: u16) -> Option<Tunnel> {
        Some(Tunnel::new(kind, (host, port), self.believes(member)?, self.certificate()?))
    }

    fn believes(&self, member: MemberId) -> Option<TrustPolicy> {
        let inner = self.inner();
        let site = inner.site.as_ref().filter(|_| member.is_outside());
        let tls = site.or_else(|| inner.peers.get(&member)?.as_ref())?;
        if tls.anchors.is_empty() {
            return CertificateDer::from_pem_slice(tls.pin.as_bytes()).ok().map(TrustPolicy::One);
        }
        let anchors: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(tls.anchors.as_bytes()).collect();
        anchors.ok().map(TrustPolicy::Anchors)
    }

    pub(crate) fn demands(&self) -> Option<bool> {
        self.inner().demands
    }

    pub(crate) fn set_demands(&self, demands: bool) {
        self.inner().demands = Some(demands);
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for ReplicationTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Wire").field("peers", &self.inner().peers.keys().collect::<Vec<_>>()).finish_non_exhaustive()
    }
}

// === impl Trust ===

impl Trust {
    /// Whether the agent verifies it in a receiver's place.
    pub(crate) fn is_carried(self) -> bool {
        self.unnumbered || self.pinned
    }
}

// === impl Inner ===

impl Inner {
    fn anchors(&self) -> impl Iterator<Item = (MemberId, &String)> {
        let told = self.peers.iter().filter_map(|(member, tls)| Some((*member, &tls.as_ref()?.anchors)));
        told.filter(|(_, anchors)| !anchors.is_empty())
    }
}

/// Certificate and key, in the data directory. PostgreSQL's copies leave out whatever is called so, and MariaDB's take only what is
/// theirs: a key stays where it was made.
pub(crate) const POSTGRES_FILES: [&str; 2] = ["pgsql_tmp.regent.pem", "pgsql_tmp.regent.key"];
const MARIADB_FILES: [&str; 2] = ["regent-server.pem", "regent-server.key"];

fn own_files(kind: EngineKind, own: &Certificate) -> Vec<FileContent> {
    let [chain, key] = match kind {
        EngineKind::Postgres => POSTGRES_FILES,
        EngineKind::Mariadb => MARIADB_FILES,
        EngineKind::Mysql => return Vec::new(),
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

/// The file with the anchors of a member's server, as the own server sees it.
pub(crate) fn anchors_path(data_dir: &Path, member: MemberId) -> PathBuf {
    data_dir.join(anchors_name(member))
}

/// For MariaDB: the certificate that it shows, where people have given it none.
pub(crate) fn mariadb_arguments(config: &Config) -> Vec<String> {
    // Servers take a beginning of a name, and some prefixes.
    let theirs = |name: &str| {
        let name = plain_name(name);
        let name = name.trim_start_matches("loose_");
        ["ssl_ca", "ssl_capath", "ssl_cert", "ssl_key"].iter().any(|own| name.len() > 4 && own.starts_with(name))
    };
    if config.wire.certificate().is_none() || config.server_settings.iter().any(|(name, _)| theirs(name)) {
        return Vec::new();
    }
    let [chain, key] = MARIADB_FILES.map(|name| config.data_dir.join(name));
    vec![format!("--ssl-cert={}", chain.display()), format!("--ssl-key={}", key.display())]
}

/// Looks what a server on this machine shows to its clients.
pub(crate) async fn look(kind: EngineKind, port: u16, deadline: Duration) -> Result<Shown, EngineError> {
    const DOING: &str = "inspect the server's certificate";
    match tokio::time::timeout(deadline, Shown::by(kind, port)).await {
        Err(_) => Err(EngineError::new(DOING, Fault::Timeout, "no answer in time")),
        Ok(Err(error)) => Err(EngineError::new(DOING, Fault::Unreachable, error.to_string())),
        Ok(Ok(shown)) => Ok(shown),
    }
}

/// Beside a running server. The supervisor does one such thing at a time: the disk's probe may be under way.
pub(crate) async fn write(host: &dyn Host, files: Vec<FileContent>) -> Result<(), EngineError> {
    let until = Instant::now() + WRITE;
    loop {
        match host.ask(Ask::Write { files: files.clone() }, WRITE).await {
            Ok(_) => return Ok(()),
            Err(error) if error.fault == Fault::Tool && Instant::now() < until => sleep(WRITE_AGAIN).await,
            Err(error) => return Err(EngineError { doing: "write a certificate", fault: Fault::Refused, ..error }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    fn told(anchors: &str) -> Option<ServerTls> {
        Some(ServerTls { known: true, speaks: true, anchors: anchors.to_owned(), ..ServerTls::default() })
    }

    #[test]
    fn a_stream_is_outdated_when_its_primary_becomes_known_and_not_when_its_certificate_is_renewed() {
        let wire = ReplicationTls::default();
        wire.learn(MemberId(1), None);
        wire.follows(MemberId(1));
        assert!(!wire.is_outdated());
        wire.learn(MemberId(1), Some(ServerTls::default()));
        assert!(!wire.is_outdated(), "its server was not asked yet");
        wire.learn(MemberId(1), told("a"));
        assert!(wire.is_outdated());
        wire.follows(MemberId(1));
        wire.learn(MemberId(1), told("b"));
        assert!(!wire.is_outdated(), "the receiver reads the file when it connects again");
        wire.learn(MemberId(1), None);
        assert!(wire.is_outdated(), "its agent went back to an older version");
    }

    #[test]
    fn a_certificate_without_the_number_is_in_the_way_only_while_no_name_server_answers() {
        let wire = ReplicationTls::default();
        let tls = |numbered| Some(ServerTls { named: true, numbered, ..told("a").expect("told") });
        for (numbered, by_number, carried) in
            [(false, None, false), (false, Some(1), true), (true, Some(1), false), (false, Some(2), false)]
        {
            wire.learn(MemberId(1), tls(numbered));
            wire.go_by_number(by_number.map(MemberId));
            let trust = wire.trust(MemberId(1));
            assert_eq!((trust.unnumbered, trust.named), (carried, !carried), "{numbered} {by_number:?}");
        }
        // Also where the certificate has the number: an address may be another pod's tomorrow.
        wire.learn(MemberId(1), tls(true));
        wire.go_by_number(Some(MemberId(1)));
        wire.follows(MemberId(1));
        assert!(!wire.is_outdated());
        wire.go_by_number(None);
        assert!(wire.is_outdated(), "the receiver can go by itself again");
    }

    #[test]
    fn peoples_own_certificate_stays_in_force() {
        let given = |settings: &[(&str, &str)]| {
            let config = config(settings);
            config.wire.certify(Certificate { chain: "c".to_owned(), key: Secret::new("k") });
            mariadb_arguments(&config)
        };
        assert_eq!(given(&[("ssl_cipher", "x")]), ["--ssl-cert=/data/regent-server.pem", "--ssl-key=/data/regent-server.key"]);
        for name in ["ssl_cert", "ssl-key", "loose-ssl-ca", "ssl_ce"] {
            assert_eq!(given(&[(name, "x")]), Vec::<String>::new(), "{name}");
        }
        assert_eq!(mariadb_arguments(&config(&[])), Vec::<String>::new(), "a private server has none");
    }
}
