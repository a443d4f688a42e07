//! The certificate chain that a server presents, whatever its origin. The published trust anchors derive from it.

use std::io;
use std::time::Duration;

use pem::{EncodeConfig, LineEnding, Pem};
use regent_core::{EngineKind, ServerTls};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::verifier::{TrustPolicy, client, vouches};
use super::{Authority, greeting};

const NO_TLS: &str = "its server does not offer TLS, so other members cannot verify it: restart it once, or remove the \
     setting that disables TLS (ssl, skip_ssl, tls_version)";
const OLD_FORM: &str = "its server's certificate has an obsolete format (X.509 version 1), so other members cannot \
     verify it: install a version 3 certificate";
const ENDED: &str = "its server's certificate has expired: renew it";
const NO_ROOT: &str = "its server's certificate chain lacks the CA, so other members can verify it only through their \
     agents: append the CA's certificate to the ssl_cert file (PostgreSQL: ssl_cert_file)";

/// The server's own certificate, then its chain; nothing where it speaks no TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shown {
    pub(super) chain: Vec<CertificateDer<'static>>,
}

// === impl Shown ===

impl Shown {
    /// As a client of the server on 127.0.0.1 sees it; nobody logs in.
    pub(super) async fn by(kind: EngineKind, port: u16) -> io::Result<Self> {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        if !greeting::ask(kind, &mut stream).await? {
            return Ok(Self::default());
        }
        let name = ServerName::try_from("regent-server").map_err(io::Error::other)?;
        let config = client(TrustPolicy::Anybody).map_err(io::Error::other)?;
        let stream = TlsConnector::from(config).connect(name, stream).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        Ok(Self { chain: chain.to_vec() })
    }

    /// What other members are told, who reach the server at `host`.
    #[must_use]
    pub fn judge(&self, host: &str) -> ServerTls {
        let mut told = ServerTls { known: true, ..ServerTls::default() };
        let Some(own) = self.chain.first() else {
            NO_TLS.clone_into(&mut told.trouble);
            return told;
        };
        (told.speaks, told.binds) = (true, can_be_bound(own));
        if webpki::EndEntityCert::try_from(own).is_err() {
            OLD_FORM.clone_into(&mut told.trouble);
            return told;
        }
        told.named = self.names(host);
        match self.root(UnixTime::now()) {
            Ok(root) => told.anchors = text(root),
            Err(why) => {
                why.clone_into(&mut told.trouble);
                told.pin = text(own);
            }
        }
        told
    }

    /// Whether the certificate is valid for `host`.
    #[must_use]
    pub fn names(&self, host: &str) -> bool {
        let Some(Ok(parsed)) = self.chain.first().map(webpki::EndEntityCert::try_from) else { return false };
        let name = ServerName::try_from(host.trim_start_matches('[').trim_end_matches(']'));
        name.is_ok_and(|name| parsed.verify_is_valid_for_subject_name(&name).is_ok())
    }

    /// The server's own certificate alone, PEM; empty where it shows none.
    #[must_use]
    pub fn pin(&self) -> String {
        self.chain.first().map(text).unwrap_or_default()
    }

    /// Whether this member's own CA has signed it.
    #[must_use]
    pub fn is_of(&self, authority: &Authority) -> bool {
        let Ok(anchor) = CertificateDer::from_pem_slice(authority.certificate().as_bytes()) else { return false };
        self.chain.last().is_some_and(|last| *last == anchor)
    }

    /// Whether it is of no use any more when so much time has passed.
    #[must_use]
    pub fn ends_within(&self, time: Duration) -> bool {
        let then = UnixTime::since_unix_epoch(Duration::from_secs(UnixTime::now().as_secs()) + time);
        self.root(then).is_err()
    }

    /// The certificate that vouches for the server's own. It signs itself: OpenSSL, by which servers verify each other, wants that.
    pub(super) fn root(&self, now: UnixTime) -> Result<&CertificateDer<'static>, &'static str> {
        let Some((own, others)) = self.chain.split_first() else { return Err(NO_TLS) };
        let mut why = NO_ROOT;
        for root in self.chain.iter().rev().filter(|certificate| signs_itself(certificate)) {
            match vouches(root, own, others, now) {
                Ok(()) => return Ok(root),
                Err(webpki::Error::CertExpired { .. }) => why = ENDED,
                Err(_) => {}
            }
        }
        Err(why)
    }
}

fn signs_itself(certificate: &CertificateDer<'_>) -> bool {
    webpki::EndEntityCert::try_from(certificate).is_ok_and(|parsed| parsed.issuer() == parsed.subject())
}

pub(super) fn text(certificate: &CertificateDer<'_>) -> String {
    pem::encode_config(&Pem::new("CERTIFICATE", certificate.to_vec()), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// Ed25519, Ed448 and RSA-PSS say no hash, by which PostgreSQL would bind a password's proof to the certificate.
const WITHOUT_HASH: [&[u8]; 3] =
    [&[0x2B, 0x65, 0x70], &[0x2B, 0x65, 0x71], &[0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 0x01, 0x01, 0x0A]];

/// Whether the signature on it has a hash of its own.
fn can_be_bound(certificate: &[u8]) -> bool {
    // A sequence of what is signed, the algorithm (a sequence that begins with its number) and the signature.
    let algorithm = value(certificate).and_then(|all| all.get(whole(all)?..)).and_then(value).and_then(value);
    algorithm.is_some_and(|algorithm| !WITHOUT_HASH.contains(&algorithm))
}

/// The value of the first thing in DER.
fn value(der: &[u8]) -> Option<&[u8]> {
    let (header, length) = lengths(der)?;
    der.get(header..header + length)
}

/// The bytes that it takes.
fn whole(der: &[u8]) -> Option<usize> {
    lengths(der).map(|(header, length)| header + length)
}

fn lengths(der: &[u8]) -> Option<(usize, usize)> {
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

    fn shown(chain: &str) -> Shown {
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
        Shown { chain: chain.expect("certificates") }
    }

    fn authority() -> (tempfile::TempDir, Authority) {
        let dir = tempfile::tempdir().expect("a directory");
        let authority = Authority::open(&dir.path().join("ca.pem")).expect("a CA");
        (dir, authority)
    }

    #[test]
    fn a_members_own_certificate_is_verified_by_its_own_ca() {
        let (_dir, authority) = authority();
        let made = authority.issue(&["db1".to_owned(), "10.0.0.1".to_owned()], DAY).expect("a certificate");
        let shown = shown(&made.chain);
        let told = shown.judge("db1");
        assert_eq!((told.anchors.as_str(), told.trouble.as_str()), (authority.certificate(), ""));
        assert!(told.speaks && told.binds && told.named && shown.judge("10.0.0.1").named && !shown.judge("db2").named);
        assert!(shown.is_of(&authority) && !shown.ends_within(DAY / 2) && shown.ends_within(DAY * 2));
    }

    #[test]
    fn a_certificate_that_nothing_verifies_tells_the_remedy() {
        let (_dir, authority) = authority();
        let made = authority.issue(&[], DAY).expect("a certificate");
        let alone = made.chain.split_inclusive("-----END CERTIFICATE-----\n").next().expect("the first");
        let told = shown(alone).judge("db1");
        assert!(told.speaks && told.anchors.is_empty() && told.trouble.contains("append the CA's"), "{told:?}");
        assert_eq!(told.pin, alone, "its agent vouches for it");
        let told = Shown::default().judge("db1");
        assert!(!told.speaks && told.trouble.contains("restart it once"), "{told:?}");
    }
}
