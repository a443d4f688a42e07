//! Server start options and the repairs that precede a start.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// How to start the server. The program is the supervisor's own (`regent supervise -- mysqld …`); the agent adds arguments.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Start {
    /// Appended to the supervisor's command line.
    pub args: Vec<String>,
    /// Added to its environment.
    pub env: Vec<(String, String)>,
    /// Files that must hold this text before the server starts, relative to the data directory (`standby.signal`,
    /// `pg_hba.conf`), written durably with mode 0600.
    pub files: Vec<FileContent>,
    /// Files that must be gone before the server starts, relative to the data directory, or absolute socket and lock files
    /// in the run directory (a stale lock file keeps MySQL from starting).
    pub remove: Vec<PathBuf>,
    /// Files that only another engine's data directory has: with one of them the start is refused before anything is
    /// written.
    pub foreign: Vec<PathBuf>,
    /// The cluster's random identity: data that are known to be another cluster's are refused before anything is written.
    pub cluster: Option<String>,
    /// What a killed server of this engine may have left half done.
    pub mend: Option<Mend>,
    /// MySQL: settings that count for nothing where people have persisted them; their others are added to `args`. A name that ends in
    /// `*` stands for all that begin so. Empty: what is persisted is left alone.
    #[serde(default)]
    pub owned: Vec<String>,
    /// MySQL: see [`crate::torn_relay`].
    #[serde(default)]
    pub cut_relay_log: bool,
    /// MySQL: what the member holds that has taken over from this one: see [`crate::binlog`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
    /// MariaDB: the same. The reply may be [`super::Done::Undecided`]; an older supervisor starts the server as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced: Option<Box<Replaced>>,
}

/// What decides whether a former primary of MariaDB gives up the end of its log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replaced {
    /// Its `server_id`.
    pub server: u32,
    /// The newest number of that server's that the successor holds, in domain 0.
    pub successor_holds: u64,
    /// File and offset of the log at which the engine's last commit ends, as the engine says itself.
    pub committed: Option<(String, u64)>,
}

/// Files that are put in order before a server starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mend {
    /// PostgreSQL: see [`super::Ask::MendWal`].
    Wal,
    /// MariaDB: see [`crate::relay`].
    RelayLogs,
}

/// A small file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileContent {
    /// Relative to the data directory.
    pub path: PathBuf,
    /// Its text.
    pub text: String,
}
