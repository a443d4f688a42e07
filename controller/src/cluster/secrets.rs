//! The initial content of the cluster's Secret: peer CA, passwords and API tokens.

use std::collections::BTreeMap;

use rand::Rng;
use rand::distr::Alphanumeric;
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, KeyUsagePurpose};
use ring::hmac;

use super::blueprint::Blueprint;
use crate::names::ClusterName;

/// Key of the token that gives `regent proxy` its role. Agents find it beside `token`.
pub(crate) const PROXY_TOKEN: &str = "proxy-token";

/// Characters of a password, most of them random (166 bits): MySQL takes no longer ones for replication.
const PASSWORD_LENGTH: usize = 32;

/// So often the token of a cluster can be changed.
const CHANGES: u32 = 32;

/// Makes tokens that can be made again, so that the controller need not read the Secrets of clusters.
#[derive(Clone)]
pub struct Tokens {
    key: hmac::Key,
}

// === impl Tokens ===

impl Tokens {
    /// From the controller's own key.
    #[must_use]
    pub fn new(key: &[u8]) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, key) }
    }

    /// The token that a cluster's API begins with.
    #[must_use]
    pub fn of(&self, namespace: &str, cluster: &ClusterName) -> String {
        self.after(0, namespace, cluster)
    }

    /// All that a cluster's API may have, in the order in which they replace one another. Which one it is the cluster's Secret says, and
    /// that is never read: whoever is refused by one tries the next, and shows no later one than is good.
    pub fn all<'a>(&'a self, namespace: &'a str, cluster: &'a ClusterName) -> impl Iterator<Item = String> + 'a {
        (0..=CHANGES).map(move |changes| self.after(changes, namespace, cluster))
    }

    /// The token that replaces `present`; `None` when there is none left.
    #[must_use]
    pub fn next(&self, namespace: &str, cluster: &ClusterName, present: &str) -> Option<String> {
        let mut all = self.all(namespace, cluster);
        if all.any(|token| token == present) { all.next() } else { self.all(namespace, cluster).nth(1) }
    }

    fn after(&self, changes: u32, namespace: &str, cluster: &ClusterName) -> String {
        let text = if changes == 0 { format!("{namespace}/{cluster}") } else { format!("{namespace}/{cluster}/{changes}") };
        hex::encode(hmac::sign(&self.key, text.as_bytes()))
    }
}

/// A key for [`Tokens`].
#[must_use]
pub fn fresh_key() -> Vec<u8> {
    password().into_bytes()
}

/// The content of a new Secret.
///
/// # Errors
/// When the CA cannot be made.
pub fn fresh(blueprint: &Blueprint, tokens: &Tokens) -> Result<BTreeMap<&'static str, String>, rcgen::Error> {
    let (certificate, key) = authority(&blueprint.cluster)?;
    Ok(BTreeMap::from([
        ("ca.crt", certificate),
        ("ca.key", key),
        ("admin", password()),
        ("replication", password()),
        ("application", password()),
        (PROXY_TOKEN, password()),
        ("token", tokens.of(&blueprint.namespace, &blueprint.cluster)),
    ]))
}

/// The CA of the peers. Its parameters are those of `regent certs`: agents sign with the key alone, and know the rest by the
/// cluster's name.
fn authority(cluster: &ClusterName) -> Result<(String, String), rcgen::Error> {
    let mut params = CertificateParams::default();
    let mut subject = DistinguishedName::new();
    subject.push(DnType::CommonName, format!("regent CA of {cluster}"));
    params.distinguished_name = subject;
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(2060, 1, 1);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate()?;
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

/// The usual policies want a letter of each case, a digit and a sign: the end has them.
const PASSWORD_END: &str = "-aA1";

/// A new password.
pub(crate) fn password() -> String {
    let random = PASSWORD_LENGTH - PASSWORD_END.len();
    rand::rng().sample_iter(Alphanumeric).take(random).map(char::from).chain(PASSWORD_END.chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Longer ones would leave every replica without its stream.
    #[test]
    fn a_password_is_as_long_as_mysql_takes_for_replication_and_no_longer() {
        let password = password();
        assert_eq!(password.chars().count(), 32);
        assert!(password.contains(|c: char| c.is_ascii_uppercase()) && password.contains('-'), "{password}");
    }

    #[test]
    fn a_token_can_be_made_again_and_differs_between_clusters_and_namespaces() {
        let (a, b) = (ClusterName::parse("a").unwrap(), ClusterName::parse("b").unwrap());
        let tokens = Tokens::new(b"key");
        assert_eq!(tokens.of("x", &a), Tokens::new(b"key").of("x", &a));
        assert_eq!(tokens.of("x", &a).len(), 64);
        assert_ne!(tokens.of("x", &a), tokens.of("y", &a));
        assert_ne!(tokens.of("x", &a), tokens.of("x", &b));
        assert_ne!(tokens.of("x", &a), Tokens::new(b"other").of("x", &a));
        let all: Vec<String> = tokens.all("x", &a).take(3).collect();
        assert_eq!((&all[0], tokens.next("x", &a, &all[0])), (&tokens.of("x", &a), Some(all[1].clone())));
        assert_eq!(tokens.next("x", &a, &all[1]), Some(all[2].clone()));
        assert_eq!(tokens.next("x", &a, "somebody's own"), Some(all[1].clone()));
    }
}
