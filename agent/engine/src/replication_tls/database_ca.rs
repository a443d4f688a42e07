//! The CA with which clients verify every database server of a cluster.
//!
//! ```text
//!   server certificate ◄── member's CA, signed by the database CA     the path of clients
//!                      ◄── member's CA, self-signed                   the path of replicas
//! ```
//!
//! A server sends all three certificates. Replicas never trust the database CA, so they still refuse another member's certificate.

use std::io;
use std::path::Path;

use rcgen::SubjectPublicKeyInfo;
use regent_sys::file::write_private;
use regent_sys::fs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::authority::{ca_params, generate_ca};
use super::server_chain::to_pem;
use super::verifier::verify_chain;
use super::{Authority, Certificate, ServerChain};
use crate::config::Secret;

/// The file in the agent's directory that holds the CA's key and certificate.
const CA_FILE: &str = "database-ca.pem";
/// The name suffix of the CA that MySQL generates in a new data directory.
const MYSQL_CA_SUFFIX: &str = "_Auto_Generated_CA_Certificate";

/// Cross-signs the members' own CAs. Every member with a database holds a copy.
pub struct DatabaseCa {
    authority: Authority,
    pem: Secret,
}

impl DatabaseCa {
    pub fn generate() -> io::Result<Self> {
        Self::from_pem(&generate_ca("regent database CA", 1).map_err(io::Error::other)?)
    }

    /// Parses the key, followed by the certificate.
    pub fn from_pem(pem: &str) -> io::Result<Self> {
        Ok(Self { authority: Authority::read(pem).map_err(io::Error::other)?, pem: Secret::new(pem) })
    }

    /// The CA that is saved in `directory`, if there is one.
    pub fn load(directory: &Path) -> io::Result<Option<Self>> {
        match fs::read_to_string(directory.join(CA_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            pem => Self::from_pem(&pem?).map(Some),
        }
    }

    /// Saves the CA durably.
    pub fn save(&self, directory: &Path) -> io::Result<()> {
        write_private(&directory.join(CA_FILE), self.pem.reveal())
    }

    /// The CA's key and certificate, PEM, to be sent to another member.
    #[must_use]
    pub fn pem(&self) -> &Secret {
        &self.pem
    }

    /// The certificate that clients trust, PEM.
    #[must_use]
    pub fn certificate(&self) -> &str {
        self.authority.certificate()
    }

    /// Whether a client that trusts this CA accepts the server.
    #[must_use]
    pub fn verifies(&self, server: &ServerChain) -> bool {
        let Ok(anchor) = CertificateDer::from_pem_slice(self.certificate().as_bytes()) else { return false };
        server.chain.split_first().is_some_and(|(leaf, rest)| verify_chain(&anchor, leaf, rest, UnixTime::now()).is_ok())
    }

    /// Cross-signs: extends the chain of a certificate from [`Authority::issue`] so that it leads to this CA.
    pub fn endorse(&self, certificate: Certificate) -> io::Result<Certificate> {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(certificate.chain.as_bytes()).flatten().collect();
        let [leaf, root] = &chain[..] else { return Err(io::Error::other("expected a certificate and its CA")) };
        Ok(Certificate { chain: self.cross_signed_chain(leaf, root)?, ..certificate })
    }

    /// Cross-signs the CA that MySQL has generated, and returns the server's chain extended so that it leads to this CA. `None`
    /// if the user has supplied the certificate.
    #[must_use]
    pub fn endorse_generated(&self, server: &ServerChain) -> Option<String> {
        let root = server.root(UnixTime::now()).ok()?;
        subject(root).filter(|(name, _)| name.ends_with(MYSQL_CA_SUFFIX))?;
        self.cross_signed_chain(server.chain.first()?, root).ok()
    }

    fn cross_signed_chain(&self, leaf: &CertificateDer<'_>, root: &CertificateDer<'_>) -> io::Result<String> {
        let (name, key) = subject(root).ok_or_else(|| io::Error::other("cannot read the member's CA"))?;
        let mut params = ca_params(&name, 0);
        params.use_authority_key_identifier_extension = true;
        let cross_signed = params.signed_by(&key, &self.authority.issuer).map_err(io::Error::other)?;
        // OpenSSL follows the first issuer that matches, so the self-signed one comes last.
        Ok([to_pem(leaf), to_pem(cross_signed.der()), to_pem(root)].concat())
    }
}

/// Common name and public key.
fn subject(certificate: &CertificateDer<'_>) -> Option<(String, SubjectPublicKeyInfo)> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let name = parsed.subject().iter_common_name().next()?.as_str().ok()?.to_owned();
    Some((name, SubjectPublicKeyInfo::from_der(parsed.public_key().raw).ok()?))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn server_certificate_is_verified_by_the_database_ca_but_not_by_another_members_ca() {
        let ca = DatabaseCa::generate().unwrap();
        let members = [Authority::ephemeral().unwrap(), Authority::ephemeral().unwrap()];
        for (member, other) in [(&members[0], &members[1]), (&members[1], &members[0])] {
            let issued = ca.endorse(member.issue(&[], Duration::from_secs(3600)).unwrap()).unwrap();
            let server = ServerChain { chain: CertificateDer::pem_slice_iter(issued.chain.as_bytes()).flatten().collect() };
            assert!(ca.verifies(&server) && !DatabaseCa::generate().unwrap().verifies(&server));
            assert_eq!(server.identity("db").anchors, member.certificate());
            let other = CertificateDer::from_pem_slice(other.certificate().as_bytes()).unwrap();
            assert!(verify_chain(&other, &server.chain[0], &server.chain[1..], UnixTime::now()).is_err());
            assert_eq!(ca.endorse_generated(&server), None, "MySQL did not generate it");
        }
    }
}
