//! Jobs on the data directory, and the tools that they run.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::FileContent;

/// A job on the data directory that needs the database image's own tools. Never a shell string.
///
/// The job's program is found beside the server's program, or on PATH. `password`s travel in files or pipes that only
/// the job's user can read, never in arguments.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Job {
    /// Runs a tool with these arguments: one of [`Tool`], in the data directory's parent.
    Tool {
        /// Which.
        tool: Tool,
        /// Its arguments.
        args: Vec<String>,
        /// Added to its environment (`PGPASSFILE`).
        env: Vec<(String, String)>,
        /// Files written for it (mode 0600, its user) before it starts and removed when it has ended; absolute paths in the
        /// run directory (`PGPASSFILE`, `--defaults-extra-file`, `--init-file`).
        secrets: Vec<FileContent>,
        /// Its standard output goes to this file or FIFO; absolute, in the run directory.
        stdout: Option<PathBuf>,
        /// Its standard input comes from this file or FIFO; absolute, in the run directory.
        stdin: Option<PathBuf>,
        /// Longest run, ms; killed after it.
        timeout_ms: u64,
    },
    /// Begins a first database: the data directory is empty afterwards, and counts as empty, whatever is in it, until
    /// [`Job::EndData`] or [`Job::SwapIn`]. What an attempt left that was not ended goes; other data are refused.
    BeginData,
    /// The data directory counts as empty until [`Job::EndData`]: a tool is about to change it in place, and it is worth nothing if
    /// that is interrupted.
    DoubtData,
    /// What [`Job::BeginData`] or [`Job::DoubtData`] began is complete.
    EndData,
    /// Makes an empty directory beside the data directory (`<data>.new`), for the server's user; removes an old one first.
    PrepareNew,
    /// Removes `<data>.new`, for tools that want to make it themselves.
    RemoveNew,
    /// Brings files of the new data directory to where the server's settings want them ([`crate::homes`]): those of `<data>.new` come
    /// there with [`Job::SwapIn`], those of a first database ([`Job::BeginData`]) at once.
    Place {
        /// Where, and which.
        homes: Vec<Home>,
        /// Tells only whether it could be done: before a copy of hours.
        only_look: bool,
    },
    /// PostgreSQL: a tool is about to copy these tablespaces, each into [`crate::homes::NEW`] within it, which is made here, empty. They take
    /// the place of the old ones with [`Job::SwapIn`]; [`Job::PrepareNew`] and [`Job::RemoveNew`] remove them.
    ExpectSpaces {
        /// As the server sees them.
        dirs: Vec<PathBuf>,
    },
    /// Puts `<data>.new` in place of `<data>`, which becomes `<data>.old` (an older one is removed first). Refused while the
    /// server runs. Durable when done; safe to repeat.
    SwapIn,
    /// Puts the data of life `life` in place of `<data>`, which becomes `<data>.life-<now>`. They lie in `<data>.life-<life>`, or in
    /// `<data>.restored`. [`super::Done::Absent`] where there are none, and nothing was changed then. Refused while the server runs.
    /// Durable when done; safe to repeat.
    TakeIn {
        /// Whose data there are now.
        now: u64,
        /// Whose data there are then.
        life: u64,
        /// They may lie in `<data>.restored`.
        new: bool,
    },
    /// Removes `<data>.old`, and the tablespaces that were put aside with it.
    RemoveOld,
    /// Removes `<data>.scratch`, where a tool may have made a server that only copies.
    RemoveScratch,
    /// Tells what there is for [`Tool::InitScripts`]: [`super::Done::Found`].
    FindScripts {
        /// The user's scripts; as the server sees it.
        folder: Option<PathBuf>,
    },
    /// Tells whether the data directory is empty, its free space in bytes and its used space in bytes.
    Inspect,
}

/// A directory elsewhere that holds files of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    /// As the server sees it, or relative to the data directory.
    pub dir: PathBuf,
    /// The names of the files; one `*` stands for anything.
    pub files: Vec<String>,
}

/// The tools that a job may run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tool {
    /// `mysqld --initialize-insecure …`, or a scratch `mysqld`.
    Mysqld,
    /// `mariadbd`.
    Mariadbd,
    /// `mariadb-install-db`.
    MariadbInstallDb,
    /// `mariadb-backup`.
    MariadbBackup,
    /// `mbstream`.
    Mbstream,
    /// `mariadb-binlog`.
    MariadbBinlog,
    /// `mariadb`.
    MariadbClient,
    /// `mariadb-dump`.
    MariadbDump,
    /// `mysql`.
    MysqlClient,
    /// `mysqldump`.
    MysqlDump,
    /// `pg_dump`.
    PgDump,
    /// `pg_restore`.
    PgRestore,
    /// `psql`.
    Psql,
    /// `mariadb-upgrade`.
    MariadbUpgrade,
    /// `initdb`.
    Initdb,
    /// `pg_basebackup`.
    PgBasebackup,
    /// `pg_rewind`.
    PgRewind,
    /// `pg_controldata`.
    PgControldata,
    /// `pg_upgrade`; in the run directory, for it writes where it is.
    PgUpgrade,
    /// `bash` with a fixed program ([`crate::INIT_SCRIPTS`]): the user's own scripts of the first start. Arguments: the engine, the
    /// folder.
    InitScripts,
    /// `bash` with a fixed program ([`crate::COPY_BY_SQL`]): a server of MySQL's family is dumped into a new directory. Arguments: option
    /// file for the source, option file for the new server, file with its last statements, number of the dump's arguments, these, those of
    /// the new server.
    CopyBySql,
}
