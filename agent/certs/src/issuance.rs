//! Creates a CA and certificates for clusters without another issuer: `regent certs`, tests and development.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use regent_core::MemberId;
use regent_sys::fs::{self, OpenOptions};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::rotation::{complete_committed_rotation, cross_certs_pem, read};
use super::{Holder, PeerName, cross_certs, parse_cas};

pub(crate) const VALID_YEARS: i32 = 10;

#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    #[error("cluster name '{0}' cannot be used in a certificate: use letters, digits, '-', '_' and '.'")]
    BadCluster(String),
    #[error("{what} {}: {source}", .path.display())]
    Io {
        /// The failed operation.
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The CA's certificate or its key is missing.
    #[error("{} has only one of ca.pem and ca.key: restore the other, or use an empty directory", .0.display())]
    HalfCa(PathBuf),
    #[error("{} is not a CA certificate that {} can sign for: {reason}", .ca.display(), .key.display())]
    BadCa { ca: PathBuf, key: PathBuf, reason: String },
    #[error("no certificate: {0}")]
    Malformed(String),
    /// The private key does not match the CA certificate.
    #[error("the key does not belong to the first trusted CA: use a matching certificate and key")]
    OtherKey,
    #[error("cannot create a certificate: {0}")]
    Crypto(#[from] rcgen::Error),
}

/// The certificate files of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// Creates the missing files: `ca.pem` and `ca.key`, `m<id>.pem` and `m<id>.key` for each member `(id, host name)`, and
/// `client.pem` and `client.key` for `regentctl`. Existing files are never changed. Only their owner can read the keys. The host
/// name may be empty.
pub fn create(dir: &Path, cluster: &str, members: &[(u64, String)]) -> Result<(), CertsError> {
    create_until(dir, cluster, members, this_year() + VALID_YEARS)
}

/// Where [`create`] puts the files of a member.
#[must_use]
pub fn files(dir: &Path, member: MemberId) -> Files {
    Files { ca: dir.join("ca.pem"), cert: dir.join(format!("{member}.pem")), key: dir.join(format!("{member}.key")) }
}

/// Issues a certificate and key for `name` from any CA. Writes no file.
pub fn issue(ca: &Path, ca_key: &Path, name: &PeerName) -> Result<Issued, CertsError> {
    check_cluster(&name.cluster)?;
    let (ca_pem, key_pem) = (read(ca)?, read(ca_key)?);
    let bad = |error: rcgen::Error| CertsError::BadCa { ca: ca.to_owned(), key: ca_key.to_owned(), reason: error.to_string() };
    let issuer = Issuer::from_ca_cert_pem(&ca_pem, KeyPair::from_pem(&key_pem).map_err(bad)?).map_err(bad)?;
    let hosts: Vec<String> = name.member().map(PeerName::dns).into_iter().collect();
    let key = KeyPair::generate()?;
    let certificate = leaf_params("agent", name, &hosts, this_year() + VALID_YEARS)?.signed_by(&key, &issuer)?;
    let cross = cross_certs(&parse_cas(&ca_pem)?).into_iter().map(|cert| cert.certificate);
    let chain = std::iter::once(certificate.der().clone()).chain(cross).collect();
    Ok(Issued { chain, key: PrivateKeyDer::Pkcs8(key.serialize_der().into()) })
}

/// A certificate and its key, in memory.
#[derive(Debug)]
pub struct Issued {
    /// The certificate, followed by the cross-certificates that link its CA to an older one.
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

/// A CA that can sign.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// PEM text appended to each certificate.
    cross_certs: String,
}

fn check_cluster(cluster: &str) -> Result<(), CertsError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let is_valid = !cluster.is_empty() && cluster.len() <= 100 && cluster.chars().all(is_allowed);
    if is_valid { Ok(()) } else { Err(CertsError::BadCluster(cluster.to_owned())) }
}

/// [`create`] with an explicit expiry year, for tests.
pub fn create_until(dir: &Path, cluster: &str, members: &[(u64, String)], year: i32) -> Result<(), CertsError> {
    check_cluster(cluster)?;
    let created = fs::create_dir_all_with_mode(dir, 0o700);
    created.map_err(|source| CertsError::Io { what: "make", path: dir.to_owned(), source })?;
    let authority = Authority::read_or_create(dir, cluster)?;
    for (id, host) in members {
        let member = MemberId(*id);
        let name = PeerName { cluster: cluster.to_owned(), holder: Holder::Member(member) };
        let hosts = [PeerName::dns(member), host.clone()];
        write_leaf(dir, &member.to_string(), &name, &hosts, &authority, year)?;
    }
    let client = PeerName { cluster: cluster.to_owned(), holder: Holder::Client };
    write_leaf(dir, "client", &client, &[], &authority, year)
}

