//! Peer TLS: the agent's identity and trusted CAs.
//!
//! A peer's identity is the URI in its certificate (see `regent-certs`). Both sides read it from the verified certificate, never
//! from a message. The DNS name exists only because rustls checks one.

use std::path::{Path, PathBuf};
use std::sync::{Arc, RwLock};

pub use regent_certs as certs;
use regent_core::MemberId;
use regent_core::view::CertificateView;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{ClientCertVerifierBuilder, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use regent_certs::SignedBy;
pub use regent_certs::{Holder, PeerName};

/// The certificates of an agent, loaded and checked.
#[derive(Clone)]
pub struct Tls {
    source: Arc<Source>,
    own_name: PeerName,
    configs: Arc<RwLock<Configs>>,
}

/// Where the certificate comes from.
#[derive(Debug)]
enum Source {
    /// The paths of the CA, the certificate and the key.
    Files([PathBuf; 3]),
    /// The agent issues its own certificate in memory, with the CA's key.
    Issued { ca: PathBuf, ca_key: PathBuf, name: PeerName },
}

#[derive(Clone)]
struct Configs {
    /// Grows with each reload.
    revision: u64,
    view: Arc<CertificateView>,
    /// The trusted CAs.
    anchors: Arc<[CertificateDer<'static>]>,
    server: Arc<ServerConfig>,
    /// For the API, where client certificates are optional.
    api: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    /// For connections to whichever member listens at an address.
    any_member: Arc<ClientConfig>,
}

/// Certificates that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read, or is not the expected kind of PEM.
    #[error("read {what} from {}: {reason}", .path.display())]
    Unreadable {
        /// What the file should contain, such as "a private key".
        what: &'static str,
        path: PathBuf,
        reason: String,
    },
    #[error("{} is not signed by the CA in {}: use certificate and CA of the same cluster", .cert.display(), .ca.display())]
    WrongCa { cert: PathBuf, ca: PathBuf },
    #[error("{} is expired or not valid yet: renew it, or set this machine's clock", .0.display())]
    NotValidNow(PathBuf),
    #[error("{} is not the key of {}: use a matching certificate and key", .key.display(), .cert.display())]
    WrongKey { key: PathBuf, cert: PathBuf },
    #[error("{} has no name spiffe://regent/<cluster>/<member id>: create it with `regent certs`", .0.display())]
    NoName(PathBuf),
    /// The reloaded certificate has another identity.
    #[error("{} now names {found}, this agent is {own}", .path.display())]
    OtherName { path: PathBuf, found: PeerName, own: PeerName },
    #[error("issue this agent's certificate: {0}")]
    Issue(#[from] certs::CertsError),
    /// rustls rejects the certificate or key.
    #[error("use {}: {reason}", .path.display())]
    Refused { path: PathBuf, reason: String },
}

/// Installs `ring` as the process's rustls crypto provider, unless one is installed already.
pub fn install_provider() {
    let _ = rustls::crypto::ring::default_provider().install_default();
}

impl Tls {
    /// Loads the CA, the certificate and its key, and checks that they belong together and are valid now.
    pub fn load(ca: &Path, cert: &Path, key: &Path) -> Result<Self, TlsError> {
        Self::from_source(Source::Files([ca.to_owned(), cert.to_owned(), key.to_owned()]))
    }

    /// Issues a certificate for `holder` in memory, with the CA's key.
    ///
    /// # Errors
    ///
    /// The CA or its key cannot be read, or they do not match.
    pub fn issue(ca: &Path, ca_key: &Path, cluster: &str, holder: Holder) -> Result<Self, TlsError> {
        let name = PeerName { cluster: cluster.to_owned(), holder };
        Self::from_source(Source::Issued { ca: ca.to_owned(), ca_key: ca_key.to_owned(), name })
    }

    fn from_source(source: Source) -> Result<Self, TlsError> {
        install_provider();
        let (own, configs) = load_configs(&source)?;
        Ok(Self { source: Arc::new(source), own_name: own, configs: Arc::new(RwLock::new(configs)) })
    }

    /// Reloads the certificate files for new connections. After an error, the previous certificates stay in use.
    ///
    /// # Errors
    ///
    /// Like [`Tls::load`], and also if the identity has changed.
    pub fn reload(&self) -> Result<(), TlsError> {
        let (found, configs) = load_configs(&self.source)?;
        if found != self.own_name {
            return Err(TlsError::OtherName { path: self.source.path().to_owned(), found, own: self.own_name.clone() });
        }
        if let Ok(mut slot) = self.configs.write() {
            let revision = slot.revision + 1;
            *slot = Configs { revision, ..configs };
        }
        Ok(())
    }

    /// The files that a reload reads.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        match &*self.source {
            Source::Files(files) => files.to_vec(),
            Source::Issued { ca, ca_key, .. } => vec![ca.clone(), ca_key.clone()],
        }
    }

    /// The certificate's status: expiry, issuer and trusted CAs.
    #[must_use]
    pub fn view(&self) -> Arc<CertificateView> {
        self.current().view
    }

    /// The identity in this agent's certificate.
    #[must_use]
    pub fn own(&self) -> &PeerName {
        &self.own_name
    }

    /// The member ID in the certificate; `None` for `regentctl`.
    #[must_use]
    pub fn member(&self) -> Option<MemberId> {
        self.own_name.member()
    }

    /// For listeners: a client certificate of the same CA is required.
    #[must_use]
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current().server)
    }

    pub(crate) fn server_config_with_revision(&self) -> (u64, Arc<ServerConfig>) {
        let current = self.current();
        (current.revision, current.server)
    }

    /// A counter that grows with each reload of the certificates. When it changes, connected peers must be verified again.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.configs.read().unwrap_or_else(std::sync::PoisonError::into_inner).revision
    }

    /// Checks that a certificate accepted at an earlier handshake is still trusted.
    ///
    /// # Errors
    ///
    /// The CA was replaced, or the certificate has expired.
    pub fn check_peer(&self, chain: &[CertificateDer<'_>]) -> Result<(), String> {
        let checked = verify(&self.current().anchors, chain).map_err(|error| error.to_string());
        checked.map_err(|error| {
            format!("this certificate is no longer trusted ({error}): use one signed by the cluster's current CA")
        })
    }

    /// For the API. Client certificates are optional, but must be signed by the same CA.
    #[must_use]
    pub fn api_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current().api)
    }

    /// For connections to other agents.
    #[must_use]
    pub fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current().client)
    }

    /// For an address whose member ID is unknown. The caller must check [`Tls::peer_name`] afterwards.
    #[must_use]
    pub(crate) fn any_member_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current().any_member)
    }

    /// The peer's identity after a completed handshake.
    ///
    /// # Errors
    ///
    /// The certificate is missing, has no Regent name, or belongs to another cluster.
    pub fn peer_name(&self, certificates: Option<&[CertificateDer<'_>]>) -> Result<PeerName, String> {
        let leaf = certificates.and_then(<[_]>::first).ok_or("the peer presented no certificate")?;
        let name = PeerName::of(leaf).ok_or("the peer's certificate has no name spiffe://regent/…")?;
        if name.cluster != self.own_name.cluster {
            return Err(format!("the peer is {name}, from another cluster than {}", self.own_name));
        }
        Ok(name)
    }

    fn current(&self) -> Configs {
        // A poisoned lock still holds a consistent value.
        self.configs.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").field("own", &self.own_name).field("source", &self.source).finish_non_exhaustive()
    }
}

