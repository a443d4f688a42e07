//! CA rotation.
//!
//! Each step can be interrupted and repeated: files are replaced atomically, and the next step finishes what the last one left
//! incomplete.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use rcgen::{Issuer, KeyPair, PublicKeyData as _};
use regent_core::MemberId;
use regent_sys::file::{self, with_suffix};
use regent_sys::fs;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::extensions::GeneralName;

use super::authority::{Ca, fingerprint, parse, parse_cas, signed_by};
use super::issuance::{Authority, VALID_YEARS, authority_params, this_year, write_new};
use super::{CertsError, PeerName};

/// A CA that is to replace another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCa {
    /// The trust bundle during the rotation: the new CA, the old CA and the cross-certificate.
    pub ca: String,
    /// The new CA's private key.
    pub key: String,
}

/// Creates a CA to replace the one in `ca`, whose private key is `key`.
///
/// # Errors
/// The certificate or key is malformed, or they do not match.
pub fn new_ca(ca: &str, key: &str) -> Result<NewCa, CertsError> {
    let old = parse_cas(ca)?;
    let first = old.first().ok_or_else(|| CertsError::Malformed("there is no CA".to_owned()))?;
    let old_key = KeyPair::from_pem(key)?;
    if fingerprint(&old_key.subject_public_key_info()) != first.key {
        return Err(CertsError::OtherKey);
    }
    let subject = parse(&first.certificate)?;
    let name = subject.subject().iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or("regent CA").to_owned();
    let issuer = Issuer::from_ca_cert_der(&first.certificate, old_key)?;
    let key = KeyPair::generate()?;
    let mut params = authority_params(&name);
    let new = params.self_signed(&key)?;
    params.use_authority_key_identifier_extension = true;
    let cross_cert = params.signed_by(&key, &issuer)?;
    let ca = [new.pem(), first.pem.clone(), cross_cert.pem()].concat();
    Ok(NewCa { ca, key: key.serialize_pem() })
}

/// The trust bundle after the rotation: only the newest CA.
pub fn drop_old(ca: &str) -> Result<String, CertsError> {
    Ok(parse_cas(ca)?.swap_remove(0).pem)
}

/// Adds a new CA to a directory that `regent certs` created.
///
/// # Errors
/// After an error, either nothing has changed, or the next call completes the interrupted rotation.
pub fn begin_rotation(dir: &Path) -> Result<(), CertsError> {
    recover_rotation(dir)?;
    let (ca, key) = (dir.join("ca.pem"), dir.join("ca.key"));
    let new = new_ca(&read(&ca)?, &read(&key)?)?;
    let (next_ca, next_key) = (staged_path(&ca), staged_path(&key));
    write_new(&next_key, &new.key, 0o600)?;
    // This write commits the rotation.
    replace(&next_ca, &new.ca, 0o644)?;
    recover_rotation(dir)
}

/// Unlike [`recover_rotation`], never discards a staged key, because a concurrent [`begin_rotation`] may still commit it.
pub(crate) fn complete_committed_rotation(dir: &Path) -> Result<(), CertsError> {
    if staged_path(&dir.join("ca.pem")).exists() { recover_rotation(dir) } else { Ok(()) }
}

/// Completes or discards an interrupted [`begin_rotation`].
fn recover_rotation(dir: &Path) -> Result<(), CertsError> {
    let (ca, key) = (dir.join("ca.pem"), dir.join("ca.key"));
    if staged_path(&ca).exists() {
        if staged_path(&key).exists() {
            rename(&staged_path(&key), &key)?;
        }
        rename(&staged_path(&ca), &ca)?;
    } else if staged_path(&key).exists() {
        fs::remove_file(staged_path(&key)).map_err(|source| CertsError::Io {
            what: "remove",
            path: staged_path(&key),
            source,
        })?;
    }
    sync_dir(dir)
}

/// Reissues, with the same names, the certificates in `dir` that the newest CA has not signed. Returns their paths.
pub fn renew(dir: &Path) -> Result<Vec<PathBuf>, CertsError> {
    recover_rotation(dir)?;
    let authority = Authority::read(dir)?;
    let newest = parse_cas(&read(&dir.join("ca.pem"))?)?.swap_remove(0);
    let entries = fs::read_dir(dir).map_err(|source| CertsError::Io { what: "list", path: dir.to_owned(), source })?;
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|kind| kind == "pem") && path.with_extension("key").exists());
    paths.sort();
    let mut renewed = Vec::new();
    for path in paths {
        let Ok(old) = CertificateDer::from_pem_file(&path) else { continue };
        let Some(name) = PeerName::of(&old) else { continue };
        if signed_by(&old, [&newest.certificate]).is_some() && matches_key(&old, &path.with_extension("key")) {
            continue;
        }
        let file = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or("member").to_owned();
        let (certificate, key_pem) = authority.issue(&file, &name, &hosts(&old)?, this_year() + VALID_YEARS)?;
        let key = path.with_extension("key");
        replace(&key, &key_pem, 0o600)?;
        replace(&path, &certificate, 0o644)?;
        renewed.push(path);
    }
    sync_dir(dir)?;
    Ok(renewed)
}

