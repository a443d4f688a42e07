//! SQL sessions with MySQL and MariaDB: the text protocol, deadlines and error classification.
//!
//! ```text
//!   engine ───── lock ─────► [ Lease ] ── run / rows ──► COM_QUERY ──► server
//!                               └── dropped while a statement is under way, timed out or broken: the connection goes too
//! ```
//!
//! No pool: returning a connection to a pool after its peer has vanished waits without limit. No prepared statements: the
//! servers refuse most control statements there. A statement that missed its deadline leaves the wire in the middle of a
//! packet, so its connection is never used again; the *server* may go on executing it.

mod cursor;
mod fault;
mod persistent;
mod row;
mod target;
mod text;

use std::time::Duration;

pub(crate) use cursor::RawRow;
pub(crate) use fault::SqlError;
use futures_util::TryStreamExt;
pub(crate) use persistent::{Lease, PersistentConnection};
pub(crate) use row::Row;
use sqlx::mysql::MySqlConnection;
use sqlx::{AssertSqlSafe, Connection as _};
pub(crate) use target::Target;
pub(crate) use text::{identifier, literal, seconds};
use tokio::time::Instant;

use crate::error::{EngineError, Fault};

/// Longest handshake with the local server, and longest wait for a kept connection that is asked whether it still lives: a call of
/// minutes must not spend them on one connection that hangs.
const HANDSHAKE: Duration = Duration::from_secs(5);

/// A freeze waits so long for the applier. Who needs longer is not appointed meanwhile, and asked again: a promotion that takes too long
/// is ended by a kill, and a large change would begin anew.
pub(crate) const APPLY: Duration = Duration::from_millis(100);

/// Errors of an applier that say that the data differ: rows, tables, databases, accounts or prepared transactions that are missing or are
/// there already, a plugin that is installed on the primary only. A copy brings them. The last line: routines, triggers, events,
/// partitions, functions and constraints, which MariaDB makes or drops once more when it crashed between the work and its position.
pub(crate) const PARTED: &[u64] = &[
    1007, 1008, 1022, 1032, 1049, 1050, 1051, 1054, 1060, 1061, 1062, 1091, 1146, 1286, 1396, 1397, 1410, 1524, 1677, //
    1125, 1128, 1304, 1305, 1359, 1360, 1507, 1517, 1537, 1539, 1826,
];

/// Said of a replica outside of the cluster whose stream was ended.
pub(crate) const STRANGER: &str = "Disconnected a non-member replica that acknowledged commits; switch \
     rpl_semi_sync_replica_enabled (rpl_semi_sync_slave_enabled) off there";

/// What is being done, and until when; each statement of a call shares it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    /// For the error: a bare verb.
    pub(crate) doing: &'static str,
    /// The end of the whole call.
    pub(crate) until: Instant,
}

/// One connection.
pub(crate) struct Session {
    /// Taken only when the session is dropped.
    connection: Option<MySqlConnection>,
    /// A statement is under way, or was when its future was dropped.
    busy: bool,
    used: Instant,
}

// === impl Call ===

impl Call {
    /// A call that starts now.
    pub(crate) fn new(doing: &'static str, deadline: Duration) -> Self {
        Self { doing, until: Instant::now() + deadline }
    }

    /// Time left.
    pub(crate) fn left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// The same call, ending earlier: for a step that must leave time for the rest.
    pub(crate) fn within(self, at_most: Duration) -> Self {
        Self { until: self.until.min(Instant::now() + at_most), ..self }
    }

    /// An error of this call's.
    pub(crate) fn error(&self, fault: Fault, detail: impl Into<String>) -> EngineError {
        EngineError::new(self.doing, fault, detail)
    }

    fn timed_out(&self, what: &str) -> SqlError {
        SqlError { number: 0, error: self.error(Fault::Timeout, what) }
    }
}

// === impl Session ===

impl Session {
    /// Runs one statement or a batch (`a; b; c`); stops at the first that fails. Rows are dropped.
    pub(crate) async fn run(&mut self, call: &Call, sql: &str) -> Result<(), SqlError> {
        self.rows(call, sql).await.map(|_| ())
    }

    /// Runs one statement or a batch and returns all rows of all results, in order.
    pub(crate) async fn rows(&mut self, call: &Call, sql: &str) -> Result<Vec<Row>, SqlError> {
        let (rows, ended) = self.rows_before_end(call, sql).await;
        ended.map(|()| rows)
    }

    /// The same for a statement that may fail behind its first rows: they are told, and how it ended.
    pub(crate) async fn rows_before_end(&mut self, call: &Call, sql: &str) -> (Vec<Row>, Result<(), SqlError>) {
        let mut rows = Vec::new();
        let Some(connection) = self.connection.as_mut().filter(|_| !self.busy) else {
            let given_up = call.error(Fault::Unreachable, "the connection was abandoned");
            return (rows, Err(SqlError { number: 0, error: given_up }));
        };
        self.busy = true;
        let mut statement = sqlx::raw_sql(AssertSqlSafe(sql)).fetch(connection);
        let read = async {
            while let Some(row) = statement.try_next().await? {
                rows.push(Row::read(&row));
            }
            Ok(())
        };
        let result = tokio::time::timeout_at(call.until, read).await;
        drop(statement);
        self.used = Instant::now();
        let ended = match result {
            Err(_) => Err(call.timed_out(&format!("no answer in time to {}", verb(sql)))),
            Ok(Ok(())) => {
                self.busy = false;
                Ok(())
            }
            Ok(Err(error)) => {
                // After an error packet the wire is in step again; after anything else it is not.
                self.busy = !matches!(error, sqlx::Error::Database(_));
                Err(SqlError::from_sqlx(call, &error))
            }
        };
        (rows, ended)
    }

    /// The first row, if there is one.
    pub(crate) async fn row(&mut self, call: &Call, sql: &str) -> Result<Option<Row>, SqlError> {
        Ok(self.rows(call, sql).await?.into_iter().next())
    }

    /// MariaDB lets the agent's account write to a read-only server, so the agent asks before it writes.
    pub(crate) async fn is_writable(&mut self, call: &Call) -> Result<bool, SqlError> {
        Ok(self.row(call, "SELECT @@GLOBAL.read_only AS read_only").await?.is_some_and(|row| !row.flag("read_only")))
    }

    /// Whether it must not be used again.
    pub(crate) fn is_broken(&self) -> bool {
        self.busy
    }
}

/// A session that is merely closed counts as aborted, and MariaDB warns of each in its log: a line a second, of the probes alone.
impl Drop for Session {
    fn drop(&mut self) {
        if let (false, Some(connection), Ok(runtime)) = (self.busy, self.connection.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(tokio::time::timeout(HANDSHAKE, connection.close()));
        }
    }
}

/// The first words of a statement: for messages, which must not show its values (some are passwords).
fn verb(sql: &str) -> String {
    sql.split_whitespace().take(2).collect::<Vec<_>>().join(" ")
}
