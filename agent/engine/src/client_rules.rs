//! Custom client authentication rules for PostgreSQL: their source, contents and validation.
//!
//! They have the format of `pg_hba.conf` and `pg_ident.conf`. Regent's own lines precede them ([`crate::postgres`]), so they
//! cannot admit a client as Regent. Rules that name Regent's accounts are still rejected here, before a server sees them.

pub(crate) mod account_hosts;
mod addresses;
mod check;
mod inherit;
mod lines;

use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

pub use account_hosts::account_rule;
pub use inherit::{Inherited, inherit};

/// More than anybody writes; a request to the supervisor has no room for much more. Bytes.
const MOST: usize = 256 << 10;

/// Where one of the two texts stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// Here.
    Text(String),
    /// In a file that may change at any time.
    File(PathBuf),
}

/// Where the rules stand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulesSource {
    /// Who may connect, from where and how: lines of `pg_hba.conf`.
    pub rules: Place,
    /// Names that other systems know people by: lines of `pg_ident.conf`.
    pub maps: Option<Place>,
}

/// What they say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientRules {
    /// Lines of `pg_hba.conf`.
    pub rules: String,
    /// Lines of `pg_ident.conf`.
    pub maps: String,
}

// === impl RulesSource ===

impl RulesSource {
    /// What stands there now.
    ///
    /// # Errors
    /// It cannot be read, was written in part, or says what is not taken: which line, and what to do.
    pub fn read(&self) -> Result<ClientRules, String> {
        let rules = self.rules.read("client_rules")?;
        let wrong = check::rules(&rules);
        if !wrong.is_empty() {
            return Err(format!("{}: {}", self.rules.name("client_rules"), wrong.join("; ")));
        }
        let maps = self.maps.as_ref().map(|maps| maps.read("client_maps")).transpose()?.unwrap_or_default();
        let wrong = check::maps(&maps);
        if !wrong.is_empty() {
            return Err(format!("{}: {}", self.maps_name(), wrong.join("; ")));
        }
        Ok(ClientRules { rules, maps })
    }

    /// For people: where the lines of `pg_ident.conf` stand.
    pub(crate) fn maps_name(&self) -> String {
        self.maps.as_ref().map_or_else(|| "client_maps".to_owned(), |maps| maps.name("client_maps"))
    }
}

// === impl Place ===

impl Place {
    /// For people. `setting` has it where it is no file.
    pub(crate) fn name(&self, setting: &str) -> String {
        match self {
            Self::Text(_) => format!("database.{setting}"),
            Self::File(path) => path.display().to_string(),
        }
    }

    fn read(&self, setting: &str) -> Result<String, String> {
        let read = match self {
            Self::Text(text) => whole(format!("{text}\n").as_bytes()),
            Self::File(path) => read_file(path),
        };
        read.map_err(|why| format!("{} {why}", self.name(setting)))
    }
}

fn read_file(path: &Path) -> Result<String, String> {
    #[allow(clippy::disallowed_methods, reason = "the administrator controls this file")]
    let bytes = std::fs::read(path).map_err(|error| format!("cannot be read ({error})"))?;
    if !bytes.ends_with(b"\n") {
        // Of a file that is being written, or whose disk was full, the last rule may be weaker than it was meant.
        return Err("does not end with a line break: it may be partly written".to_owned());
    }
    whole(&bytes)
}

fn whole(bytes: &[u8]) -> Result<String, String> {
    if bytes.len() > MOST {
        return Err(format!("is longer than {} KiB", MOST >> 10));
    }
    let text = std::str::from_utf8(bytes).map_err(|_| "is not UTF-8 text")?;
    if text.contains('\0') {
        return Err("is not a text file".to_owned());
    }
    // Editors of Windows begin a file with it.
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text).to_owned())
}

// === impl ClientRules ===

impl ClientRules {
    /// Whether members would take them as they stand.
    ///
    /// # Errors
    /// They would not: which line of which file, and what to do.
    pub fn check(&self) -> Result<(), String> {
        let files =
            [("pg_hba.conf", &self.rules, check::rules(&self.rules)), ("pg_ident.conf", &self.maps, check::maps(&self.maps))];
        for (name, text, wrong) in files {
            whole(text.as_bytes()).map_err(|why| format!("{name} {why}"))?;
            if !wrong.is_empty() {
                return Err(format!("{name}: {}", wrong.join("; ")));
            }
        }
        Ok(())
    }

    /// Tells whether two members have the same, and nothing of what they are.
    #[must_use]
    pub fn print(&self) -> String {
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
        std::fs::write(&path, bytes).expect("written");
        RulesSource { rules: Place::File(path), maps: None }.read()
    }

    #[test]
    fn a_file_that_is_missing_torn_or_no_text_is_refused_with_its_name() {
        let gone = RulesSource { rules: Place::File("/nowhere/rules".into()), maps: None };
        assert!(gone.read().is_err_and(|why| why.starts_with("/nowhere/rules cannot be read")));
        for (bytes, says) in [
            (&b"hostssl all all all md5 clientcert=ver"[..], "partly written"),
            (b"", "partly written"),
            (b"# nobody yet\n", "no rule"),
            (b"host all all all md5 \xff\n", "UTF-8"),
            (b"host all all all md5\0\n", "not a text file"),
        ] {
            assert!(read(bytes).is_err_and(|why| why.contains(says)), "{says}");
        }
        assert_eq!(read("\u{feff}host all all all md5\r\n".as_bytes()).expect("good").rules, "host all all all md5\r\n");
    }

    #[test]
    fn a_text_in_the_settings_needs_no_line_break_and_both_texts_make_the_print() {
        let text = |text: &str| Some(Place::Text(text.to_owned()));
        let source = |maps| RulesSource { rules: Place::Text("local all all peer map=x".to_owned()), maps };
        let (with, without) = (source(text("x root app")).read().expect("good"), source(None).read().expect("good"));
        assert_ne!(with.print(), without.print());
        assert!(source(text("x root regent")).read().is_err_and(|why| why.starts_with("database.client_maps: line 1")));
    }
}
