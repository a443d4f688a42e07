//! The configuration that is stored with the backups, from which `regent init` rebuilds a cluster.
//!
//! The agent encrypts the secrets itself, because the archiver may have only the public key, and must then not learn them.
//! With the secret key it also signs, because whoever can write to the repository could otherwise add a token or a public key.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context as _;
use jiff::{SignedDuration, Timestamp};
use regent_archive::Key;
use regent_core::EngineKind;
use regent_core::configuration::{MASK, Values, is_secret};
use regent_sys::fs;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::configuration;
use crate::config::{Config, Database, read_user_password};

/// In the exchange directory.
pub const FILE: &str = "backup.configuration";
/// Starts the keys of what a member's own files set.
pub const HOST: &str = "host.";
pub const APPLICATION_USER: &str = "application.user";
pub const APPLICATION_DATABASE: &str = "application.database";
pub const APPLICATION_PASSWORD: &str = "application.password";
pub const PORT: &str = "port";
/// The agent signs the configuration again at this interval, so that an old one cannot pass for the current one.
const RENEWAL: SignedDuration = SignedDuration::from_mins(30);
/// Whoever reads the configuration has these already.
const REPOSITORY_KEYS: [&str; 3] = ["backup.store", "backup.options", "backup.key"];

/// It has no `Debug`, because it holds secrets.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SavedConfiguration {
    /// The cluster configuration, the settings and the [`HOST`] keys. [`MASK`] stands for what cannot be stored.
    pub values: Values,
    /// The public keys that the backups are encrypted to.
    pub recipients: BTreeSet<String>,
    /// Whether the members could decrypt their backups.
    pub has_secret_key: bool,
    /// The members' peer addresses.
    pub peers: BTreeSet<String>,
    /// The second at which the current [`RENEWAL`] interval began.
    renewed_s: i64,
    /// The encrypted secrets of `values`, in hexadecimal.
    sealed: String,
    signatures: BTreeSet<String>,
    /// Whether the reader's secret key has signed it, about when the archive ends. [`Self::open`] sets this, whatever is stored.
    pub is_signed: bool,
}

/// What `regent init` must know about the backups that it restores.
#[derive(Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupSource {
    pub engine: EngineKind,
    pub server_version: String,
    /// The parameters that the base backup depends on.
    pub parameters: Values,
    /// Releases before 0.13 stored none, and pods store none.
    pub configuration: Option<SavedConfiguration>,
}

impl BackupSource {
    #[must_use]
    pub fn new(manifest: &regent_archive::Manifest, configuration: Option<SavedConfiguration>) -> Self {
        let (server_version, parameters) = (manifest.server_version.clone(), manifest.settings.clone().unwrap_or_default());
        Self { engine: manifest.engine, server_version, parameters, configuration }
    }
}

impl SavedConfiguration {
    /// `cluster` has the cluster configuration and the settings. Blocking I/O.
    pub fn collect(host_files: &Config, cluster: &Values, peers: BTreeSet<String>) -> anyhow::Result<Self> {
        let mut values = Values::new();
        for (key, value) in cluster.iter().filter(|(key, _)| !REPOSITORY_KEYS.contains(&key.as_str())) {
            values.insert(key.clone(), configuration::reveal(&host_files.directory, value).with_context(|| key.clone())?);
        }
        values.extend(host_values(host_files).into_iter().map(|(key, value)| (format!("{HOST}{key}"), value)));
        let now = Timestamp::now().as_second();
        Ok(Self { values, peers, renewed_s: now - now % RENEWAL.as_secs(), ..Self::default() })
    }

    /// `config` includes the cluster configuration. Blocking I/O.
    pub fn give_to_archiver(&self, config: &Config) -> anyhow::Result<()> {
        // The agent's user need not be able to read a key that a host's file names. The secrets are then left out.
        let key = config.backup.as_ref().and_then(|backup| Key::read(backup.key_file.as_ref()?).ok());
        Ok(configuration::write_json(&config.exchange().join(FILE), &self.sealed(&config.cluster, key.as_ref())?)?)
    }

    fn sealed(&self, cluster: &str, key: Option<&Key>) -> anyhow::Result<Self> {
        let (mut values, mut secrets) = (self.values.clone(), Values::new());
        for (name, value) in &mut values {
            let plain_name = name.strip_prefix(HOST).unwrap_or(name);
            if plain_name == APPLICATION_PASSWORD || is_secret(plain_name, value) {
                secrets.insert(name.clone(), std::mem::replace(value, MASK.to_owned()));
            }
        }
        let mut stored = Self { values, peers: self.peers.clone(), renewed_s: self.renewed_s, ..Self::default() };
        if let Some(key) = key {
            stored.sealed = hex::encode(key.encrypt(&serde_json::to_vec(&secrets)?)?);
            (stored.recipients, stored.has_secret_key) = (key.public_keys().clone(), key.can_decrypt());
            stored.signatures = stored.sign(cluster, key);
        }
        Ok(stored)
    }

    /// The name is signed too, because clusters may share a key.
    fn sign(&self, cluster: &str, key: &Key) -> BTreeSet<String> {
        let Self { values, recipients, has_secret_key, peers, renewed_s, sealed, signatures: _, is_signed: _ } = self;
        key.sign(json!([cluster, values, recipients, has_secret_key, peers, renewed_s, sealed]).to_string().as_bytes())
    }

