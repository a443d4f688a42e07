//! The certificate chain that a server presents, whether Regent, MySQL or the user created it. The agent derives from it the
//! trust anchors that it publishes to other members.

use std::io;
use std::time::Duration;

use pem::{EncodeConfig, LineEnding, Pem};
use regent_core::{EngineKind, ServerTls};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::verifier::{TrustPolicy, client_config, verify_chain};
use super::{Authority, greeting};

const NO_TLS_MESSAGE: &str = "its server does not offer TLS, so other members cannot verify it: restart it once, or remove the \
     setting that disables TLS (ssl, skip_ssl, tls_version)";
const OLD_FORMAT_MESSAGE: &str = "its server's certificate has an obsolete format (X.509 version 1), so other members cannot \
     verify it: install a version 3 certificate";
const EXPIRED_MESSAGE: &str = "its server's certificate has expired: renew it";
const NO_ROOT_MESSAGE: &str = "its server's certificate chain lacks the CA, so other members can verify it only through their \
     agents: append the CA's certificate to the ssl_cert file (PostgreSQL: ssl_cert_file)";

/// The server certificate, followed by its issuers. Empty if the server does not offer TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerChain {
    pub(super) chain: Vec<CertificateDer<'static>>,
}

impl ServerChain {
    /// Reads the chain from the server on 127.0.0.1, without logging in.
    pub(super) async fn fetch(kind: EngineKind, port: u16) -> io::Result<Self> {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        if !greeting::request_tls(kind, &mut stream).await? {
            return Ok(Self::default());
        }
        let name = ServerName::try_from("regent-server").map_err(io::Error::other)?;
        let config = client_config(TrustPolicy::Any).map_err(io::Error::other)?;
        let mut stream = TlsConnector::from(config).connect(name, stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        // PostgreSQL logs an error for a connection that ends without a TLS closure.
        let _closed = stream.shutdown().await;
        Ok(Self { chain })
    }

    /// The TLS identity to publish to other members, which reach the server at `host`.
    #[must_use]
    pub fn identity(&self, host: &str) -> ServerTls {
        let mut tls = ServerTls { known: true, ..ServerTls::default() };
        let Some(leaf) = self.chain.first() else {
            NO_TLS_MESSAGE.clone_into(&mut tls.trouble);
            return tls;
        };
        (tls.speaks, tls.binds) = (true, supports_channel_binding(leaf));
        if webpki::EndEntityCert::try_from(leaf).is_err() {
            OLD_FORMAT_MESSAGE.clone_into(&mut tls.trouble);
            return tls;
        }
        tls.named = self.matches_host(host);
        match self.root(UnixTime::now()) {
            Ok(root) => tls.anchors = to_pem(root),
            Err(reason) => {
                reason.clone_into(&mut tls.trouble);
                tls.pin = to_pem(leaf);
            }
        }
        tls
    }

    #[must_use]
    pub fn matches_host(&self, host: &str) -> bool {
        let Some(Ok(parsed)) = self.chain.first().map(webpki::EndEntityCert::try_from) else { return false };
        let name = ServerName::try_from(host.trim_start_matches('[').trim_end_matches(']'));
        name.is_ok_and(|name| parsed.verify_is_valid_for_subject_name(&name).is_ok())
    }

    /// The server certificate without its issuers, PEM. Empty if there is none.
    #[must_use]
    pub fn pin(&self) -> String {
        self.chain.first().map(to_pem).unwrap_or_default()
    }

    #[must_use]
    pub fn is_issued_by(&self, authority: &Authority) -> bool {
        let Ok(anchor) = CertificateDer::from_pem_slice(authority.certificate().as_bytes()) else { return false };
        self.chain.last().is_some_and(|last| *last == anchor)
    }

    /// Whether the chain will fail verification after `time`.
    #[must_use]
    pub fn expires_within(&self, time: Duration) -> bool {
        let then = UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs()) + time);
        self.root(then).is_err()
    }

    /// The root that verifies the server certificate. It is self-signed, as OpenSSL requires when servers verify each other.
    pub(super) fn root(&self, now: UnixTime) -> Result<&CertificateDer<'static>, &'static str> {
        let Some((leaf, intermediates)) = self.chain.split_first() else { return Err(NO_TLS_MESSAGE) };
        let mut reason = NO_ROOT_MESSAGE;
        for root in self.chain.iter().rev().filter(|certificate| is_self_signed(certificate)) {
            match verify_chain(root, leaf, intermediates, now) {
                Ok(()) => return Ok(root),
                Err(webpki::Error::CertExpired { .. }) => reason = EXPIRED_MESSAGE,
                Err(_) => {}
            }
        }
        Err(reason)
    }
}

