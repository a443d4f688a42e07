//! Engine errors. Two errors have different categories only if code or an operator can handle them differently.

use std::fmt;

use regent_core::Reason;

/// A failed engine call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineError {
    /// The attempted action, as a verb phrase ("promote", "open a connection").
    pub doing: &'static str,
    /// The error category.
    pub fault: Fault,
    /// The message from the server or the operating system.
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// No reply within the deadline; the outcome is unknown.
    Timeout,
    /// The connection was refused or lost.
    Unreachable,
    /// No connection slot is left.
    TooManyConnections,
    /// The password or the account is wrong.
    Denied,
    /// The volume is full.
    DiskFull,
    /// The volume failed: an I/O error, a read-only file system.
    DiskFailed,
    /// The server is read-only.
    ReadOnly,
    /// A session holds a lock on the whole server: a backup's, or `FLUSH TABLES WITH READ LOCK`.
    Locked,
    /// PostgreSQL has run out of transaction IDs. Reads and VACUUM still work.
    Wraparound,
    /// PostgreSQL: the collation has changed since the indexes were built. Indexes miss rows, and unique indexes allow duplicates.
    Collation,
    /// PostgreSQL: the server runs without `postgresql.conf`, which it could not read.
    SettingsFile,
    /// MariaDB: some tables are not crash-safe, so a crash can make them differ from the replicas.
    CrashUnsafe,
    /// MariaDB: the system tables are of an older version than the server.
    SystemTables,
    /// WAL archiving fails or is incomplete.
    Archive,
    /// PostgreSQL: a CDC consumer is inactive, and its slot uses disk space.
    Reader,
    /// PostgreSQL: the user's client authentication rules are invalid or unreadable.
    Rules,
    /// The histories have diverged, or the source lacks required transactions. Only a reclone helps.
    Diverged,
    /// The data belong to another cluster or engine.
    Foreign,
    /// The server refused and nothing has changed.
    Refused,
    /// A binary is missing from the server's image.
    Missing,
    /// A tool failed.
    Tool,
    /// Any other server error.
    Server,
}

impl Fault {
    /// Whether it is certain that nothing has changed.
    #[must_use]
    pub fn is_refusal(self) -> bool {
        matches!(self, Self::Refused | Self::Denied | Self::TooManyConnections | Self::ReadOnly | Self::Foreign)
    }

    /// The remedy, if the kind of fault determines it.
    #[must_use]
    pub fn remedy(self) -> Option<&'static str> {
        match self {
            Self::TooManyConnections => Some("end connections, or raise max_connections"),
            Self::Denied => Some("check the password files, and whether it is this cluster's database"),
            Self::DiskFull => Some("free space on the volume, or enlarge it"),
            Self::Locked => Some("let it finish, or end that session"),
            Self::Wraparound => Some("end old transactions and slots (pg_prepared_xacts, pg_replication_slots), then VACUUM"),
            Self::Collation => Some(
                "on the primary, run REINDEX DATABASE in each, then ALTER DATABASE … REFRESH COLLATION VERSION; or go back to the old image",
            ),
            Self::SettingsFile => Some("correct the line that the server's log names, and restart this member"),
            Self::CrashUnsafe => Some("ALTER TABLE … ENGINE=InnoDB"),
            Self::SystemTables => Some("run mariadb-upgrade on this member"),
            Self::Archive => Some("check archive_command and the server log"),
            Self::Reader => Some("start its consumer, or drop the slot: SELECT pg_drop_replication_slot('NAME')"),
            Self::Rules => Some("correct the rules: they are reloaded every few seconds"),
            Self::Missing => Some("install it next to the server binary, or correct `supervisor.command`"),
            Self::DiskFailed => Some("check the volume and the kernel log"),
            _ => None,
        }
    }

    /// The reason code of a fault that needs an operator.
    #[must_use]
    pub fn reason(self) -> Option<Reason> {
        Some(match self {
            Self::TooManyConnections => Reason::TooManyConnections,
            Self::Denied => Reason::LoginFailed,
            Self::DiskFull => Reason::DiskFull,
            Self::DiskFailed => Reason::DiskFailed,
            Self::Locked => Reason::ServerLocked,
            Self::Wraparound => Reason::XidWraparound,
            Self::Collation => Reason::CollationChanged,
            Self::SettingsFile => Reason::ServerConfigInvalid,
            Self::CrashUnsafe => Reason::TablesNotCrashSafe,
            Self::SystemTables => Reason::SystemTablesOutdated,
            Self::Archive => Reason::WalArchiveFailing,
            Self::Reader => Reason::CdcConsumerInactive,
            Self::Rules => Reason::ClientRulesInvalid,
            Self::Missing => Reason::ProgramMissing,
            _ => return None,
        })
    }

    /// The label value in metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::Unreachable => "unreachable",
            Self::TooManyConnections => "too_many_connections",
            Self::Wraparound => "wraparound",
            Self::Denied => "denied",
            Self::DiskFull => "disk_full",
            Self::DiskFailed => "disk_failed",
            Self::ReadOnly => "read_only",
            Self::Locked => "locked",
            Self::Collation => "collation",
            Self::SettingsFile => "settings_file",
            Self::CrashUnsafe => "crash_unsafe",
            Self::SystemTables => "system_tables",
            Self::Archive => "archive",
            Self::Reader => "change_reader",
            Self::Rules => "client_rules",
            Self::Diverged => "diverged",
            Self::Foreign => "foreign",
            Self::Refused => "refused",
            Self::Missing => "missing_program",
            Self::Tool => "tool",
            Self::Server => "server",
        }
    }
}

impl EngineError {
    /// Prefixes the message with the affected object.
    pub(crate) fn with_object(self, object: impl std::fmt::Display) -> Self {
        Self { detail: format!("{object}: {}", self.detail), ..self }
    }

    /// The SQLSTATE of a PostgreSQL error, parsed from the end of `detail`. It has no field of its own, because a new field would
    /// break programs that build the released `EngineError` with a struct literal.
    pub(crate) fn sqlstate(&self) -> Option<&str> {
        Some(self.detail.strip_suffix(')')?.rsplit_once('(')?.1).filter(|code| code.len() == 5)
    }

    pub(crate) fn unsupported(action: &'static str) -> Self {
        Self::new(action, Fault::Refused, "this engine does not support it")
    }

    #[must_use]
    pub fn new(action: &'static str, fault: Fault, detail: impl Into<String>) -> Self {
        Self { doing: action, fault, detail: detail.into() }
    }
}

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.doing, self.fault.as_str().replace('_', " "))?;
        if !self.detail.is_empty() {
            write!(f, ": {}", Reason::escape(&self.detail))?;
        }
        self.fault.remedy().map_or(Ok(()), |remedy| write!(f, "; {remedy}"))?;
        self.fault.reason().map_or(Ok(()), |reason| f.write_str(&reason.tag("")))
    }
}

impl std::error::Error for EngineError {}

/// Joins the last `count` non-empty lines of a tool's output into one line.
#[must_use]
pub fn last_lines(tail: &str, count: usize) -> String {
    let lines: Vec<&str> = tail.lines().filter(|line| !line.trim().is_empty()).collect();
    lines[lines.len().saturating_sub(count)..].join(" | ")
}
