use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use regent_core::MemberId;
use tempfile::TempDir;

use super::{Holder, Tls, TlsError, certs};

fn cert_dir(cluster: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    certs::create(dir.path(), cluster, &[(1, String::new()), (2, "db-2.example".to_owned())]).unwrap();
    dir
}

fn load(ca: &Path, pair: &Path, cert: &str, key: &str) -> Result<Tls, TlsError> {
    Tls::load(&ca.join("ca.pem"), &pair.join(cert), &pair.join(key))
}

#[test]
fn certificates_name_cluster_and_member() {
    let dir = cert_dir("shop");
    let tls = load(dir.path(), dir.path(), "m2.pem", "m2.key").unwrap();
    assert_eq!(tls.member(), Some(MemberId(2)));
    assert_eq!(tls.own().to_string(), "spiffe://regent/shop/2");
    let client = load(dir.path(), dir.path(), "client.pem", "client.key").unwrap();
    assert_eq!(client.member(), None);
    let mode = std::fs::metadata(dir.path().join("m1.key")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn repeated_create_adds_members_and_keeps_existing_files() {
    let dir = cert_dir("shop");
    let before = std::fs::read(dir.path().join("ca.pem")).unwrap();
    let first = std::fs::read(dir.path().join("m1.pem")).unwrap();
    certs::create(dir.path(), "shop", &[(1, String::new()), (3, "10.0.0.3".to_owned())]).unwrap();
    assert_eq!(std::fs::read(dir.path().join("ca.pem")).unwrap(), before);
    assert_eq!(std::fs::read(dir.path().join("m1.pem")).unwrap(), first);
    load(dir.path(), dir.path(), "m3.pem", "m3.key").unwrap();
}

#[test]
fn each_certificate_problem_has_its_own_error() {
    let (one, other) = (cert_dir("shop"), cert_dir("shop"));
    let error = load(other.path(), one.path(), "m1.pem", "m1.key").err().unwrap();
    assert!(matches!(error, TlsError::WrongCa { .. }), "{error}");
    let error = load(one.path(), one.path(), "m1.pem", "m2.key").err().unwrap();
    assert!(matches!(error, TlsError::WrongKey { .. }), "{error}");
    let error = load(one.path(), one.path(), "missing.pem", "m2.key").err().unwrap();
    assert!(matches!(error, TlsError::Unreadable { .. }), "{error}");
    let old = tempfile::tempdir().unwrap();
    certs::create_until(old.path(), "shop", &[(1, String::new())], 2021).unwrap();
    let error = load(old.path(), old.path(), "m1.pem", "m1.key").err().unwrap();
    assert!(matches!(error, TlsError::NotValidNow(_)), "{error}");
}

#[test]
fn reload_rejects_a_certificate_with_another_identity() {
    let dir = cert_dir("shop");
    let tls = load(dir.path(), dir.path(), "m1.pem", "m1.key").unwrap();
    tls.reload().unwrap();
    for kind in ["pem", "key"] {
        std::fs::copy(dir.path().join(format!("m2.{kind}")), dir.path().join(format!("m1.{kind}"))).unwrap();
    }
    assert!(matches!(tls.reload(), Err(TlsError::OtherName { .. })));
    assert_eq!(tls.member(), Some(MemberId(1)));
}

#[test]
fn agent_issues_its_own_certificate_only_with_the_matching_ca_key() {
    let dir = cert_dir("shop");
    let issue = |ca: &Path, key: &Path, holder| Tls::issue(&ca.join("ca.pem"), &key.join("ca.key"), "shop", holder);
    let tls = issue(dir.path(), dir.path(), Holder::Member(MemberId(7))).unwrap();
    assert_eq!(tls.own().to_string(), "spiffe://regent/shop/7");
    tls.reload().unwrap();
    let joiner = issue(dir.path(), dir.path(), Holder::Newcomer).unwrap();
    assert_eq!((joiner.member(), joiner.own().to_string().as_str()), (None, "spiffe://regent/shop/newcomer"));
    let other = cert_dir("shop");
    let error = issue(dir.path(), other.path(), Holder::Newcomer).err().unwrap();
    assert!(error.to_string().contains("ca.key"), "{error}");
}
