//! SQL sessions with MySQL and MariaDB: the text protocol, deadlines and error classification.
//!
//! ```text
//!   engine ── lock ──► [ SessionGuard ] ── run / rows ──► COM_QUERY ──► server
//!                          └── timed out, broken or dropped during a statement: the connection is closed
//! ```
//!
//! There is no pool, because returning a connection whose peer has vanished waits forever. There are no prepared statements,
//! because the servers refuse most control statements in them. A statement that misses its deadline leaves the protocol in the
//! middle of a packet, so its connection is never reused. The *server* may keep executing it.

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
pub(crate) use persistent::{PersistentConnection, SessionGuard};
pub(crate) use row::Row;
use sqlx::mysql::MySqlConnection;
use sqlx::{AssertSqlSafe, Connection as _};
pub(crate) use target::Target;
pub(crate) use text::{escape_wildcards, identifier, literal, timeout_seconds};
use tokio::time::Instant;

use crate::error::{EngineError, Fault};

/// Limits a handshake, and the ping of a persistent connection. A long call must not spend its whole deadline on one hung
/// connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a failover waits for a replica's applier. A replica that needs longer is not promoted yet, and the failover checks it
/// again later. The wait cannot be part of the promotion: a server whose promotion takes too long is killed, and would have to
/// apply a large transaction again from its start.
pub(crate) const APPLY_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) const NONMEMBER_ACK_WARNING: &str = "Disconnected a non-member replica that acknowledged commits; switch \
     rpl_semi_sync_replica_enabled (rpl_semi_sync_slave_enabled) off there";

/// An engine call's action and deadline, which all its statements share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    /// A verb phrase, for error messages.
    pub(crate) action: &'static str,
    pub(crate) deadline: Instant,
}

pub(crate) struct Session {
    /// `None` only while the session is being dropped.
    connection: Option<MySqlConnection>,
    /// A statement is in progress, or was when its future was dropped.
    busy: bool,
    last_used: Instant,
}

impl Call {
    pub(crate) fn new(action: &'static str, timeout: Duration) -> Self {
        Self { action, deadline: Instant::now() + timeout }
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// The same call with an earlier deadline, for a step that must leave time for the rest.
    pub(crate) fn within(self, timeout: Duration) -> Self {
        Self { deadline: self.deadline.min(Instant::now() + timeout), ..self }
    }

    pub(crate) fn error(&self, fault: Fault, detail: impl Into<String>) -> EngineError {
        EngineError::new(self.action, fault, detail)
    }

    fn timed_out(&self, detail: &str) -> SqlError {
        SqlError { number: 0, error: self.error(Fault::Timeout, detail) }
    }
}

impl Session {
    /// Runs one statement or a batch (`a; b; c`); stops at the first that fails. Rows are dropped.
    pub(crate) async fn run(&mut self, call: &Call, sql: &str) -> Result<(), SqlError> {
        self.rows(call, sql).await.map(|_| ())
    }

    /// Runs SQL that has no form without a secret, such as `CHANGE MASTER`. The session stays out of the query logs afterwards.
    pub(crate) async fn run_with_secret(&mut self, call: &Call, sql: &str) -> Result<(), SqlError> {
        self.run(call, "SET SESSION sql_log_off = ON /*M! , slow_query_log = OFF */ /*!80000 , long_query_time = 31536000 */")
            .await?;
        self.run(call, sql).await
    }

    /// Runs one statement or a batch and returns all rows of all results, in order.
    pub(crate) async fn rows(&mut self, call: &Call, sql: &str) -> Result<Vec<Row>, SqlError> {
        let (rows, outcome) = self.partial_rows(call, sql).await;
        outcome.map(|()| rows)
    }

    /// For a statement that may fail after its first rows: returns those rows together with the outcome.
    pub(crate) async fn partial_rows(&mut self, call: &Call, sql: &str) -> (Vec<Row>, Result<(), SqlError>) {
        let mut rows = Vec::new();
        let Some(connection) = self.connection.as_mut().filter(|_| !self.busy) else {
            let error = call.error(Fault::Unreachable, "the connection was abandoned");
            return (rows, Err(SqlError { number: 0, error }));
        };
        self.busy = true;
        let mut statement = sqlx::raw_sql(AssertSqlSafe(sql)).fetch(connection);
        let read = async {
            while let Some(row) = statement.try_next().await? {
                rows.push(Row::read(&row));
            }
            Ok(())
        };
        let result = tokio::time::timeout_at(call.deadline, read).await;
        drop(statement);
        self.last_used = Instant::now();
        let outcome = match result {
            Err(_) => Err(call.timed_out(&format!("no answer in time to {}", statement_prefix(sql)))),
            Ok(Ok(())) => {
                self.busy = false;
                Ok(())
            }
            Ok(Err(error)) => {
                // The protocol is back in sync after an error packet, but not after any other error.
                self.busy = !matches!(error, sqlx::Error::Database(_));
                Err(SqlError::from_sqlx(call, &error))
            }
        };
        (rows, outcome)
    }

    /// The first row, if there is one.
    pub(crate) async fn row(&mut self, call: &Call, sql: &str) -> Result<Option<Row>, SqlError> {
        Ok(self.rows(call, sql).await?.into_iter().next())
    }

    /// Whether `read_only` is off. MariaDB lets the agent's account write to a read-only server, so the agent checks before it
    /// writes.
    pub(crate) async fn is_writable(&mut self, call: &Call) -> Result<bool, SqlError> {
        Ok(self.row(call, "SELECT @@GLOBAL.read_only AS read_only").await?.is_some_and(|row| !row.flag("read_only")))
    }

    /// Whether the connection must not be reused.
    pub(crate) fn is_broken(&self) -> bool {
        self.busy
    }
}

/// Closes the connection with `COM_QUIT`. MariaDB logs a warning for each aborted connection, so the health probes would
/// otherwise cause a warning every second.
impl Drop for Session {
    fn drop(&mut self) {
        if let (false, Some(connection), Ok(runtime)) = (self.busy, self.connection.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(tokio::time::timeout(CONNECT_TIMEOUT, connection.close()));
        }
    }
}

/// The first words of a statement: for messages, which must not show its values (some are passwords).
fn statement_prefix(sql: &str) -> String {
    sql.split_whitespace().take(2).collect::<Vec<_>>().join(" ")
}
