//! Preflight checks of a running server before adoption: blockers, the settings that Regent overrides, and those that it keeps.
//!
//! ```text
//!   the old server ── questions only ──► facts ── judge, pure ──► findings, each with its remedy
//!                                          └────────────────────► Heritage: what the adoption needs once that server is stopped
//! ```

pub(crate) mod family;
mod family_facts;
pub(crate) mod family_outside;
mod family_settings;
mod touched;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use regent_core::{EngineKind, Position, server_settings};
use regent_supervisor::protocol::FileContent;
use serde::{Deserialize, Serialize};

use crate::client_rules::ClientRules;
use crate::config::Secret;
use crate::error::EngineError;
use crate::postgres;

/// Where the old server is asked, and by whom.
#[derive(Clone, Debug)]
pub struct Access {
    /// The directory of its socket.
    pub directory: PathBuf,
    /// The socket's name in it.
    pub socket: String,
    /// A person's account that may read everything.
    pub user: String,
    /// Its password; empty where the server goes by the user of the process.
    pub password: Secret,
}

/// Something that was found out, with what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Whether it keeps the server from being adopted.
    pub refuses: bool,
    /// What it is.
    pub what: String,
    /// What to do; empty where there is nothing.
    pub remedy: String,
}

/// What an adoption needs to know of the old server once that is stopped.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Heritage {
    /// As the server said it.
    pub version: String,
    /// The superuser that `initdb` made (PostgreSQL).
    pub superuser: String,
    /// How far its history goes, where a new log would begin anew (MariaDB).
    pub gtid_state: String,
    /// Whom it receives from, if anybody. One that it only was told of once is none.
    pub upstream: String,
    /// Whether clients can write there.
    pub writable: bool,
    /// How much of its history it holds.
    pub held: Holdings,
    /// Who receives from it.
    pub followers: Vec<String>,
    /// The list of its binary logs (MySQL, MariaDB).
    pub log_index: String,
    /// People's settings for `database.server_settings`.
    pub settings: BTreeMap<String, String>,
    /// Files for the data directory: they go to all members with it (PostgreSQL).
    pub files: Vec<FileContent>,
    /// People's own rules for clients, where they say more than that people have passwords (PostgreSQL).
    pub rules: Option<ClientRules>,
    /// Settings that were people's, and are Regent's own: what they said.
    pub taken: BTreeMap<String, String>,
    /// What keeps members that cannot clone it, being of a later series, from reading its dump (MySQL).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub of_a_dump: Vec<Finding>,
    /// Whether it has loaded the plugin by which others clone it (MySQL). Nobody knows before whether it can.
    #[serde(skip)]
    pub gives_clones: bool,
    /// Whether it is dumped whatever the members are: it is managed, or has no GTIDs (MySQL).
    #[serde(skip)]
    pub is_dumped: bool,
}

/// How much a server holds, as far as it can tell: to be compared with what its replicas hold.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Holdings {
    /// See [`crate::Status::system_id`].
    pub system_id: String,
    /// `None` where it has no GTIDs (MySQL, MariaDB).
    pub position: Option<Position>,
}

/// What the old server has told.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Examined {
    /// All at once; what refuses comes first.
    pub findings: Vec<Finding>,
    /// What it holds, in words.
    pub holds: String,
    /// For the adoption.
    pub heritage: Heritage,
}

/// Asks the old server everything. Changes nothing.
///
/// # Errors
/// It cannot be asked: what it refuses, with a remedy.
pub async fn examine(kind: EngineKind, access: &Access) -> Result<Examined, EngineError> {
    let mut examined = match kind {
        EngineKind::Postgres => postgres::examine(access).await?,
        EngineKind::Mysql | EngineKind::Mariadb => family::examine(kind, access).await?,
    };
    examined.findings.sort_by_key(|finding| !finding.refuses);
    Ok(examined)
}

/// Whether a setting was people's and is Regent's own from now on.
pub(crate) fn is_taken(kind: EngineKind, name: &str) -> bool {
    server_settings::check(kind, name).is_err() || server_settings::is_without_effect(kind, name)
}

/// The first of many, and how many more there are.
pub(crate) fn some(names: &[String]) -> String {
    const SHOWN: usize = 5;
    let shown = names.iter().take(SHOWN).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

// === impl Holdings ===

impl Holdings {
    /// Whether everything that `other` holds is here; `None` where one of them does not tell.
    #[must_use]
    pub fn contains(&self, other: &Self) -> Option<bool> {
        let (mine, theirs) = self.position.as_ref().zip(other.position.as_ref())?;
        Some(self.system_id == other.system_id && mine.contains(theirs))
    }
}

// === impl Finding ===

impl Finding {
    /// Keeps the server from being adopted.
    #[must_use]
    pub fn refuse(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { refuses: true, what: what.into(), remedy: remedy.into() }
    }

    /// People should know it.
    #[must_use]
    pub fn tell(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { refuses: false, what: what.into(), remedy: remedy.into() }
    }

    /// One that names what it is about; none where there are no names.
    pub(crate) fn about(refuses: bool, names: &[String], what: &str, remedy: &str) -> Option<Self> {
        let named = || Self { refuses, what: format!("{what}: {}", some(names)), remedy: remedy.to_owned() };
        (!names.is_empty()).then(named)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(f, "; {}", self.remedy) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_cut_and_counted() {
        let names: Vec<String> = (1..=7).map(|number| format!("t{number}")).collect();
        assert_eq!(some(&names), "t1, t2, t3, t4, t5 and 2 more");
        assert_eq!(some(&names[..1]), "t1");
        assert_eq!(Finding::about(true, &[], "tables", ""), None);
    }

    #[test]
    fn a_server_that_does_not_tell_what_it_holds_is_contained_in_none() {
        let held = |gtids: &str| Holdings { position: gtids.parse().ok().map(Position::Mariadb), ..Holdings::default() };
        assert_eq!(held("0-1-9").contains(&held("0-1-7")), Some(true));
        assert_eq!(held("0-1-9").contains(&held("0-1-7,0-2-8")), Some(false));
        assert_eq!(held("0-1-9").contains(&Holdings::default()), None);
        let other = Holdings { system_id: "7".to_owned(), ..held("0-1-7") };
        assert_eq!(held("0-1-9").contains(&other), Some(false));
    }
}
