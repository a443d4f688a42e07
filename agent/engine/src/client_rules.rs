//! Custom client authentication rules for PostgreSQL: their source, contents and validation.
//!
//! The rules have the format of `pg_hba.conf` and `pg_ident.conf`. Regent's own lines come first ([`crate::postgres`]), so a
//! custom rule cannot admit a client to Regent's accounts. Rules that name those accounts are still rejected here, before a
//! server sees them.

pub(crate) mod account_hosts;
mod addresses;
mod check;
mod inherit;
mod lines;

use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

pub use crate::compat::names::client_rules::*;
pub use account_hosts::account_rule;
pub(crate) use check::is_regent_account;
pub use inherit::{Inherited, inherit};

/// The size limit of each file. It is ample for real rules, and a request to the supervisor cannot be much larger.
const MAX_BYTES: usize = 256 << 10;

/// The source of the `pg_hba.conf` or `pg_ident.conf` text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TextSource {
    /// Inline in the configuration.
    Text(String),
    /// In a file that may change at any time.
    File(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulesSource {
    /// Who may connect, from where and how: lines of `pg_hba.conf`.
    pub rules: TextSource,
    /// User name maps: lines of `pg_ident.conf`.
    pub maps: Option<TextSource>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientRules {
    /// Lines of `pg_hba.conf`.
    pub rules: String,
    /// Lines of `pg_ident.conf`.
    pub maps: String,
}

impl RulesSource {
    /// Reads and validates the current rules.
    ///
    /// # Errors
    /// A file is unreadable or partly written, or a rule is unsupported. The error gives the line and the remedy.
    pub fn read(&self) -> Result<ClientRules, String> {
        let rules = self.rules.read("client_rules")?;
        let problems = check::hba_problems(&rules);
        if !problems.is_empty() {
            return Err(format!("{}: {}", self.rules.name("client_rules"), problems.join("; ")));
        }
        let maps = self.maps.as_ref().map(|maps| maps.read("client_maps")).transpose()?.unwrap_or_default();
        let problems = check::ident_problems(&maps);
        if !problems.is_empty() {
            return Err(format!("{}: {}", self.maps_name(), problems.join("; ")));
        }
        Ok(ClientRules { rules, maps })
    }

    /// The source of the `pg_ident.conf` lines, for messages.
    pub(crate) fn maps_name(&self) -> String {
        self.maps.as_ref().map_or_else(|| "client_maps".to_owned(), |maps| maps.name("client_maps"))
    }
}

impl TextSource {
    /// The name for messages: the file's path, or `setting` for inline text.
    pub(crate) fn name(&self, setting: &str) -> String {
        match self {
            Self::Text(_) => format!("database.{setting}"),
            Self::File(path) => path.display().to_string(),
        }
    }

    fn read(&self, setting: &str) -> Result<String, String> {
        let result = match self {
            Self::Text(text) => decode_text(format!("{text}\n").as_bytes()),
            Self::File(path) => read_file(path),
        };
        result.map_err(|reason| format!("{} {reason}", self.name(setting)))
    }
}

fn read_file(path: &Path) -> Result<String, String> {
    #[allow(clippy::disallowed_methods, reason = "the administrator controls this file")]
    let bytes = std::fs::read(path).map_err(|error| format!("cannot be read ({error})"))?;
    if !bytes.ends_with(b"\n") {
        // A file that is being written, or whose disk was full, can end in a truncated rule that is weaker than intended.
        return Err("does not end with a line break: it may be partly written".to_owned());
    }
    decode_text(&bytes)
}

fn decode_text(bytes: &[u8]) -> Result<String, String> {
    if bytes.len() > MAX_BYTES {
        return Err(format!("is longer than {} KiB", MAX_BYTES >> 10));
    }
    let text = std::str::from_utf8(bytes).map_err(|_| "is not UTF-8 text")?;
    if text.contains('\0') {
        return Err("is not a text file".to_owned());
    }
    // Strip the byte order mark that Windows editors add.
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text).to_owned())
}

impl ClientRules {
    /// Checks that members would accept these rules unchanged.
    ///
    /// # Errors
    /// The error gives the file, the line and the remedy.
    pub fn check(&self) -> Result<(), String> {
        let files = [
            ("pg_hba.conf", &self.rules, check::hba_problems(&self.rules)),
            ("pg_ident.conf", &self.maps, check::ident_problems(&self.maps)),
        ];
        for (name, text, problems) in files {
            decode_text(text.as_bytes()).map_err(|reason| format!("{name} {reason}"))?;
            if !problems.is_empty() {
                return Err(format!("{name}: {}", problems.join("; ")));
            }
        }
        Ok(())
    }

    /// A hash that lets members compare their rules without revealing them.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        let text = format!("{}\0{}", self.rules, self.maps);
        hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..8])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<ClientRules, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("rules");
        std::fs::write(&path, bytes).expect("write the rules file");
        RulesSource { rules: TextSource::File(path), maps: None }.read()
    }

    #[test]
    fn missing_truncated_or_binary_file_is_refused() {
        let missing = RulesSource { rules: TextSource::File("/nowhere/rules".into()), maps: None };
        assert!(missing.read().is_err_and(|error| error.starts_with("/nowhere/rules cannot be read")));
        for (bytes, expected) in [
            (&b"hostssl all all all md5 clientcert=ver"[..], "partly written"),
            (b"", "partly written"),
            (b"# nobody yet\n", "no rule"),
            (b"host all all all md5 \xff\n", "UTF-8"),
            (b"host all all all md5\0\n", "not a text file"),
        ] {
            assert!(read(bytes).is_err_and(|error| error.contains(expected)), "{expected}");
        }
        assert_eq!(
            read("\u{feff}host all all all md5\r\n".as_bytes()).expect("read the rules").rules,
            "host all all all md5\r\n"
        );
    }

    #[test]
    fn inline_rules_need_no_trailing_newline_and_ident_maps_change_the_fingerprint() {
        let text = |text: &str| Some(TextSource::Text(text.to_owned()));
        let source = |maps| RulesSource { rules: TextSource::Text("local all all peer map=x".to_owned()), maps };
        let (with, without) = (
            source(text("x root app")).read().expect("read the rules with maps"),
            source(None).read().expect("read the rules without maps"),
        );
        assert_ne!(with.fingerprint(), without.fingerprint());
        assert!(source(text("x root regent")).read().is_err_and(|error| error.starts_with("database.client_maps: line 1")));
    }
}
