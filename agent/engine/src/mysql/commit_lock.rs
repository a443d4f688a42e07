//! Briefly blocks commits on the source server, with the strongest lock that the login may take.
//!
//! Managed services refuse the global read lock. Each table is then locked by name, and a write that bypasses those locks shows
//! as a changed position ([`super::snapshot_barrier`]).

use crate::error::{EngineError, Fault};
use crate::mysql_family::dump::SKIPPED_TABLES;
use crate::mysql_family::session::{Call, Row, Session, SqlError, identifier};

/// Finds a statement that has run for over 100 ms. The lock would wait for it, perhaps for hours, and stall later statements on
/// its tables. `SLEEP` and `GET_LOCK` read no table and are ignored. Scheduled events show as `Connect`.
const LONG_STATEMENT: &str = "SELECT CONCAT('connection ', t.PROCESSLIST_ID, ', for ', ROUND(e.TIMER_WAIT / 1e12, 1), ' s') AS who \
    FROM performance_schema.threads t JOIN performance_schema.events_statements_current e \
    ON e.THREAD_ID = t.THREAD_ID AND e.END_EVENT_ID IS NULL \
    WHERE t.PROCESSLIST_ID <> CONNECTION_ID() AND COALESCE(t.PROCESSLIST_STATE, '') NOT IN ('User lock', 'User sleep') \
    AND e.TIMER_WAIT > 1e11 AND t.PROCESSLIST_COMMAND IN ('Query', 'Execute', 'Connect') ORDER BY e.TIMER_WAIT DESC LIMIT 1";

/// Makes the server end the idle session soon if the agent's host is lost. Otherwise the lock would be held for hours.
const SHORT_TIMEOUTS: &str = "SET SESSION wait_timeout = 5, lock_wait_timeout = 2";
pub(super) const UNLOCK: &str = "UNLOCK TABLES; SET SESSION wait_timeout = 604800, lock_wait_timeout = 30";

/// Lock wait timeout, deadlock, and table dropped concurrently.
const RETRYABLE_ERRORS: [u16; 3] = [1205, 1213, 1146];

/// Describes a long-running statement, if any. Without performance schema timing, falls back to `SHOW PROCESSLIST`, which counts
/// whole seconds.
pub(super) async fn find_long_statement(session: &mut Session, call: &Call) -> Result<Option<String>, EngineError> {
    let rows = session.rows(call, &format!("{LONG_STATEMENT}; SHOW PROCESSLIST")).await?;
    let is_running = |row: &Row| {
        matches!(row.text("Command"), "Query" | "Execute") && !matches!(row.text("State"), "User lock" | "User sleep")
    };
    let label = |row: &Row| match (row.optional("who"), row.number("Time")) {
        (Some(label), _) => Some(label.to_owned()),
        (None, Some(time @ 2..)) if is_running(row) => Some(format!("connection {}, for {time} s", row.text("Id"))),
        _ => None,
    };
    Ok(rows.iter().find_map(label))
}

/// Blocks all commits. If that is impossible now, releases all locks and returns the reason.
pub(super) async fn lock(session: &mut Session, call: &Call) -> Result<Option<&'static str>, EngineError> {
    let is_denied = |locked: &Result<_, SqlError>| locked.as_ref().is_err_and(|failed| failed.fault() == Fault::Denied);
    let mut locked = lock_globally(session, call).await;
    for with_system in [true, false] {
        if is_denied(&locked) {
            session.run(call, UNLOCK).await?;
            locked = lock_tables(session, call, with_system).await;
        }
    }
    let reason = match locked {
        Ok(None) => return Ok(None),
        Ok(Some(reason)) => reason,
        Err(failed) if RETRYABLE_ERRORS.contains(&failed.number) => "another session holds a lock",
        Err(failed) => return Err(failed.into()),
    };
    // A timeout while flushing a table leaves the global lock held, so release it.
    session.run(call, UNLOCK).await?;
    Ok(Some(reason))
}

async fn lock_globally(session: &mut Session, call: &Call) -> Result<Option<&'static str>, SqlError> {
    session.run(call, &format!("{SHORT_TIMEOUTS}; FLUSH TABLES WITH READ LOCK")).await?;
    find_prepared_xa(session, call).await
}

async fn lock_tables(session: &mut Session, call: &Call, with_system: bool) -> Result<Option<&'static str>, SqlError> {
    let system = if with_system { format!("TABLE_NAME NOT REGEXP '{SKIPPED_TABLES}'") } else { "FALSE".to_owned() };
    let list = format!(
        "SELECT TABLE_SCHEMA AS db, TABLE_NAME AS name FROM information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE' \
         AND TABLE_SCHEMA NOT IN ('performance_schema', 'sys') AND (TABLE_SCHEMA <> 'mysql' OR {system})"
    );
    // Each table needs an alias, because two databases may have tables of the same name.
    let aliased = |(number, row): (usize, &Row)| {
        format!("{}.{} AS t{number} READ", identifier(row.text("db")), identifier(row.text("name")))
    };
    let tables: Vec<String> = session.rows(call, &list).await?.iter().enumerate().map(aliased).collect();
    if !tables.is_empty() {
        session.run(call, &format!("{SHORT_TIMEOUTS}; LOCK TABLES {}", tables.join(", "))).await?;
    }
    find_prepared_xa(session, call).await
}

/// Reports a prepared XA transaction as a reason to retry: the binlog position includes it, but a snapshot lacks its rows.
async fn find_prepared_xa(session: &mut Session, call: &Call) -> Result<Option<&'static str>, SqlError> {
    let found = match session.row(call, "XA RECOVER").await {
        // Without the privilege for XA RECOVER, look for InnoDB transactions with changed rows and no connection.
        Err(failed) if failed.number == 1401 || failed.fault() == Fault::Denied => {
            let orphans = "SELECT 1 FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id = 0 AND trx_rows_modified > 0";
            session.row(call, orphans).await?
        }
        found => found?,
    };
    Ok(found.map(|_| "a prepared XA transaction"))
}
