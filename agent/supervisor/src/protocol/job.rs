//! Jobs on the data directory, and the tools that they run.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::FileContent;

/// A job on the data directory that needs the database image's own tools. Never a shell string.
///
/// The job's program is found beside the server's program, or on PATH. Passwords are passed in files or pipes that only the job's
/// user can read, never in arguments.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Job {
    /// Runs a [`Tool`] in the data directory's parent.
    Tool {
        tool: Tool,
        args: Vec<String>,
        /// Added to its environment (`PGPASSFILE`).
        env: Vec<(String, String)>,
        /// Temporary files for the tool (`PGPASSFILE`, `--defaults-extra-file`, `--init-file`), removed when it has ended. They
        /// have mode 0600, the tool's user as owner, and absolute paths in the run directory.
        secrets: Vec<FileContent>,
        /// Its standard output goes to this file or FIFO; absolute, in the run directory.
        stdout: Option<PathBuf>,
        /// Its standard input comes from this file or FIFO; absolute, in the run directory.
        stdin: Option<PathBuf>,
        /// The tool is killed after this timeout.
        timeout_ms: u64,
    },
    /// Starts initializing a database. The data directory is emptied, and counts as empty until [`Job::EndData`] or
    /// [`Job::SwapIn`]. Leftovers of an unfinished attempt are removed. Any other data cause a refusal.
    BeginData,
    /// Marks the data as unfinished, so that they count as empty until [`Job::EndData`]. A tool is about to change them in place,
    /// and an interruption would leave them unusable.
    DoubtData,
    /// Marks the data as complete after [`Job::BeginData`] or [`Job::DoubtData`].
    EndData,
    /// Creates an empty `<data>.new` for the server's user, replacing an existing one.
    PrepareNew,
    /// Removes `<data>.new`, for tools that create it themselves.
    RemoveNew,
    /// Moves files of the new data to the external directories that the server's parameters name ([`crate::external_dirs`]). For
    /// `<data>.new` this takes effect at [`Job::SwapIn`], and after [`Job::BeginData`] at once.
    Place {
        /// The external directories.
        homes: Vec<ExternalDir>,
        /// Only check the directories, so that a problem is found before a clone that may take hours.
        only_look: bool,
    },
    /// PostgreSQL: creates an empty [`crate::external_dirs::NEW`] in each tablespace, for a tool to copy into. [`Job::SwapIn`]
    /// replaces the old tablespaces with them. [`Job::PrepareNew`] and [`Job::RemoveNew`] remove them.
    ExpectSpaces {
        /// The tablespace directories, as the server sees them.
        dirs: Vec<PathBuf>,
    },
    /// Puts `<data>.new` in place of `<data>`, which becomes `<data>.old` (an older one is removed first). Refused while the
    /// server runs. Durable when done; safe to repeat.
    SwapIn,
    /// Replaces the data directory to perform or undo an in-place restore. The new data come from `<data>.life-<life>` or
    /// `<data>.restored`. `<data>` becomes `<data>.life-<now>`. If neither source exists, replies [`super::RpcReply::Absent`] and
    /// changes nothing. Refused while the server runs. Durable and idempotent.
    TakeIn {
        /// The current data incarnation: a number that changes with each in-place restore.
        now: u64,
        /// The target data incarnation.
        life: u64,
        /// Whether the data may come from `<data>.restored`.
        new: bool,
    },
    /// Removes `<data>.old` and its tablespaces.
    RemoveOld,
    /// Removes `<data>.scratch`, the data of a temporary server that only performs a clone.
    RemoveScratch,
    /// Finds the inputs for [`Tool::InitScripts`]: [`super::RpcReply::Found`].
    FindScripts {
        /// The directory of the user's scripts, as the server sees it.
        folder: Option<PathBuf>,
    },
    /// Reports whether the data directory is empty, and its free and used space.
    Inspect,
}

/// A separate directory for some of the server's files, such as redo logs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalDir {
    /// As the server sees it, or relative to the data directory.
    pub dir: PathBuf,
    /// File name patterns, each with at most one `*` wildcard.
    pub files: Vec<String>,
}

/// The tools that a job may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tool {
    /// `mysqld --initialize-insecure …`, or a scratch `mysqld`.
    Mysqld,
    Mariadbd,
    MariadbInstallDb,
    MariadbBackup,
    Mbstream,
    MariadbBinlog,
    /// `mariadb`.
    MariadbClient,
    MariadbDump,
    /// `mysql`.
    MysqlClient,
    MysqlDump,
    PgDump,
    PgRestore,
    Psql,
    MariadbUpgrade,
    Initdb,
    PgBasebackup,
    PgRewind,
    PgControldata,
    /// Runs in the run directory, because it writes to its working directory.
    PgUpgrade,
    /// `bash` with a fixed script ([`crate::INIT_SCRIPTS`]) that runs the user's init scripts. Arguments: the engine, the
    /// directory.
    InitScripts,
    /// `bash` with a fixed script ([`crate::COPY_BY_SQL`]) that dumps a MySQL or MariaDB server into a new directory. Arguments:
    /// the source's option file, the new server's option file, a file with its final statements, the number of dump arguments,
    /// the dump arguments, the new server's arguments.
    CopyBySql,
}
