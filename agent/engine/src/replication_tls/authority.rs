//! A member's own CA, which signs only its database server's certificate. Its key never leaves the member. Others receive the
//! certificate and trust it at this member's address only. [`super::DatabaseCa`] cross-signs it for clients.

use std::io::{self};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType, date_time_ymd,
};
use regent_sys::file::write_private;
use regent_sys::fs;

use super::Certificate;
use crate::config::Secret;

const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";
/// Longer than any machine lives.
const CA_LIVES: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// Signs the server's certificates.
pub struct Authority {
    pub(super) issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

// === impl Authority ===

impl Authority {
    /// From its file, key and certificate; made where there is none, or none that can be read.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn open(file: &Path) -> io::Result<Self> {
        match fs::read_to_string(file) {
            Ok(text) => match Self::read(&text) {
                Ok(authority) => return Ok(authority),
                Err(error) => tracing::warn!(file = %file.display(), %error, "this server has no usable CA: creating a new one"),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let text = make().map_err(io::Error::other)?;
        write_private(file, &text)?;
        Self::read(&text).map_err(io::Error::other)
    }

    /// One that is gone with its process, for what keeps no server.
    ///
    /// # Errors
    /// It cannot be made.
    pub fn fleeting() -> io::Result<Self> {
        make().and_then(|text| Self::read(&text)).map_err(io::Error::other)
    }

    pub(super) fn read(text: &str) -> Result<Self, rcgen::Error> {
        let (key, certificate) = text.split_at(text.find(CERTIFICATE).unwrap_or(text.len()));
        let issuer = Issuer::from_ca_cert_pem(certificate, KeyPair::from_pem(key)?)?;
        Ok(Self { issuer, certificate: certificate.to_owned() })
    }

    /// By which its certificates are verified, PEM.
    #[must_use]
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// A new certificate for the server, which others reach by these names and addresses.
    ///
    /// # Errors
    /// A name cannot be in a certificate.
    pub fn issue(&self, hosts: &[String], lives: Duration) -> io::Result<Certificate> {
        let issue = || {
            let mut params = params("regent server", lives);
            for host in hosts {
                params.subject_alt_names.push(match host.parse() {
                    Ok(address) => SanType::IpAddress(address),
                    Err(_) => SanType::DnsName(Ia5String::try_from(host.clone())?),
                });
            }
            params.is_ca = IsCa::ExplicitNoCa;
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
            params.use_authority_key_identifier_extension = true;
            let key = KeyPair::generate()?;
            let signed = params.signed_by(&key, &self.issuer)?;
            let chain = format!("{}{}", signed.pem().replace('\r', ""), self.certificate);
            Ok::<_, rcgen::Error>(Certificate { chain, key: Secret::new(key.serialize_pem()) })
        };
        issue().map_err(io::Error::other)
    }
}

fn make() -> Result<String, rcgen::Error> {
    make_ca("regent server CA", 0)
}

/// Key and certificate of a CA with at most `depth` CAs below it.
pub(super) fn make_ca(name: &str, depth: u8) -> Result<String, rcgen::Error> {
    let key = KeyPair::generate()?;
    // Two that one server had after one another must not be taken for each other.
    let number: String = key.public_key_raw().iter().rev().take(8).map(|byte| format!("{byte:02x}")).collect();
    let certificate = ca_params(&format!("{name} {number}"), depth).self_signed(&key)?;
    Ok(format!("{}{}", key.serialize_pem(), certificate.pem()).replace('\r', ""))
}

pub(super) fn ca_params(name: &str, depth: u8) -> CertificateParams {
    let mut params = params(name, CA_LIVES);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(depth));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn params(name: &str, lives: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    params.distinguished_name = subject;
    // Clocks differ.
    params.not_before = date_time_ymd(2020, 1, 1);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs((now + lives).as_secs());
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_is_the_same_after_a_restart_and_another_when_its_file_is_lost() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("server-ca.pem");
        let first = Authority::open(&file).expect("a CA").certificate().to_owned();
        assert_eq!(Authority::open(&file).expect("the same").certificate(), first);
        fs::write(&file, "torn").expect("write");
        assert_ne!(Authority::open(&file).expect("another").certificate(), first);
    }
}
