//! Makes a CA and certificates for clusters that have no other source of them: `regent certs`, tests, development.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use regent_core::MemberId;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::replace::{link_text, read};
use super::{Holder, PeerName, cas, links};

pub(crate) const YEARS: i32 = 10;

/// Certificates cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    /// The cluster's name does not fit into a certificate's name.
    #[error("cluster name '{0}' cannot be used in a certificate: use letters, digits, '-', '_' and '.'")]
    BadCluster(String),
    /// A file cannot be read or written.
    #[error("{what} {}: {source}", .path.display())]
    Io {
        /// What was tried.
        what: &'static str,
        /// On which file.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// There is a CA without key, or the other way round.
    #[error("{} has only one of ca.pem and ca.key: restore the other, or use an empty directory", .0.display())]
    HalfCa(PathBuf),
    /// The CA cannot be used.
    #[error("{} is not a CA certificate that {} can sign for: {reason}", .ca.display(), .key.display())]
    BadCa {
        /// The CA.
        ca: PathBuf,
        /// Its key.
        key: PathBuf,
        /// Why not.
        reason: String,
    },
    /// A text holds no certificate that can be read.
    #[error("no certificate: {0}")]
    Malformed(String),
    /// The key is not that of the CA.
    #[error("the key does not belong to the first trusted CA: use a matching certificate and key")]
    OtherKey,
    /// Key or certificate cannot be made.
    #[error("cannot create a certificate: {0}")]
    Crypto(#[from] rcgen::Error),
}

/// The files of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The CA's certificate.
    pub ca: PathBuf,
    /// The member's certificate.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

/// Makes `ca.pem` and `ca.key` unless they exist, `m<id>.pem` and `m<id>.key` for each member `(id, host name)` that has
/// none yet, and `client.pem` and `client.key` for `regentctl`. Existing files are never changed. Keys are readable by
/// their owner only. The host name may be empty.
///
/// # Errors
///
/// See [`CertsError`].
pub fn create(dir: &Path, cluster: &str, members: &[(u64, String)]) -> Result<(), CertsError> {
    create_until(dir, cluster, members, this_year() + YEARS)
}

/// Where [`create`] puts the files of a member.
#[must_use]
pub fn files(dir: &Path, member: MemberId) -> Files {
    Files { ca: dir.join("ca.pem"), cert: dir.join(format!("{member}.pem")), key: dir.join(format!("{member}.key")) }
}

/// A certificate and its key for `name`, signed by a CA from anywhere; nothing is written.
///
/// # Errors
///
/// See [`CertsError`].
pub fn issue(ca: &Path, ca_key: &Path, name: &PeerName) -> Result<Issued, CertsError> {
    check_cluster(&name.cluster)?;
    let (ca_pem, key_pem) = (read(ca)?, read(ca_key)?);
    let bad = |error: rcgen::Error| CertsError::BadCa { ca: ca.to_owned(), key: ca_key.to_owned(), reason: error.to_string() };
    let issuer = Issuer::from_ca_cert_pem(&ca_pem, KeyPair::from_pem(&key_pem).map_err(bad)?).map_err(bad)?;
    let hosts: Vec<String> = name.member().map(PeerName::dns).into_iter().collect();
    let key = KeyPair::generate()?;
    let certificate = leaf_params("agent", name, &hosts, this_year() + YEARS)?.signed_by(&key, &issuer)?;
    let links = links(&cas(&ca_pem)?).into_iter().map(|link| link.certificate);
    let chain = std::iter::once(certificate.der().clone()).chain(links).collect();
    Ok(Issued { chain, key: PrivateKeyDer::Pkcs8(key.serialize_der().into()) })
}

/// A certificate and its key, in memory.
#[derive(Debug)]
pub struct Issued {
    /// The certificate, and behind it what links its CA to an older one.
    pub chain: Vec<CertificateDer<'static>>,
    /// Its key.
    pub key: PrivateKeyDer<'static>,
}

/// A CA that can sign.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Written behind each certificate.
    links: String,
}

fn check_cluster(cluster: &str) -> Result<(), CertsError> {
    let good = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let fits = !cluster.is_empty() && cluster.len() <= 100 && cluster.chars().all(good);
    if fits { Ok(()) } else { Err(CertsError::BadCluster(cluster.to_owned())) }
}

