//! Peer TLS: the agent's identity and trusted CAs.
//!
//! The name that counts is the URI in a certificate (see `regent-certs`): both sides read it from the verified certificate, never from
//! a message. The DNS name is there because rustls checks one.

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
    own: PeerName,
    configs: Arc<RwLock<Configs>>,
}

/// Where the certificate comes from.
#[derive(Debug)]
enum Source {
    /// CA, certificate, key.
    Files([PathBuf; 3]),
    /// Issued here, in memory.
    Issued { ca: PathBuf, ca_key: PathBuf, name: PeerName },
}

#[derive(Clone)]
struct Configs {
    /// Grows with each reload.
    edition: u64,
    view: Arc<CertificateView>,
    /// Whom we believe.
    anchors: Arc<[CertificateDer<'static>]>,
    server: Arc<ServerConfig>,
    /// For the API: a client may come without a certificate.
    api: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    /// For connections to whichever member listens at an address.
    stranger: Arc<ClientConfig>,
}

/// Certificates that cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read or is no PEM of the right kind.
    #[error("read {what} from {}: {reason}", .path.display())]
    Unreadable {
        /// What was expected.
        what: &'static str,
        /// Where.
        path: PathBuf,
        /// Why not.
        reason: String,
    },
    /// The certificate is not signed by the CA.
    #[error("{} is not signed by the CA in {}: use certificate and CA of the same cluster", .cert.display(), .ca.display())]
    WrongCa {
        /// The certificate.
        cert: PathBuf,
        /// The CA.
        ca: PathBuf,
    },
    /// The certificate is not valid today.
    #[error("{} is expired or not valid yet: renew it, or set this machine's clock", .0.display())]
    NotValidNow(PathBuf),
    /// The key is of another certificate.
    #[error("{} is not the key of {}: use a matching certificate and key", .key.display(), .cert.display())]
    WrongKey {
        /// The key.
        key: PathBuf,
        /// The certificate.
        cert: PathBuf,
    },
    /// The certificate does not say whose it is.
    #[error("{} has no name spiffe://regent/<cluster>/<member id>: create it with `regent certs`", .0.display())]
    NoName(PathBuf),
    /// After a reload the certificate names somebody else.
    #[error("{} now names {found}, this agent is {own}", .path.display())]
    OtherName {
        /// The certificate.
        path: PathBuf,
        /// Whom it names.
        found: PeerName,
        /// Who this agent is.
        own: PeerName,
    },
    /// It cannot be issued.
    #[error("issue this agent's certificate: {0}")]
    Issue(#[from] certs::CertsError),
    /// rustls refuses it.
    #[error("use {}: {reason}", .path.display())]
    Refused {
        /// The file.
        path: PathBuf,
        /// Why.
        reason: String,
    },
}

/// Makes ring the provider of this process, unless one is installed already.
pub fn install_provider() {
    let _ = rustls::crypto::ring::default_provider().install_default();
}

// === impl Tls ===

impl Tls {
    /// Loads the CA, the certificate and its key, and checks that they belong together and are valid now.
    ///
    /// # Errors
    ///
    /// See [`TlsError`]; each says which file and what to do.
    pub fn load(ca: &Path, cert: &Path, key: &Path) -> Result<Self, TlsError> {
        Self::from_source(Source::Files([ca.to_owned(), cert.to_owned(), key.to_owned()]))
    }

    /// Issues a certificate for `holder` in memory, with the CA's key.
    ///
    /// # Errors
    ///
    /// See [`TlsError`]: CA or key cannot be read, or do not belong together.
    pub fn issue(ca: &Path, ca_key: &Path, cluster: &str, holder: Holder) -> Result<Self, TlsError> {
        let name = PeerName { cluster: cluster.to_owned(), holder };
        Self::from_source(Source::Issued { ca: ca.to_owned(), ca_key: ca_key.to_owned(), name })
    }

    fn from_source(source: Source) -> Result<Self, TlsError> {
        install_provider();
        let (own, configs) = read(&source)?;
        Ok(Self { source: Arc::new(source), own, configs: Arc::new(RwLock::new(configs)) })
    }

    /// Reads the files again; new connections use them. On an error the old ones stay.
    ///
    /// # Errors
    ///
    /// As [`Tls::load`]; besides, the name must not change.
    pub fn reload(&self) -> Result<(), TlsError> {
        let (found, configs) = read(&self.source)?;
        if found != self.own {
            return Err(TlsError::OtherName { path: self.source.path().to_owned(), found, own: self.own.clone() });
        }
        if let Ok(mut slot) = self.configs.write() {
            let edition = slot.edition + 1;
            *slot = Configs { edition, ..configs };
        }
        Ok(())
    }

