//! The `notifications` section of the configuration file.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::Url;
use serde::{Deserialize, Serialize};

/// The shortest key that Standard Webhooks allows, in bytes.
const MIN_KEY_BYTES: usize = 24;

/// A receiver of notifications.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NotificationTarget {
    /// Unique name, of at most 64 letters, digits, `-` and `_`. Required.
    pub name: String,
    /// `slack` for a Slack-compatible incoming webhook, or `webhook` for signed JSON. Required.
    pub format: NotificationFormat,
    /// File with the receiver's URL, which is a secret. The agent reads it for each delivery. Required.
    pub url_file: PathBuf,
    /// File with the signing key: at least 24 bytes in base64, optionally after `whsec_`. Required with `format: webhook`.
    #[serde(default)]
    pub secret_file: Option<PathBuf>,
    /// CA certificates to trust in addition to the system's. Default: none.
    #[serde(default)]
    pub ca_file: Option<PathBuf>,
}

/// The body of a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NotificationFormat {
    /// `{"text": …}`.
    Slack,
    /// The journal entry, signed as in Standard Webhooks.
    Webhook,
}

impl NotificationTarget {
    /// Reads the URL. Errors never quote it, because it is a secret.
    pub fn url(&self) -> Result<Url, String> {
        let text = read(&self.url_file)?;
        // Reject whitespace, because the URL parser would join two lines into one URL.
        let url =
            Url::parse(&text).ok().filter(|url| matches!(url.scheme(), "http" | "https") && !text.contains(char::is_whitespace));
        url.ok_or_else(|| format!("{} must hold one http:// or https:// URL", self.url_file.display()))
    }

    /// Reads the signing key.
    pub fn key(&self) -> Result<Option<Vec<u8>>, String> {
        let Some(file) = &self.secret_file else { return Ok(None) };
        let encoded: String = read(file)?.trim_start_matches("whsec_").split_whitespace().collect();
        let key = STANDARD.decode(encoded).ok().filter(|key| key.len() >= MIN_KEY_BYTES);
        key.map(Some)
            .ok_or_else(|| format!("{} must hold a key in base64: create one with `openssl rand -base64 32`", file.display()))
    }
}

fn read(file: &Path) -> Result<String, String> {
    let text = std::fs::read_to_string(file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    Ok(text.trim_start_matches('\u{feff}').trim().to_owned())
}

/// Validates the targets without reading their files, because a missing file must not keep the database from starting.
pub(super) fn check(targets: &[NotificationTarget]) -> Result<(), String> {
    let mut names = BTreeSet::new();
    for NotificationTarget { name, format, secret_file, .. } in targets {
        let is_plain = (1..=64).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
        if !is_plain || !names.insert(name) {
            return Err(format!("notifications: the name {name:?} must be unique, and have 1 to 64 letters, digits, - and _"));
        }
        if *format == NotificationFormat::Webhook && secret_file.is_none() {
            return Err(format!("notifications: {name} needs a secret_file to sign its messages"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_file_holds_exactly_one_url() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (name, format, url_file) = (String::new(), NotificationFormat::Slack, file.path().to_owned());
        let target = NotificationTarget { name, format, url_file, secret_file: None, ca_file: None };
        for (text, is_valid) in [("\u{feff}https://a/x\r\n", true), ("https://a/x\nhttps://b/y\n", false), ("file:///x", false)] {
            std::fs::write(file.path(), text).unwrap();
            assert_eq!(target.url().is_ok(), is_valid, "{text}");
        }
    }
}