impl Source {
    /// The file to name in messages about the certificate.
    fn path(&self) -> &Path {
        match self {
            Self::Files([_, cert, _]) => cert,
            Self::Issued { ca, .. } => ca,
        }
    }

    fn ca(&self) -> &Path {
        match self {
            Self::Files([ca, ..]) | Self::Issued { ca, .. } => ca,
        }
    }

    fn chain_and_key(&self) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
        match self {
            Self::Files([_, cert, key]) => {
                let private_key = PrivateKeyDer::from_pem_file(key).map_err(|error| unreadable("a private key", key, &error))?;
                Ok((read_certificates("a certificate", cert)?, private_key))
            }
            Self::Issued { ca, ca_key, name } => {
                let certs::Issued { chain, key } = certs::issue(ca, ca_key, name)?;
                Ok((chain, key))
            }
        }
    }

    fn wrong_key_error(&self) -> TlsError {
        match self {
            Self::Files([_, cert, key]) => TlsError::WrongKey { key: key.clone(), cert: cert.clone() },
            Self::Issued { ca, ca_key, .. } => TlsError::WrongKey { key: ca_key.clone(), cert: ca.clone() },
        }
    }
}

fn load_configs(source: &Source) -> Result<(PeerName, Configs), TlsError> {
    let (ca, cert) = (source.ca(), source.path());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let anchors = read_certificates("a CA certificate", ca)?;
    let (chain, private_key) = source.chain_and_key()?;
    check_own_chain(&anchors, &chain, ca, cert).map_err(|error| match (source, error) {
        // The certificate was just issued, so the signing key does not belong to the CA.
        (Source::Issued { .. }, TlsError::WrongCa { .. }) => source.wrong_key_error(),
        (_, error) => error,
    })?;
    let own = chain.first().and_then(PeerName::of).ok_or_else(|| TlsError::NoName(cert.to_owned()))?;
    CertifiedKey::from_der(chain.clone(), private_key.clone_key(), &provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => source.wrong_key_error(),
        other => TlsError::Refused { path: cert.to_owned(), reason: other.to_string() },
    })?;

    let refused = |path: &Path, reason: String| TlsError::Refused { path: path.to_owned(), reason };
    let view = Arc::new(certificate_status(&anchors, &chain)?);
    let mut roots = RootCertStore::empty();
    for anchor in anchors.iter().cloned() {
        roots.add(anchor).map_err(|error| refused(ca, error.to_string()))?;
    }
    let roots = Arc::new(roots);
    let verifier = || WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
    let listener = |verifier: ClientCertVerifierBuilder| {
        let verifier = verifier.build().map_err(|error| refused(ca, error.to_string()))?;
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| refused(cert, error.to_string()))?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), private_key.clone_key())
            .map_err(|error| refused(cert, error.to_string()))?;
        // Disable session resumption. Its cache of client certificates takes a third of a MB, and would only save a millisecond
        // on an occasional reconnect.
        (config.session_storage, config.send_tls13_tickets) = (Arc::new(rustls::server::NoServerSessionStorage {}), 0);
        Ok::<_, TlsError>(Arc::new(config))
    };
    let (server, api) = (listener(verifier())?, listener(verifier().allow_unauthenticated())?);
    let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| refused(cert, error.to_string()))?
        .with_root_certificates(Arc::clone(&roots))
        .with_client_auth_cert(chain, private_key)
        .map_err(|error| refused(cert, error.to_string()))?;
    client.resumption = rustls::client::Resumption::disabled();
    let mut any_member = client.clone();
    any_member.dangerous().set_certificate_verifier(Arc::new(SignedBy::new(roots, &provider, is_member_certificate)));
    let anchors = anchors.into();
    Ok((own, Configs { revision: 0, view, anchors, server, api, client: Arc::new(client), any_member: Arc::new(any_member) }))
}