/// Reissues the existing certificate of each member `(id, host name)` that lacks that host name. Returns their files.
///
/// The key and the existing host names are kept. So one atomic write suffices, and the certificate is valid before and after the
/// member's address changes.
pub fn add_hosts(dir: &Path, members: &[(u64, String)]) -> Result<Vec<PathBuf>, CertsError> {
    let mut reissued = Vec::new();
    for (id, host) in members.iter().filter(|(_, host)| !host.is_empty()) {
        let member = MemberId(*id);
        let files = super::files(dir, member);
        let malformed = || CertsError::Malformed(format!("{} is not a member's certificate", files.cert.display()));
        let old = CertificateDer::from_pem_slice(read(&files.cert)?.as_bytes()).map_err(|_| malformed())?;
        let host = host.parse::<IpAddr>().map_or_else(|_| host.clone(), |address| address.to_string());
        let mut hosts = hosts(&old)?;
        if hosts.iter().any(|known| known.eq_ignore_ascii_case(&host)) {
            continue;
        }
        hosts.push(host);
        let (name, key) = (PeerName::of(&old).ok_or_else(malformed)?, KeyPair::from_pem(&read(&files.key)?)?);
        let certificate =
            Authority::read(dir)?.issue_for_key(&key, &member.to_string(), &name, &hosts, this_year() + VALID_YEARS)?;
        replace(&files.cert, &certificate, 0o644)?;
        reissued.push(files.cert);
    }
    Ok(reissued)
}

/// Removes all but the newest CA from the trust bundle.
pub fn finish_rotation(dir: &Path) -> Result<(), CertsError> {
    let path = dir.join("ca.pem");
    replace(&path, &drop_old(&read(&path)?)?, 0o644)?;
    sync_dir(dir)
}

/// Whether the key matches the certificate. A crash between replacing the two files leaves a mismatch.
fn matches_key(certificate: &CertificateDer<'_>, key: &Path) -> bool {
    let Ok(key) = read(key).and_then(|text| Ok(KeyPair::from_pem(&text)?)) else { return false };
    parse(certificate).is_ok_and(|parsed| parsed.public_key().raw == key.subject_public_key_info())
}

/// All hosts that a certificate is for.
fn hosts(certificate: &CertificateDer<'_>) -> Result<Vec<String>, CertsError> {
    let parsed = parse(certificate)?;
    let names = parsed.subject_alternative_name().map_err(|error| CertsError::Malformed(error.to_string()))?;
    let host = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(host) => Some((*host).to_owned()),
        GeneralName::IPAddress(bytes) => match bytes.len() {
            4 => <[u8; 4]>::try_from(*bytes).ok().map(|bytes| IpAddr::from(bytes).to_string()),
            _ => <[u8; 16]>::try_from(*bytes).ok().map(|bytes| IpAddr::from(bytes).to_string()),
        },
        _ => None,
    };
    Ok(names.map(|names| names.value.general_names.iter().filter_map(host).collect()).unwrap_or_default())
}

fn staged_path(path: &Path) -> PathBuf {
    with_suffix(path, ".next")
}

fn replace(path: &Path, text: &str, mode: u32) -> Result<(), CertsError> {
    file::replace(path, mode, |file| std::io::Write::write_all(file, text.as_bytes())).map_err(|source| CertsError::Io {
        what: "replace",
        path: path.to_owned(),
        source,
    })
}

pub(crate) fn read(path: &Path) -> Result<String, CertsError> {
    fs::read_to_string(path).map_err(|source| CertsError::Io { what: "read", path: path.to_owned(), source })
}

fn rename(from: &Path, to: &Path) -> Result<(), CertsError> {
    fs::rename(from, to).map_err(|source| CertsError::Io { what: "replace", path: to.to_owned(), source })
}

fn sync_dir(dir: &Path) -> Result<(), CertsError> {
    let synced = fs::open(dir).and_then(|dir| dir.sync_all());
    synced.map_err(|source| CertsError::Io { what: "sync", path: dir.to_owned(), source })
}