/// [`create`] with the year in which everything ends, for tests.
///
/// # Errors
///
/// See [`CertsError`].
pub fn create_until(dir: &Path, cluster: &str, members: &[(u64, String)], year: i32) -> Result<(), CertsError> {
    check_cluster(cluster)?;
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|source| CertsError::Io { what: "make", path: dir.to_owned(), source })?;
    let authority = Authority::of(dir, cluster)?;
    for (id, host) in members {
        let member = MemberId(*id);
        let name = PeerName { cluster: cluster.to_owned(), holder: Holder::Member(member) };
        let hosts = [PeerName::dns(member), host.clone()];
        leaf(dir, &member.to_string(), &name, &hosts, &authority, year)?;
    }
    let client = PeerName { cluster: cluster.to_owned(), holder: Holder::Client };
    leaf(dir, "client", &client, &[], &authority, year)
}

// === impl Authority ===

impl Authority {
    /// Read back, or made.
    fn of(dir: &Path, cluster: &str) -> Result<Self, CertsError> {
        let (cert_path, key_path) = (dir.join("ca.pem"), dir.join("ca.key"));
        match (cert_path.exists(), key_path.exists()) {
            (true, true) => Self::read(dir),
            (false, false) => {
                let params = authority_params(&format!("regent CA of {cluster}"));
                let key = KeyPair::generate()?;
                let certificate = params.self_signed(&key)?;
                write_new(&key_path, &key.serialize_pem(), 0o600)?;
                write_new(&cert_path, &certificate.pem(), 0o644)?;
                Ok(Self { issuer: Issuer::new(params, key), links: String::new() })
            }
            _ => Err(CertsError::HalfCa(dir.to_owned())),
        }
    }

    pub(crate) fn read(dir: &Path) -> Result<Self, CertsError> {
        let (ca, key) = (dir.join("ca.pem"), dir.join("ca.key"));
        let bad = |error: rcgen::Error| CertsError::BadCa { ca: ca.clone(), key: key.clone(), reason: error.to_string() };
        let text = read(&ca)?;
        let issuer = Issuer::from_ca_cert_pem(&text, KeyPair::from_pem(&read(&key)?).map_err(bad)?).map_err(bad)?;
        Ok(Self { issuer, links: link_text(&cas(&text)?) })
    }

    /// A certificate, with its links, and its key, both as text.
    pub(crate) fn issue(
        &self,
        common: &str,
        name: &PeerName,
        hosts: &[String],
        year: i32,
    ) -> Result<(String, String), CertsError> {
        let key = KeyPair::generate()?;
        Ok((self.certify(&key, common, name, hosts, year)?, key.serialize_pem()))
    }

    /// A certificate for an existing key, with its links.
    pub(crate) fn certify(
        &self,
        key: &KeyPair,
        common: &str,
        name: &PeerName,
        hosts: &[String],
        year: i32,
    ) -> Result<String, CertsError> {
        Ok(leaf_params(common, name, hosts, year)?.signed_by(key, &self.issuer)?.pem() + &self.links)
    }
}

/// What every CA of ours is.
pub(crate) fn authority_params(common_name: &str) -> CertificateParams {
    let mut params = base(common_name, this_year() + 2 * YEARS);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn leaf(dir: &Path, file: &str, name: &PeerName, hosts: &[String], authority: &Authority, year: i32) -> Result<(), CertsError> {
    let (cert_path, key_path) = (dir.join(format!("{file}.pem")), dir.join(format!("{file}.key")));
    if cert_path.exists() && key_path.exists() {
        return Ok(());
    }
    let (certificate, key) = authority.issue(file, name, hosts, year)?;
    // A pair that a crash left half written is of no use to anybody.
    for path in [&cert_path, &key_path] {
        let _ = fs::remove_file(path);
    }
    write_new(&key_path, &key, 0o600)?;
    write_new(&cert_path, &certificate, 0o644)
}

fn leaf_params(common: &str, name: &PeerName, hosts: &[String], year: i32) -> Result<CertificateParams, CertsError> {
    let mut params = base(&format!("regent {common}"), year);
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

fn base(common_name: &str, until: i32) -> CertificateParams {
    let mut params = CertificateParams::default();
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, common_name);
    params.distinguished_name = subject;
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(until, 1, 1);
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