impl Authority {
    fn read_or_create(dir: &Path, cluster: &str) -> Result<Self, CertsError> {
        let (cert_path, key_path) = (dir.join("ca.pem"), dir.join("ca.key"));
        match (cert_path.exists(), key_path.exists()) {
            (true, true) => Self::read(dir),
            (false, false) => {
                let params = authority_params(&format!("regent CA of {cluster}"));
                let key = KeyPair::generate()?;
                let certificate = params.self_signed(&key)?;
                write_new(&key_path, &key.serialize_pem(), 0o600)?;
                write_new(&cert_path, &certificate.pem(), 0o644)?;
                Ok(Self { issuer: Issuer::new(params, key), cross_certs: String::new() })
            }
            _ => Err(CertsError::HalfCa(dir.to_owned())),
        }
    }

    /// First completes an interrupted CA rotation, which may have replaced the key but not the certificate.
    pub(crate) fn read(dir: &Path) -> Result<Self, CertsError> {
        complete_committed_rotation(dir)?;
        let (ca, key) = (dir.join("ca.pem"), dir.join("ca.key"));
        let bad = |error: rcgen::Error| CertsError::BadCa { ca: ca.clone(), key: key.clone(), reason: error.to_string() };
        let text = read(&ca)?;
        let issuer = Issuer::from_ca_cert_pem(&text, KeyPair::from_pem(&read(&key)?).map_err(bad)?).map_err(bad)?;
        Ok(Self { issuer, cross_certs: cross_certs_pem(&parse_cas(&text)?) })
    }

    /// Returns the certificate chain and a new key, both as PEM.
    pub(crate) fn issue(
        &self,
        label: &str,
        name: &PeerName,
        hosts: &[String],
        year: i32,
    ) -> Result<(String, String), CertsError> {
        let key = KeyPair::generate()?;
        Ok((self.issue_for_key(&key, label, name, hosts, year)?, key.serialize_pem()))
    }

    /// Returns the certificate chain for an existing key, as PEM.
    pub(crate) fn issue_for_key(
        &self,
        key: &KeyPair,
        label: &str,
        name: &PeerName,
        hosts: &[String],
        year: i32,
    ) -> Result<String, CertsError> {
        Ok(leaf_params(label, name, hosts, year)?.signed_by(key, &self.issuer)?.pem() + &self.cross_certs)
    }
}

pub(crate) fn authority_params(common_name: &str) -> CertificateParams {
    let mut params = base_params(common_name, this_year() + 2 * VALID_YEARS);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn write_leaf(
    dir: &Path,
    file: &str,
    name: &PeerName,
    hosts: &[String],
    authority: &Authority,
    year: i32,
) -> Result<(), CertsError> {
    let (cert_path, key_path) = (dir.join(format!("{file}.pem")), dir.join(format!("{file}.key")));
    if cert_path.exists() && key_path.exists() {
        return Ok(());
    }
    let (certificate, key) = authority.issue(file, name, hosts, year)?;
    // Removes an incomplete pair left by a crash.
    for path in [&cert_path, &key_path] {
        let _ = fs::remove_file(path);
    }
    write_new(&key_path, &key, 0o600)?;
    write_new(&cert_path, &certificate, 0o644)
}

fn leaf_params(label: &str, name: &PeerName, hosts: &[String], year: i32) -> Result<CertificateParams, CertsError> {
    let mut params = base_params(&format!("regent {label}"), year);
    params.subject_alt_names.push(SanType::URI(Ia5String::try_from(name.to_string())?));
    for host in hosts.iter().filter(|host| !host.is_empty()) {
        params.subject_alt_names.push(match host.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(Ia5String::try_from(host.clone())?),
        });
    }
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if name.member().is_some() {
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn base_params(common_name: &str, expiry_year: i32) -> CertificateParams {
    let mut params = CertificateParams::default();
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, common_name);
    params.distinguished_name = subject;
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
    params
}

pub(crate) fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), CertsError> {
    let write = || {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|source| CertsError::Io { what: "write", path: path.to_owned(), source })
}

pub(crate) fn this_year() -> i32 {
    const YEAR: Duration = Duration::from_secs(31_556_952);
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i32::try_from(1970 + since.as_secs() / YEAR.as_secs()).unwrap_or(i32::MAX)
}