    /// Reads what the archiver has stored, with the secrets if `key` decrypts them.
    pub fn open(stored: &[u8], cluster: &str, key: Option<&Key>, archive_end: Timestamp) -> anyhow::Result<Self> {
        let mut saved: Self = serde_json::from_slice(stored)?;
        let is_current = archive_end.as_second().saturating_sub(saved.renewed_s) < RENEWAL.as_secs() * 2;
        saved.is_signed = is_current && key.is_some_and(|key| !saved.sign(cluster, key).is_disjoint(&saved.signatures));
        let sealed = hex::decode(std::mem::take(&mut saved.sealed))?;
        if let Some(Ok(secrets)) = key.filter(|_| !sealed.is_empty()).map(|key| key.decrypt(&sealed)) {
            saved.values.extend(serde_json::from_slice::<Values>(&secrets)?);
        }
        Ok(saved)
    }
}

fn host_values(config: &Config) -> Values {
    let mut values = config.database.as_ref().map(database_values).unwrap_or_default();
    values.extend(config.parameters().into_iter().map(|(name, value)| (format!("parameters.{name}"), value)));
    flatten("backup", &json!(config.backup), &mut values);
    values.retain(|key, _| !matches!(key.as_str(), "backup.store" | "backup.options_file" | "backup.key_file"));
    let others = [
        ("fencing_file", config.fencing_file.is_some()),
        ("virtual_ip", config.virtual_ip.is_some()),
        ("named_tokens_file", config.named_tokens_file.is_some()),
        ("notifications", !config.notifications.is_empty()),
        ("router_allow", config.router_allow != regent_access::Network::all_addresses()),
        ("proxy_protocol", config.tell_client_addresses),
        ("performance", config.performance),
        ("source", config.move_in.is_some()),
    ];
    values.extend(others.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| (key.to_owned(), MASK.to_owned())));
    values
}

fn database_values(database: &Database) -> Values {
    let read = |file: &Path| fs::read_to_string(file).unwrap_or_else(|_| MASK.to_owned());
    let application = database.application.as_ref();
    let password = |file: &Path| read_user_password(file).map_or_else(|_| MASK.to_owned(), |secret| secret.reveal().to_owned());
    let entries = [
        (PORT, Some(database.port.to_string())),
        (APPLICATION_USER, application.map(|application| application.user.clone())),
        (APPLICATION_DATABASE, application.map(|application| application.database.clone())),
        (APPLICATION_PASSWORD, application.map(|application| password(&application.password_file))),
        ("client_rules", database.client_rules.clone().or_else(|| database.client_rules_file.as_deref().map(read))),
        ("client_maps", database.client_maps.clone().or_else(|| database.client_maps_file.as_deref().map(read))),
    ];
    entries.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
}

fn flatten(key: &str, value: &Value, values: &mut Values) {
    match value {
        Value::Null => {}
        Value::Object(fields) => fields.iter().for_each(|(name, value)| flatten(&format!("{key}.{name}"), value, values)),
        Value::String(text) => _ = values.insert(key.to_owned(), text.clone()),
        other => _ = values.insert(key.to_owned(), other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_left_out_without_a_key() {
        let values =
            [("notifications.chat.url", "hunter2"), ("host.application.password", "hunter2"), ("parameters.work_mem", "8MB")];
        let values = values.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let stored =
            serde_json::to_vec(&SavedConfiguration { values, ..SavedConfiguration::default() }.sealed("shop", None).unwrap())
                .unwrap();
        assert!(!String::from_utf8_lossy(&stored).contains("hunter2"));
        assert_eq!(
            Vec::from_iter(SavedConfiguration::open(&stored, "shop", None, Timestamp::MAX).unwrap().values.into_values()),
            [MASK, MASK, "8MB"]
        );
    }

    #[test]
    fn only_the_unchanged_current_configuration_of_the_same_cluster_counts_as_signed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX").unwrap();
        let key = Key::read(file.path()).unwrap();
        let is_signed_at = |second: i64, cluster: &str, field: &str, value: Value| {
            let mut stored = json!(SavedConfiguration::default().sealed("shop", Some(&key)).unwrap());
            (stored["is_signed"], stored[field]) = (json!(true), value);
            let end = Timestamp::from_second(second).unwrap();
            SavedConfiguration::open(stored.to_string().as_bytes(), cluster, Some(&key), end).unwrap().is_signed
        };
        let is_signed = |cluster, field, value| is_signed_at(3599, cluster, field, value);
        assert!(is_signed("shop", "values", json!({})));
        assert!(!is_signed("other", "values", json!({})));
        assert!(!is_signed("shop", "values", json!({ "tokens.mine": "admin 0" })));
        assert!(!is_signed("shop", "recipients", json!(["age1mine"])));
        assert!(!is_signed("shop", "peers", json!(["10.0.0.9:7000"])));
        assert!(!is_signed_at(3600, "shop", "values", json!({})));
        assert!(!is_signed_at(3600, "shop", "renewed_s", json!(3600)));
        assert!(!is_signed("shop", "signatures", json!([])));
    }
}