    /// The files that it is read from.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        match &*self.source {
            Source::Files(files) => files.to_vec(),
            Source::Issued { ca, ca_key, .. } => vec![ca.clone(), ca_key.clone()],
        }
    }

    /// What is told of it.
    #[must_use]
    pub fn view(&self) -> Arc<CertificateView> {
        self.current().view
    }

    /// Whom the own certificate names.
    #[must_use]
    pub fn own(&self) -> &PeerName {
        &self.own
    }

    /// The member that the own certificate names; `None` for `regentctl`.
    #[must_use]
    pub fn member(&self) -> Option<MemberId> {
        self.own.member()
    }

    /// For listeners: a client certificate of the same CA is required.
    #[must_use]
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current().server)
    }

    /// The same, with the number of its edition.
    pub(crate) fn server_edition(&self) -> (u64, Arc<ServerConfig>) {
        let current = self.current();
        (current.edition, current.server)
    }

    /// Changes with each reload: whoever was believed before is to be looked at again.
    #[must_use]
    pub fn edition(&self) -> u64 {
        self.configs.read().unwrap_or_else(std::sync::PoisonError::into_inner).edition
    }

    /// Whether a certificate that was believed at a handshake still is.
    ///
    /// # Errors
    ///
    /// In words: the CA was replaced, or the certificate has ended.
    pub fn check_peer(&self, chain: &[CertificateDer<'_>]) -> Result<(), String> {
        let checked = verify(&self.current().anchors, chain).map_err(|error| error.to_string());
        checked
            .map_err(|why| format!("this certificate is no longer trusted ({why}): use one signed by the cluster's current CA"))
    }

    /// For the API: clients may come without a certificate; one that they show must be of the same CA.
    #[must_use]
    pub fn api_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current().api)
    }

    /// For connections to other agents.
    #[must_use]
    pub fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current().client)
    }

    /// For connections to an address of which it is not known whose it is; the caller looks at [`Tls::peer_name`] afterwards.
    #[must_use]
    pub(crate) fn stranger_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current().stranger)
    }

    /// The name in the certificate of the other side of a finished handshake, if it is of this cluster.
    ///
    /// # Errors
    ///
    /// In words: there is no certificate, no name in it, or another cluster's.
    pub fn peer_name(&self, certificates: Option<&[CertificateDer<'_>]>) -> Result<PeerName, String> {
        let leaf = certificates.and_then(<[_]>::first).ok_or("the peer presented no certificate")?;
        let name = PeerName::of(leaf).ok_or("the peer's certificate has no name spiffe://regent/…")?;
        if name.cluster != self.own.cluster {
            return Err(format!("the peer is {name}, from another cluster than {}", self.own));
        }
        Ok(name)
    }

    fn current(&self) -> Configs {
        // A poisoned lock still holds a whole value.
        self.configs.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").field("own", &self.own).field("source", &self.source).finish_non_exhaustive()
    }
}

// === impl Source ===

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

    /// Certificate chain and key.
    fn pair(&self) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), TlsError> {
        match self {
            Self::Files([_, cert, key]) => {
                let private = PrivateKeyDer::from_pem_file(key).map_err(|error| unreadable("a private key", key, &error))?;
                Ok((certificates("a certificate", cert)?, private))
            }
            Self::Issued { ca, ca_key, name } => {
                let certs::Issued { chain, key } = certs::issue(ca, ca_key, name)?;
                Ok((chain, key))
            }
        }
    }

    /// The key does not fit the certificate.
    fn wrong_key(&self) -> TlsError {
        match self {
            Self::Files([_, cert, key]) => TlsError::WrongKey { key: key.clone(), cert: cert.clone() },
            Self::Issued { ca, ca_key, .. } => TlsError::WrongKey { key: ca_key.clone(), cert: ca.clone() },
        }
    }
}