/// Whether the certificate names a member, whatever its ID. A joining member accepts any such certificate, because it knows the
/// members' addresses but not their IDs.
fn is_member_certificate(certificate: &CertificateDer<'_>) -> bool {
    PeerName::of(certificate).is_some_and(|name| name.member().is_some())
}

/// The public status of a certificate and of the CAs that its holder trusts.
fn certificate_status(
    anchors: &[CertificateDer<'static>],
    chain: &[CertificateDer<'static>],
) -> Result<CertificateView, TlsError> {
    let mut trusted: Vec<String> = Vec::new();
    for anchor in anchors {
        let key = certs::key_fingerprint(anchor)?;
        if !trusted.contains(&key) {
            trusted.push(key);
        }
    }
    let (leaf, cross) = (chain.first(), chain.get(1..).unwrap_or_default());
    let signed_by = leaf.and_then(|leaf| certs::signed_by(leaf, anchors.iter().chain(cross))).unwrap_or_default();
    let expiries = chain.iter().chain(anchors.first()).map(certs::expires_at).collect::<Result<Vec<_>, _>>()?;
    Ok(CertificateView { ends: expiries.into_iter().min().unwrap_or_default(), signed_by, believes: trusted })
}

fn read_certificates(what: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let parsed: Result<Vec<_>, _> = match CertificateDer::pem_file_iter(path) {
        Ok(found) => found.collect(),
        Err(error) => Err(error),
    };
    let found = parsed.map_err(|error| unreadable(what, path, &error))?;
    if found.is_empty() {
        return Err(TlsError::Unreadable { what, path: path.to_owned(), reason: "there is none".to_owned() });
    }
    Ok(found)
}

fn unreadable(what: &'static str, path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError::Unreadable { what, path: path.to_owned(), reason: error.to_string() }
}

/// Verifies a certificate chain against the trusted CAs, as a peer's TLS handshake would.
fn verify(anchors: &[CertificateDer<'_>], chain: &[CertificateDer<'_>]) -> Result<(), webpki::Error> {
    let trusted = anchors.iter().map(webpki::anchor_from_trusted_cert).collect::<Result<Vec<_>, _>>()?;
    let (leaf, others) = chain.split_first().ok_or(webpki::Error::BadDer)?;
    let leaf = webpki::EndEntityCert::try_from(leaf)?;
    let (algorithms, usage) = (webpki::ALL_VERIFICATION_ALGS, webpki::KeyUsage::client_auth());
    leaf.verify_for_usage(algorithms, &trusted, others, UnixTime::now(), usage, None, None).map(drop)
}

/// Verifies this agent's certificate as a peer would, so that a mistake shows at startup and not at the first connection.
fn check_own_chain(anchors: &[CertificateDer<'_>], chain: &[CertificateDer<'_>], ca: &Path, cert: &Path) -> Result<(), TlsError> {
    match verify(anchors, chain) {
        Ok(()) => Ok(()),
        Err(webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. }) => {
            Err(TlsError::NotValidNow(cert.to_owned()))
        }
        Err(webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey) => {
            Err(TlsError::WrongCa { cert: cert.to_owned(), ca: ca.to_owned() })
        }
        Err(error) => Err(TlsError::Refused { path: cert.to_owned(), reason: error.to_string() }),
    }
}

#[cfg(test)]
mod tests;