fn is_self_signed(certificate: &CertificateDer<'_>) -> bool {
    webpki::EndEntityCert::try_from(certificate).is_ok_and(|parsed| parsed.issuer() == parsed.subject())
}

pub(super) fn to_pem(certificate: &CertificateDer<'_>) -> String {
    pem::encode_config(&Pem::new("CERTIFICATE", certificate.to_vec()), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// OIDs of Ed25519, Ed448 and RSA-PSS. They name no hash, which PostgreSQL needs for SCRAM channel binding.
const ALGORITHMS_WITHOUT_HASH: [&[u8]; 3] =
    [&[0x2B, 0x65, 0x70], &[0x2B, 0x65, 0x71], &[0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 0x01, 0x01, 0x0A]];

/// Whether the signature algorithm names a hash.
fn supports_channel_binding(certificate: &[u8]) -> bool {
    // A certificate is a sequence of the signed data, the algorithm (a sequence that starts with its OID) and the signature.
    let algorithm = der_value(certificate).and_then(|all| all.get(der_size(all)?..)).and_then(der_value).and_then(der_value);
    algorithm.is_some_and(|algorithm| !ALGORITHMS_WITHOUT_HASH.contains(&algorithm))
}

/// The contents of the first DER element.
fn der_value(der: &[u8]) -> Option<&[u8]> {
    let (header, length) = der_lengths(der)?;
    der.get(header..header + length)
}

/// The size of the first DER element, including its header.
fn der_size(der: &[u8]) -> Option<usize> {
    der_lengths(der).map(|(header, length)| header + length)
}

/// The header length and content length of the first DER element.
fn der_lengths(der: &[u8]) -> Option<(usize, usize)> {
    let first = usize::from(*der.get(1)?);
    if first < 0x80 {
        return Some((2, first));
    }
    let digits = der.get(2..2 + (first - 0x80)).filter(|digits| digits.len() <= 3)?;
    Some((2 + digits.len(), digits.iter().fold(0, |length, digit| (length << 8) | usize::from(*digit))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn parse(chain: &str) -> ServerChain {
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
        ServerChain { chain: chain.expect("certificates") }
    }

    fn authority() -> (tempfile::TempDir, Authority) {
        let dir = tempfile::tempdir().expect("a directory");
        let authority = Authority::open(&dir.path().join("ca.pem")).expect("a CA");
        (dir, authority)
    }

    #[test]
    fn member_certificate_is_verified_by_the_member_ca() {
        let (_dir, authority) = authority();
        let issued = authority.issue(&["db1".to_owned(), "10.0.0.1".to_owned()], DAY).expect("a certificate");
        let chain = parse(&issued.chain);
        let tls = chain.identity("db1");
        assert_eq!((tls.anchors.as_str(), tls.trouble.as_str()), (authority.certificate(), ""));
        assert!(tls.speaks && tls.binds && tls.named && chain.identity("10.0.0.1").named && !chain.identity("db2").named);
        assert!(chain.is_issued_by(&authority) && !chain.expires_within(DAY / 2) && chain.expires_within(DAY * 2));
    }

    #[test]
    fn unverifiable_certificate_reports_the_remedy() {
        let (_dir, authority) = authority();
        let issued = authority.issue(&[], DAY).expect("a certificate");
        let leaf = issued.chain.split_inclusive("-----END CERTIFICATE-----\n").next().expect("the leaf certificate");
        let tls = parse(leaf).identity("db1");
        assert!(tls.speaks && tls.anchors.is_empty() && tls.trouble.contains("append the CA's"), "{tls:?}");
        assert_eq!(tls.pin, leaf, "the leaf certificate is pinned");
        let tls = ServerChain::default().identity("db1");
        assert!(!tls.speaks && tls.trouble.contains("restart it once"), "{tls:?}");
    }
}
