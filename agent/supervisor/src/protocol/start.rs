//! Server start options and the repairs that precede a start.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// How to start the server. The binary comes from the supervisor's command line (`regent supervise -- mysqld …`), and the agent
/// adds arguments.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Start {
    /// Appended to the supervisor's command line.
    pub args: Vec<String>,
    /// Added to the server's environment.
    pub env: Vec<(String, String)>,
    /// Files that must hold this text before the server starts, relative to the data directory (`standby.signal`,
    /// `pg_hba.conf`), written durably with mode 0600.
    pub files: Vec<FileContent>,
    /// Files that must be gone before the server starts, relative to the data directory, or absolute socket and lock files
    /// in the run directory (a stale lock file keeps MySQL from starting).
    pub remove: Vec<PathBuf>,
    /// Files that identify another engine's data directory. If one exists, the start is refused before anything is written.
    pub foreign: Vec<PathBuf>,
    /// The cluster id. If the data directory is marked as another cluster's, the start is refused before anything is written.
    pub cluster: Option<String>,
    /// The repair for files that a killed server of this engine may have left inconsistent.
    pub mend: Option<StartRepair>,
    /// MySQL: the parameters that Regent manages, for which `SET PERSIST` is ignored. Other persisted parameters are added to
    /// `args`. A trailing `*` matches any suffix. Empty: persisted parameters are not processed.
    #[serde(default)]
    pub owned: Vec<String>,
    /// MySQL: truncate a torn relay log, see [`crate::torn_relay`].
    #[serde(default)]
    pub cut_relay_log: bool,
    /// MySQL: the new primary's GTID set, for truncating this former primary's binlog. See [`crate::binlog`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<String>,
    /// MariaDB: the inputs for truncating this former primary's binlog, like `successor` for MySQL. The supervisor replies
    /// [`super::RpcReply::Undecided`] if it needs [`FormerPrimary::committed`] to decide. An older supervisor ignores this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced: Option<Box<FormerPrimary>>,
}

/// The inputs for truncating the binlog of a former MariaDB primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerPrimary {
    /// The former primary's `server_id`.
    pub server: u32,
    /// The GTID sequence number (domain 0) of the last transaction that the new primary has from the former primary.
    pub successor_holds: u64,
    /// The binlog file and end offset of the last commit, as InnoDB reports it.
    pub committed: Option<(String, u64)>,
}

/// The files to repair before a server starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartRepair {
    /// PostgreSQL: partly received WAL segments. See [`super::Rpc::MendWal`].
    Wal,
    /// MariaDB: the relay log index after an interrupted purge. See [`crate::relay`].
    RelayLogs,
}

/// A small file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileContent {
    /// Relative to the data directory.
    pub path: PathBuf,
    pub text: String,
}
