//! The initial content of the cluster's Secret: peer CA, passwords and API tokens.

use std::collections::BTreeMap;

use rand::Rng;
use rand::distr::Alphanumeric;
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, KeyUsagePurpose};
use ring::hmac;

use super::blueprint::Blueprint;
pub use crate::compat::cluster_secrets::*;
use crate::names::ClusterName;

/// The Secret key of the API token for `regent proxy`. Agents read it from the mounted Secret, as they do the key `token`.
pub(crate) const PROXY_TOKEN: &str = "proxy-token";

/// The longest password that MySQL replication accepts. The random characters give 166 bits.
const PASSWORD_LENGTH: usize = 32;

/// How many times a cluster's token can be rotated.
const MAX_ROTATIONS: u32 = 32;

/// Derives API tokens from a key, so that the controller need not read the clusters' Secrets.
#[derive(Clone)]
pub struct Tokens {
    key: hmac::Key,
}

impl Tokens {
    /// `key` is the controller's token key.
    #[must_use]
    pub fn new(key: &[u8]) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, key) }
    }

    /// A cluster's initial API token.
    #[must_use]
    pub fn of(&self, namespace: &str, cluster: &ClusterName) -> String {
        self.derive(0, namespace, cluster)
    }

    /// All possible tokens of a cluster, in rotation order. The controller never reads the Secret with the current token, so it
    /// sends these to an agent one by one. It stops at the first that the agent accepts, and so does not reveal the tokens of
    /// future rotations.
    pub fn all<'a>(&'a self, namespace: &'a str, cluster: &'a ClusterName) -> impl Iterator<Item = String> + 'a {
        (0..=MAX_ROTATIONS).map(move |rotation| self.derive(rotation, namespace, cluster))
    }

    /// The token that replaces `current`; `None` when there is none left.
    #[must_use]
    pub fn next(&self, namespace: &str, cluster: &ClusterName, current: &str) -> Option<String> {
        let mut all = self.all(namespace, cluster);
        if all.any(|token| token == current) { all.next() } else { self.all(namespace, cluster).nth(1) }
    }

    fn derive(&self, rotation: u32, namespace: &str, cluster: &ClusterName) -> String {
        let text = if rotation == 0 { format!("{namespace}/{cluster}") } else { format!("{namespace}/{cluster}/{rotation}") };
        hex::encode(hmac::sign(&self.key, text.as_bytes()))
    }
}

/// A key for [`Tokens`].
#[must_use]
pub fn generate_key() -> Vec<u8> {
    new_password().into_bytes()
}

/// The content of a new Secret. Fails if the CA cannot be created.
pub fn generate(blueprint: &Blueprint, tokens: &Tokens) -> Result<BTreeMap<&'static str, String>, rcgen::Error> {
    let (certificate, key) = create_ca(&blueprint.cluster)?;
    Ok(BTreeMap::from([
        ("ca.crt", certificate),
        ("ca.key", key),
        ("admin", new_password()),
        ("replication", new_password()),
        ("application", new_password()),
        (PROXY_TOKEN, new_password()),
        ("token", tokens.of(&blueprint.namespace, &blueprint.cluster)),
    ]))
}

/// Creates the peer CA, and returns its certificate and key as PEM. Its parameters must match those of `regent certs`: to sign a
/// certificate, an agent uses only the CA's key, and derives the CA's parameters from the cluster name.
fn create_ca(cluster: &ClusterName) -> Result<(String, String), rcgen::Error> {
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

/// Satisfies common password policies: a letter of each case, a digit and a symbol.
const PASSWORD_SUFFIX: &str = "-aA1";

pub(crate) fn new_password() -> String {
    let random_len = PASSWORD_LENGTH - PASSWORD_SUFFIX.len();
    rand::rng().sample_iter(Alphanumeric).take(random_len).map(char::from).chain(PASSWORD_SUFFIX.chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A longer password would break replication on every replica.
    #[test]
    fn password_has_the_maximum_length_for_mysql_replication() {
        let password = new_password();
        assert_eq!(password.chars().count(), 32);
        assert!(password.contains(|c: char| c.is_ascii_uppercase()) && password.contains('-'), "{password}");
    }

    #[test]
    fn token_is_deterministic_and_differs_by_cluster_and_namespace() {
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