fn read(source: &Source) -> Result<(PeerName, Configs), TlsError> {
    let (ca, cert) = (source.ca(), source.path());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let anchors = certificates("a CA certificate", ca)?;
    let (chain, private) = source.pair()?;
    check_chain(&anchors, &chain, ca, cert).map_err(|error| match (source, error) {
        // It was made this moment: the key is not the CA's.
        (Source::Issued { .. }, TlsError::WrongCa { .. }) => source.wrong_key(),
        (_, error) => error,
    })?;
    let own = chain.first().and_then(PeerName::of).ok_or_else(|| TlsError::NoName(cert.to_owned()))?;
    CertifiedKey::from_der(chain.clone(), private.clone_key(), &provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => source.wrong_key(),
        other => TlsError::Refused { path: cert.to_owned(), reason: other.to_string() },
    })?;

    let refused = |path: &Path, reason: String| TlsError::Refused { path: path.to_owned(), reason };
    let view = Arc::new(view(&anchors, &chain)?);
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
            .with_single_cert(chain.clone(), private.clone_key())
            .map_err(|error| refused(cert, error.to_string()))?;
        // Each session that could be resumed holds a caller's certificates: a third of a MB, to save a millisecond now and then.
        (config.session_storage, config.send_tls13_tickets) = (Arc::new(rustls::server::NoServerSessionStorage {}), 0);
        Ok::<_, TlsError>(Arc::new(config))
    };
    let (server, api) = (listener(verifier())?, listener(verifier().allow_unauthenticated())?);
    let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| refused(cert, error.to_string()))?
        .with_root_certificates(Arc::clone(&roots))
        .with_client_auth_cert(chain, private)
        .map_err(|error| refused(cert, error.to_string()))?;
    client.resumption = rustls::client::Resumption::disabled();
    let mut stranger = client.clone();
    stranger.dangerous().set_certificate_verifier(Arc::new(SignedBy::new(roots, &provider, names_member)));
    let anchors = anchors.into();
    Ok((own, Configs { edition: 0, view, anchors, server, api, client: Arc::new(client), stranger: Arc::new(stranger) }))
}

/// A newcomer knows addresses, not ids: any member's certificate is as good as another's.
fn names_member(certificate: &CertificateDer<'_>) -> bool {
    PeerName::of(certificate).is_some_and(|name| name.member().is_some())
}

/// What others may know of a certificate and of those whom its holder believes.
fn view(anchors: &[CertificateDer<'static>], chain: &[CertificateDer<'static>]) -> Result<CertificateView, TlsError> {
    let mut believes: Vec<String> = Vec::new();
    for anchor in anchors {
        let key = certs::key_of(anchor)?;
        if !believes.contains(&key) {
            believes.push(key);
        }
    }
    let (leaf, links) = (chain.first(), chain.get(1..).unwrap_or_default());
    let signed_by = leaf.and_then(|leaf| certs::signed_by(leaf, anchors.iter().chain(links))).unwrap_or_default();
    let ends = chain.iter().chain(anchors.first()).map(certs::ends).collect::<Result<Vec<_>, _>>()?;
    Ok(CertificateView { ends: ends.into_iter().min().unwrap_or_default(), signed_by, believes })
}

fn certificates(what: &'static str, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let read: Result<Vec<_>, _> = match CertificateDer::pem_file_iter(path) {
        Ok(found) => found.collect(),
        Err(error) => Err(error),
    };
    let found = read.map_err(|error| unreadable(what, path, &error))?;
    if found.is_empty() {
        return Err(TlsError::Unreadable { what, path: path.to_owned(), reason: "there is none".to_owned() });
    }
    Ok(found)
}

fn unreadable(what: &'static str, path: &Path, error: &dyn std::fmt::Display) -> TlsError {
    TlsError::Unreadable { what, path: path.to_owned(), reason: error.to_string() }
}

/// Checks a chain as a peer does.
fn verify(anchors: &[CertificateDer<'_>], chain: &[CertificateDer<'_>]) -> Result<(), webpki::Error> {
    let trusted = anchors.iter().map(webpki::anchor_from_trusted_cert).collect::<Result<Vec<_>, _>>()?;
    let (leaf, others) = chain.split_first().ok_or(webpki::Error::BadDer)?;
    let leaf = webpki::EndEntityCert::try_from(leaf)?;
    let (algorithms, usage) = (webpki::ALL_VERIFICATION_ALGS, webpki::KeyUsage::client_auth());
    leaf.verify_for_usage(algorithms, &trusted, others, UnixTime::now(), usage, None, None).map(drop)
}

/// Our own certificate as a peer would check it, so that a mistake shows at start and not at the first connection.
fn check_chain(anchors: &[CertificateDer<'_>], chain: &[CertificateDer<'_>], ca: &Path, cert: &Path) -> Result<(), TlsError> {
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
