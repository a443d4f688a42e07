//! Preflight checks of a running server before adoption: blockers, the settings that Regent overrides, and those that it keeps.
//!
//! ```text
//!   old server ── read-only queries ──► facts ── pure checks ──► findings, each with its remedy
//!                                         └────────────────────► SourceProfile: what adoption needs after the server has stopped
//! ```

pub(crate) mod family;
mod family_facts;
mod family_options;
mod family_settings;
pub(crate) mod family_source;
mod runtime_changes;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use regent_core::{EngineKind, Position, server_settings};
use regent_supervisor::protocol::FileContent;
use serde::{Deserialize, Serialize};

use crate::client_rules::ClientRules;
pub use crate::compat::names::examine::*;
use crate::config::Secret;
use crate::error::EngineError;
use crate::postgres;

/// The socket and account with which to query the old server.
#[derive(Clone, Debug)]
pub struct SocketLogin {
    /// The directory that contains the socket.
    pub directory: PathBuf,
    /// The socket's file name.
    pub socket: String,
    /// A user account that can read everything.
    pub user: String,
    /// Empty if the server authenticates by the operating system user.
    pub password: Secret,
}

/// A preflight blocker or warning, with its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Whether this is a blocker, which prevents the adoption.
    pub refuses: bool,
    /// The description of the problem.
    pub what: String,
    /// Empty if no action is needed.
    pub remedy: String,
}

/// The facts about the old server that an adoption needs after the server has stopped.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceProfile {
    /// The version string, as the server reports it.
    pub version: String,
    /// The superuser that `initdb` created (PostgreSQL).
    pub superuser: String,
    /// `gtid_binlog_state`, which a new binlog would otherwise lose (MariaDB).
    pub gtid_state: String,
    /// The host that the server replicates from. Empty if no receiver is running, even if a source is configured.
    pub upstream: String,
    /// Whether clients can write.
    pub writable: bool,
    /// The server's replication position.
    pub held: ServerPosition,
    /// The replicas that are connected to the server.
    pub followers: Vec<String>,
    /// The path of its binlog index (MySQL, MariaDB).
    pub log_index: String,
    /// The user's parameters, for `database.server_settings`.
    pub settings: BTreeMap<String, String>,
    /// Files to put into the data directory, so that clones carry them to all members (PostgreSQL).
    pub files: Vec<FileContent>,
    /// The user's client authentication rules, if they go beyond requiring a password (PostgreSQL).
    pub rules: Option<ClientRules>,
    /// The previous values of the user's parameters that Regent now manages.
    pub taken: BTreeMap<String, String>,
    /// Blockers that apply only to members of a later major version, which load a dump because they cannot clone (MySQL).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub of_a_dump: Vec<Finding>,
    /// Whether the clone plugin is loaded (MySQL). If not, it may still be available: only an attempt to load it can tell.
    #[serde(skip)]
    pub gives_clones: bool,
    /// Whether members of any version need a dump, because the source is a managed database or has no GTIDs (MySQL).
    #[serde(skip)]
    pub is_dumped: bool,
}

/// A server's position, if known, for comparison with its replicas.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerPosition {
    /// See [`crate::Status::system_id`].
    pub system_id: String,
    /// `None` if the server has no GTIDs (MySQL, MariaDB).
    pub position: Option<Position>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct PreflightReport {
    /// Blockers come first.
    pub findings: Vec<Finding>,
    /// A summary of the server's contents, for display.
    pub holds: String,
    /// The old server's version, position and parameters.
    pub heritage: SourceProfile,
}

/// Runs the preflight checks on the old server. Changes nothing.
pub async fn examine(kind: EngineKind, login: &SocketLogin) -> Result<PreflightReport, EngineError> {
    examine_with_options(kind, login, &[]).await
}

/// Like [`examine`]. `options` are those in a MySQL or MariaDB server's files and command line, without their dashes.
pub async fn examine_with_options(
    kind: EngineKind,
    login: &SocketLogin,
    options: &[String],
) -> Result<PreflightReport, EngineError> {
    let mut report = match kind {
        EngineKind::Postgres => postgres::run_preflight(login).await?,
        EngineKind::Mysql | EngineKind::Mariadb => family::examine(kind, login, options).await?,
    };
    report.findings.sort_by_key(|finding| !finding.refuses);
    Ok(report)
}

/// Whether Regent manages this parameter, overriding the user's value.
pub(crate) fn is_managed(kind: EngineKind, name: &str) -> bool {
    server_settings::check(kind, name).is_err() || server_settings::is_ignored(kind, name)
}

/// Lists the first few names and counts the rest.
pub(crate) fn short_list(names: &[String]) -> String {
    const MAX_SHOWN: usize = 5;
    let shown = names.iter().take(MAX_SHOWN).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

impl ServerPosition {
    /// Whether this server has every transaction of `other`. `None` if either position is unknown.
    #[must_use]
    pub fn contains(&self, other: &Self) -> Option<bool> {
        let (own, other_position) = self.position.as_ref().zip(other.position.as_ref())?;
        Some(self.system_id == other.system_id && own.contains(other_position))
    }
}

impl Finding {
    #[must_use]
    pub fn blocker(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { refuses: true, what: what.into(), remedy: remedy.into() }
    }

    #[must_use]
    pub fn warning(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { refuses: false, what: what.into(), remedy: remedy.into() }
    }

    /// A finding that lists the affected objects. `None` if `names` is empty.
    pub(crate) fn for_objects(is_blocker: bool, names: &[String], what: &str, remedy: &str) -> Option<Self> {
        let finding = || Self { refuses: is_blocker, what: format!("{what}: {}", short_list(names)), remedy: remedy.to_owned() };
        (!names.is_empty()).then(finding)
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
    fn long_list_is_truncated_with_a_count() {
        let names: Vec<String> = (1..=7).map(|number| format!("t{number}")).collect();
        assert_eq!(short_list(&names), "t1, t2, t3, t4, t5 and 2 more");
        assert_eq!(short_list(&names[..1]), "t1");
        assert_eq!(Finding::for_objects(true, &[], "tables", ""), None);
    }

    #[test]
    fn comparing_servers_needs_known_positions_and_the_same_system_id() {
        let server =
            |gtids: &str| ServerPosition { position: gtids.parse().ok().map(Position::Mariadb), ..ServerPosition::default() };
        assert_eq!(server("0-1-9").contains(&server("0-1-7")), Some(true));
        assert_eq!(server("0-1-9").contains(&server("0-1-7,0-2-8")), Some(false));
        assert_eq!(server("0-1-9").contains(&ServerPosition::default()), None);
        let other = ServerPosition { system_id: "7".to_owned(), ..server("0-1-7") };
        assert_eq!(server("0-1-9").contains(&other), Some(false));
    }
}
