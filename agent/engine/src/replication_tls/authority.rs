//! A member's own CA, which signs only its database server's certificate. The key never leaves the member. Other members receive
//! the CA certificate and trust it at this member's address only. [`super::DatabaseCa`] cross-signs the CA for clients.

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

const PEM_HEADER: &str = "-----BEGIN CERTIFICATE-----";
/// Long enough that a CA does not expire during the life of its machine.
const CA_LIFETIME: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

/// Signs the server's certificates.
pub struct Authority {
    pub(super) issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

impl Authority {
    /// Loads the key and certificate from `file`. Creates a new CA if the file is missing or malformed.
    pub fn open(file: &Path) -> io::Result<Self> {
        match fs::read_to_string(file) {
            Ok(text) => match Self::read(&text) {
                Ok(authority) => return Ok(authority),
                Err(error) => tracing::warn!(file = %file.display(), %error, "this server has no usable CA: creating a new one"),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        let text = generate().map_err(io::Error::other)?;
        write_private(file, &text)?;
        Self::read(&text).map_err(io::Error::other)
    }

    /// An in-memory CA, for a process that has no permanent server.
    pub fn ephemeral() -> io::Result<Self> {
        generate().and_then(|text| Self::read(&text)).map_err(io::Error::other)
    }

    pub(super) fn read(text: &str) -> Result<Self, rcgen::Error> {
        let (key, certificate) = text.split_at(text.find(PEM_HEADER).unwrap_or(text.len()));
        let issuer = Issuer::from_ca_cert_pem(certificate, KeyPair::from_pem(key)?)?;
        Ok(Self { issuer, certificate: certificate.to_owned() })
    }

    /// The CA certificate, PEM.
    #[must_use]
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Issues a server certificate for these host names and IP addresses.
    ///
    /// # Errors
    /// A host name is not valid in a certificate.
    pub fn issue(&self, hosts: &[String], lifetime: Duration) -> io::Result<Certificate> {
        let issue = || {
            let mut params = params("regent server", lifetime);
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

fn generate() -> Result<String, rcgen::Error> {
    generate_ca("regent server CA", 0)
}

/// Generates a CA that allows at most `depth` levels of CAs below it. Returns its key followed by its certificate, PEM.
pub(super) fn generate_ca(name: &str, depth: u8) -> Result<String, rcgen::Error> {
    let key = KeyPair::generate()?;
    // Successive CAs of one server must have different names, so append part of the public key.
    let suffix = hex::encode(key.public_key_raw().iter().rev().take(8).copied().collect::<Vec<u8>>());
    let certificate = ca_params(&format!("{name} {suffix}"), depth).self_signed(&key)?;
    Ok(format!("{}{}", key.serialize_pem(), certificate.pem()).replace('\r', ""))
}

pub(super) fn ca_params(name: &str, depth: u8) -> CertificateParams {
    let mut params = params(name, CA_LIFETIME);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(depth));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn params(name: &str, lifetime: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, name);
    params.distinguished_name = subject;
    // Backdated to tolerate clock skew.
    params.not_before = date_time_ymd(2020, 1, 1);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs((now + lifetime).as_secs());
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_survives_restart_and_is_replaced_if_its_file_is_corrupt() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("server-ca.pem");
        let first = Authority::open(&file).expect("a CA").certificate().to_owned();
        assert_eq!(Authority::open(&file).expect("reopen the CA").certificate(), first);
        fs::write(&file, "torn").expect("write");
        assert_ne!(Authority::open(&file).expect("replace the corrupt CA").certificate(), first);
    }
}