/// The cross-certificates of the first CA.
pub(crate) fn cross_certs_pem(cas: &[Ca]) -> String {
    super::cross_certs(cas).into_iter().map(|cert| cert.pem).collect()
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::UnixTime;
    use tempfile::TempDir;

    use super::*;
    use crate::create;

    fn cert_dir() -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path(), "shop", &[(1, "10.0.0.1".to_owned()), (2, "db-2.example".to_owned())]).unwrap();
        dir
    }

    /// Whether the chain in `file` verifies against the bundle `ca`.
    fn trusts(ca: &str, file: &Path) -> bool {
        let cas = parse_cas(ca).unwrap();
        let anchors: Vec<_> = cas.iter().map(|ca| webpki::anchor_from_trusted_cert(&ca.certificate).unwrap()).collect();
        let chain: Vec<_> = CertificateDer::pem_file_iter(file).unwrap().map(Result::unwrap).collect();
        let leaf = webpki::EndEntityCert::try_from(&chain[0]).unwrap();
        let (usage, all) = (webpki::KeyUsage::client_auth(), webpki::ALL_VERIFICATION_ALGS);
        leaf.verify_for_usage(all, &anchors, &chain[1..], UnixTime::now(), usage, None, None).is_ok()
    }

    #[test]
    fn old_and_new_certificates_are_trusted_until_the_old_ca_is_dropped() {
        let (dir, before) = (cert_dir(), cert_dir());
        for file in ["ca.pem", "ca.key", "m1.pem", "m1.key"] {
            fs::copy(dir.path().join(file), before.path().join(file)).unwrap();
        }
        let old = read(&before.path().join("ca.pem")).unwrap();
        begin_rotation(dir.path()).unwrap();
        let renewed = renew(dir.path()).unwrap();
        assert_eq!(renewed.len(), 3, "{renewed:?}");
        let both = read(&dir.path().join("ca.pem")).unwrap();
        let (old_leaf, new_leaf) = (before.path().join("m1.pem"), dir.path().join("m1.pem"));
        assert!(trusts(&old, &new_leaf) && trusts(&both, &old_leaf) && trusts(&both, &new_leaf));

        finish_rotation(dir.path()).unwrap();
        let new = read(&dir.path().join("ca.pem")).unwrap();
        assert!(trusts(&new, &new_leaf) && !trusts(&new, &old_leaf), "only certificates of the new CA are trusted");
        assert_eq!(renew(dir.path()).unwrap(), Vec::<PathBuf>::new(), "nothing is left to renew");
        // The new CA signs for members that join later.
        create(dir.path(), "shop", &[(3, String::new())]).unwrap();
        assert!(trusts(&new, &dir.path().join("m3.pem")));
    }

    #[test]
    fn rotation_keeps_names_and_hosts() {
        let dir = cert_dir();
        begin_rotation(dir.path()).unwrap();
        renew(dir.path()).unwrap();
        let cert = CertificateDer::from_pem_file(dir.path().join("m1.pem")).unwrap();
        assert_eq!(PeerName::of(&cert).unwrap().to_string(), "spiffe://regent/shop/1");
        assert_eq!(hosts(&cert).unwrap(), ["regent-m1", "10.0.0.1"]);
    }

    #[test]
    fn interrupted_rotation_resumes() {
        let dir = cert_dir();
        let (ca, key) = (dir.path().join("ca.pem"), dir.path().join("ca.key"));
        let before = read(&ca).unwrap();
        // Only the key was staged, so the rotation has not started.
        fs::write(staged_path(&key), "half").unwrap();
        assert_eq!(renew(dir.path()).unwrap(), Vec::<PathBuf>::new());
        assert_eq!(read(&ca).unwrap(), before);
        // Both files were staged, and only the key was renamed.
        let new = new_ca(&before, &read(&key).unwrap()).unwrap();
        fs::write(&key, &new.key).unwrap();
        fs::write(staged_path(&ca), &new.ca).unwrap();
        assert_eq!(renew(dir.path()).unwrap().len(), 3);
        assert_eq!(read(&ca).unwrap(), new.ca);
        // Only the key of m1 was replaced, so it does not match m1's certificate.
        fs::copy(dir.path().join("m2.key"), dir.path().join("m1.key")).unwrap();
        assert_eq!(renew(dir.path()).unwrap(), [dir.path().join("m1.pem")]);
    }

    #[test]
    fn certificate_issued_after_an_interrupted_rotation_is_trusted() {
        let dir = cert_dir();
        let (ca, key) = (dir.path().join("ca.pem"), dir.path().join("ca.key"));
        let before = read(&ca).unwrap();
        let new = new_ca(&before, &read(&key).unwrap()).unwrap();
        fs::write(&key, &new.key).unwrap();
        fs::write(staged_path(&ca), &new.ca).unwrap();
        add_hosts(dir.path(), &[(1, "10.0.0.9".to_owned())]).unwrap();
        assert!(trusts(&before, &dir.path().join("m1.pem")));
    }

    #[test]
    fn a_key_of_another_ca_is_refused() {
        let (one, other) = (cert_dir(), cert_dir());
        let ca = read(&one.path().join("ca.pem")).unwrap();
        let error = new_ca(&ca, &read(&other.path().join("ca.key")).unwrap()).unwrap_err();
        assert!(matches!(error, CertsError::OtherKey), "{error}");
    }
}
