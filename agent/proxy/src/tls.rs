//! TLS towards clients, servers and agents.

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use regent_certs::{PeerName, SignedBy};
use regent_proxyapi::{CERTIFICATE, Certificate, CertificateRequest, Trust};
use ring::digest::{SHA256, SHA384, SHA512, digest};
use rustls::client::Resumption;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_rustls::{TlsAcceptor, TlsConnector, client};
use x509_parser::oid_registry as oid;

use crate::agents::REQUEST_TIMEOUT;
use crate::args::{Args, host, host_name};
use crate::error::Result;
use crate::peer::Peer;
use crate::shared::Shared;

/// The maximum size of a TLS record sent to a client. libpq's asynchronous API can hang on a record that is larger than those of
/// PostgreSQL itself.
const RECORD_MAX: usize = 8192;
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
const REISSUE_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The certificate that clients see.
pub(crate) struct Identity {
    acceptor: TlsAcceptor,
    /// `tls-server-end-point` of RFC 5929, if the signature algorithm defines it.
    pub(crate) channel_binding: Option<Vec<u8>>,
}

impl Identity {
    fn new(chain: &str, key: &str) -> anyhow::Result<Self> {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<_, _>>()?;
        let channel_binding = channel_binding(chain.first().context("no certificate in PEM format")?);
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).context("no private key in PEM format")?;
        let builder = ServerConfig::builder_with_provider(default_provider().into()).with_safe_default_protocol_versions()?;
        let mut config = builder.with_no_client_auth().with_single_cert(chain, key)?;
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        config.max_fragment_size = Some(RECORD_MAX);
        config.send_tls13_tickets = 0;
        Ok(Self { acceptor: Arc::new(config).into(), channel_binding })
    }

    /// Loads the files of `--tls-cert` and `--tls-key`. Returns `None` unless both options are set.
    pub(crate) fn from_files(args: &Args) -> Option<anyhow::Result<Self>> {
        let (chain, key) = args.tls_cert.as_ref().zip(args.tls_key.as_ref())?;
        let load = || Self::new(&read_text(chain)?, &read_text(key)?);
        Some(load().with_context(|| format!("cannot use {} with {}", chain.display(), key.display())))
    }

    async fn from_agent(shared: &Shared) -> anyhow::Result<Self> {
        let mut hosts = shared.args.tls_host.clone();
        hosts.extend(["localhost", "127.0.0.1", "::1", &host_name()].into_iter().flat_map(host));
        hosts.extend(shared.args.client_addresses().filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
        hosts.sort();
        hosts.dedup();
        let route = shared.wait_for_route(|route| route.has_server().then(|| route.clone())).await;
        let issued: Certificate =
            shared.agents.call_any(&route, CERTIFICATE, &CertificateRequest { hosts }, REQUEST_TIMEOUT).await?;
        Self::new(&issued.chain, &issued.key)
    }

    pub(crate) async fn accept(&self, client: &mut Peer) -> Result<()> {
        client.start_tls(|stream| Box::pin(self.acceptor.accept(stream))).await
    }
}

/// Keeps the proxy's certificate current. The last good one stays in use after a failure.
pub(crate) async fn renew(shared: Arc<Shared>) {
    let mut backoff = RETRY_DELAY;
    loop {
        let (identity, pause) = match Identity::from_files(&shared.args) {
            Some(identity) => (identity, RELOAD_INTERVAL),
            None => (Identity::from_agent(&shared).await, REISSUE_INTERVAL),
        };
        match identity {
            Ok(identity) => {
                shared.tls_identity.send_replace(Some(Arc::new(identity)));
                backoff = RETRY_DELAY;
                sleep(pause).await;
            }
            Err(error) => {
                tracing::warn!(error = format!("{error:#}"), "Cannot get a certificate for clients");
                sleep(backoff).await;
                backoff = RELOAD_INTERVAL.min(backoff + RETRY_DELAY);
            }
        }
    }
}

/// Starts TLS, and verifies that the server is the member that `trust` describes.
pub(crate) async fn connect(server: &mut Peer, trust: &Trust) -> Result<()> {
    server.start_tls(|stream| async { Box::pin(handshake(stream, trust)).await.map_err(io::Error::other) }).await
}

async fn handshake(stream: TcpStream, trust: &Trust) -> anyhow::Result<client::TlsStream<TcpStream>> {
    let (verifier, pinned) = match trust {
        Trust::Ca(pem) => (signed_by(pem, |_| true)?, None),
        Trust::Certificate(pem) => {
            (SignedBy::insecure(&default_provider()), Some(CertificateDer::from_pem_slice(pem.as_bytes())?))
        }
        Trust::NoTls => bail!("the server offers no TLS that can be verified"),
    };
    let stream = TlsConnector::from(client_config(verifier)?).connect(unchecked_name(), stream).await?;
    let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    ensure!(pinned.is_none() || pinned.as_ref() == presented, "the server's certificate is not the one that its agent reports");
    Ok(stream)
}

pub(crate) fn agent_config(ca: &str) -> anyhow::Result<Arc<ClientConfig>> {
    client_config(signed_by(ca, |certificate| PeerName::of(certificate).is_none_or(|name| name.member().is_some()))?)
}

/// A placeholder server name. The CA identifies an agent or a server, so names are not compared.
pub(crate) fn unchecked_name() -> ServerName<'static> {
    Ipv4Addr::UNSPECIFIED.into()
}

#[allow(clippy::disallowed_methods, reason = "the administrator controls this file")]
pub(crate) fn read_text(path: &Path) -> anyhow::Result<String> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn signed_by(pem: &str, condition: fn(&CertificateDer<'_>) -> bool) -> anyhow::Result<SignedBy> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
    ensure!(!roots.is_empty(), "no CA certificate in PEM format");
    Ok(SignedBy::new(Arc::new(roots), &default_provider(), condition))
}

fn client_config(verifier: SignedBy) -> anyhow::Result<Arc<ClientConfig>> {
    let builder = ClientConfig::builder_with_provider(default_provider().into()).with_safe_default_protocol_versions()?;
    let mut config = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn channel_binding(certificate: &[u8]) -> Option<Vec<u8>> {
    let signature = x509_parser::parse_x509_certificate(certificate).ok()?.1.signature_algorithm.algorithm;
    let hashes = [
        ([oid::OID_PKCS1_SHA256WITHRSA, oid::OID_SIG_ECDSA_WITH_SHA256], &SHA256),
        ([oid::OID_PKCS1_SHA384WITHRSA, oid::OID_SIG_ECDSA_WITH_SHA384], &SHA384),
        ([oid::OID_PKCS1_SHA512WITHRSA, oid::OID_SIG_ECDSA_WITH_SHA512], &SHA512),
    ];
    let (_, hash) = hashes.iter().find(|(signatures, _)| signatures.contains(&signature))?;
    Some(digest(hash, certificate).as_ref().to_vec())
}
