//! The cluster configuration: database parameters, client rules, backups, notifications and tokens that all members share.
//!
//! It is a flat map with keys such as `parameters.work_mem`. Raft replicates it to every member, witnesses included, so the value
//! of a secret is only a reference. The database members exchange the secret itself directly.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::server_settings::canonical_name;

/// The first segment of each key.
pub const ALL_SECTIONS: &[&str] =
    &["parameters", "client_rules", "client_maps", "backup", "notifications", "tokens", "switchover", "warming"];
/// The sections of release 0.6. The length is part of its type, so it cannot grow.
pub const SECTIONS: [&str; 6] = ["parameters", "client_rules", "client_maps", "backup", "notifications", "tokens"];
/// The section under which the history and an export list the cluster's [`crate::Settings`]. They are stored apart from `values`.
pub const SETTINGS: &str = "settings";
/// Stands for a secret in every reply. In a request it keeps the current secret.
pub const MASK: &str = "(secret)";
/// Starts a reference to a secret. No user's value may contain a NUL, so none can forge a reference.
const SECRET_PREFIX: &str = "\0secret:";
const HISTORY_MAX: usize = 50;
/// Every Raft snapshot holds the history, so large values shorten it.
const HISTORY_BYTES_MAX: usize = 128 << 10;

pub type Values = BTreeMap<String, String>;
/// New values by key. `None` removes the key.
pub type Patch = BTreeMap<String, Option<String>>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Configuration {
    /// 0 until the first change.
    pub version: u64,
    pub values: Values,
    /// The newest changes, oldest first.
    pub history: VecDeque<Revision>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Revision {
    pub version: u64,
    /// Unix time, informational.
    pub at_ms: u64,
    pub actor: String,
    pub changes: Vec<Change>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Change {
    pub key: String,
    pub old: Option<String>,
    pub new: Option<String>,
}

#[must_use]
pub fn section(key: &str) -> &str {
    key.split_once('.').map_or(key, |(section, _)| section)
}

/// Whether the value must be kept from witnesses, the journal and API replies.
#[must_use]
pub fn is_secret(key: &str, value: &str) -> bool {
    let (key, value) = (canonical_name(key), value.to_ascii_lowercase());
    match section(&key) {
        "backup" => matches!(key.as_str(), "backup.options" | "backup.key"),
        "notifications" => !key.ends_with(".format"),
        "client_rules" => value.contains("ldapbindpasswd") || value.contains("radiussecret"),
        // Shell commands and connection strings often carry credentials.
        "parameters" => {
            let endings = ["password", "passphrase", "pwd", "secret", "token", "key", "conninfo", "command", "url"];
            let is_switch = matches!(value.trim(), "" | "on" | "off" | "0" | "1" | "true" | "false" | "yes" | "no" | "force");
            endings.iter().any(|ending| key.ends_with(ending)) && !is_switch
        }
        _ => false,
    }
}

/// [`is_secret`] for a database parameter, unless it only names the file of a key.
#[must_use]
pub fn is_secret_parameter(name: &str, value: &str) -> bool {
    let names_file = canonical_name(name).ends_with("ssl_key") || value.starts_with("FILE:");
    is_secret(&format!("parameters.{name}"), value) && !names_file
}

#[must_use]
pub fn secret_reference(id: &str) -> String {
    format!("{SECRET_PREFIX}{id}")
}

/// The ID of the secret that `value` refers to. It is safe in a file name.
#[must_use]
pub fn secret_id(value: &str) -> Option<&str> {
    value.strip_prefix(SECRET_PREFIX).filter(|id| id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-'))
}

impl Configuration {
    /// The entries of `patch` that differ from the current values.
    #[must_use]
    pub fn diff(&self, patch: Patch) -> Vec<Change> {
        let changes = patch.into_iter().map(|(key, new)| Change { old: self.values.get(&key).cloned(), key, new });
        changes.filter(|change| change.old != change.new).collect()
    }

    /// The next version.
    #[must_use]
    pub fn with_changes(&self, changes: Vec<Change>, actor: &str, at_ms: u64) -> Self {
        let mut next = Self { version: self.version + 1, ..self.clone() };
        for Change { key, new, .. } in changes.iter().filter(|change| section(&change.key) != SETTINGS) {
            match new {
                Some(value) => next.values.insert(key.clone(), value.clone()),
                None => next.values.remove(key),
            };
        }
        next.history.push_back(Revision { version: next.version, at_ms, actor: actor.to_owned(), changes });
        let is_large = |next: &Self| next.historic_values().map(String::len).sum::<usize>() > HISTORY_BYTES_MAX;
        while next.history.len() > HISTORY_MAX || (next.history.len() > 1 && is_large(&next)) {
            next.history.pop_front();
        }
        next
    }

    /// The patch that restores `version`, or `None` if the history does not reach it. It leaves tokens alone, because a rollback
    /// must not revive a revoked one.
    #[must_use]
    pub fn rollback_patch(&self, version: u64) -> Option<Patch> {
        let oldest = self.history.front().map_or(self.version, |revision| revision.version - 1);
        let mut patch = Patch::new();
        for change in self.history.iter().filter(|revision| revision.version > version).flat_map(|revision| &revision.changes) {
            patch.entry(change.key.clone()).or_insert_with(|| change.old.clone());
        }
        patch.retain(|key, _| section(key) != "tokens");
        (oldest..=self.version).contains(&version).then_some(patch)
    }

    /// The secrets that are in use, or that a rollback could restore.
    #[must_use]
    pub fn secret_ids(&self) -> BTreeSet<&str> {
        self.values.values().chain(self.historic_values()).filter_map(|value| secret_id(value)).collect()
    }

    fn historic_values(&self) -> impl Iterator<Item = &String> {
        self.history.iter().flat_map(|revision| &revision.changes).flat_map(|change| change.old.iter().chain(&change.new))
    }
}

/// Adds the plain values of a document under dotted keys that begin with `prefix`.
pub fn flatten(prefix: &str, document: &Value, values: &mut Values) {
    let key = |name: &str| if prefix.is_empty() { name.to_owned() } else { format!("{prefix}.{name}") };
    match document {
        Value::Object(fields) => fields.iter().for_each(|(name, value)| flatten(&key(name), value, values)),
        Value::String(text) => drop(values.insert(prefix.to_owned(), text.clone())),
        other => drop(values.insert(prefix.to_owned(), other.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patched(configuration: &Configuration, patch: Patch) -> Configuration {
        configuration.with_changes(configuration.diff(patch), "test", 0)
    }

    fn set(configuration: &Configuration, key: &str, value: Option<&str>) -> Configuration {
        patched(configuration, [(key.to_owned(), value.map(str::to_owned))].into())
    }

    #[test]
    fn rollback_restores_every_version_that_the_history_reaches() {
        let mut versions = vec![Configuration::default()];
        for step in 0..60 {
            let value = Some(step.to_string()).filter(|_| step % 4 != 3);
            versions.push(set(&versions[step], &format!("parameters.p{}", step % 3), value.as_deref()));
        }
        let newest = &versions[60];
        for old in &versions[10..] {
            assert_eq!(patched(newest, newest.rollback_patch(old.version).unwrap()).values, old.values);
        }
        assert_eq!((newest.rollback_patch(9), newest.rollback_patch(61)), (None, None));
    }

    #[test]
    fn rollback_does_not_revive_a_revoked_token() {
        let revoked = set(&set(&Configuration::default(), "tokens.ci", Some("admin 00")), "tokens.ci", None);
        assert_eq!(revoked.rollback_patch(1), Some(Patch::new()));
    }

    #[test]
    fn secret_reference_cannot_name_another_file() {
        assert_eq!(secret_id(&secret_reference("0a-1b")), Some("0a-1b"));
        assert_eq!(secret_id(&secret_reference("/../token")), None);
    }
}
