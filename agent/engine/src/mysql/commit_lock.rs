//! Briefly blocks commits on the source server, with the strongest lock that the login may take.
//!
//! Managed services refuse the global read lock. Each table is then locked by name, and a write that bypasses those locks shows
//! as a changed position ([`super::gate`]).

use crate::error::{EngineError, Fault};
use crate::mysql_family::dump::STAY_BEHIND;
use crate::mysql_family::session::{Call, Row, Session, SqlError, identifier};

/// A statement of over 100 ms, which may run for hours: tables that it reads could not be closed, and whoever wants them next would wait
/// for it. Who sleeps or waits by name reads none. `Connect` is an event's.
const BUSY: &str = "SELECT CONCAT('connection ', t.PROCESSLIST_ID, ', for ', ROUND(e.TIMER_WAIT / 1e12, 1), ' s') AS who \
    FROM performance_schema.threads t JOIN performance_schema.events_statements_current e \
    ON e.THREAD_ID = t.THREAD_ID AND e.END_EVENT_ID IS NULL \
    WHERE t.PROCESSLIST_ID <> CONNECTION_ID() AND COALESCE(t.PROCESSLIST_STATE, '') NOT IN ('User lock', 'User sleep') \
    AND e.TIMER_WAIT > 1e11 AND t.PROCESSLIST_COMMAND IN ('Query', 'Execute', 'Connect') ORDER BY e.TIMER_WAIT DESC LIMIT 1";

/// A session that falls silent, its machine being lost, is ended by the server: else it would hold the lock for hours.
const IMPATIENT: &str = "SET SESSION wait_timeout = 5, lock_wait_timeout = 2";
pub(super) const UNLOCK: &str = "UNLOCK TABLES; SET SESSION wait_timeout = 604800, lock_wait_timeout = 30";

/// A statement that waited for a lock in vain, one that gave way in a deadlock, and a table that was dropped meanwhile.
const IN_VAIN: [u16; 3] = [1205, 1213, 1146];

/// Who runs for long. Where statements are not timed, or the performance schema is off, whole seconds tell.
pub(super) async fn busy(session: &mut Session, call: &Call) -> Result<Option<String>, EngineError> {
    let rows = session.rows(call, &format!("{BUSY}; SHOW PROCESSLIST")).await?;
    let runs = |row: &Row| {
        matches!(row.text("Command"), "Query" | "Execute") && !matches!(row.text("State"), "User lock" | "User sleep")
    };
    let who = |row: &Row| match (row.optional("who"), row.number("Time")) {
        (Some(who), _) => Some(who.to_owned()),
        (None, Some(time @ 2..)) if runs(row) => Some(format!("connection {}, for {time} s", row.text("Id"))),
        _ => None,
    };
    Ok(rows.iter().find_map(who))
}

/// Nobody commits any more. Else why that cannot be, and everything is free again.
pub(super) async fn lock(session: &mut Session, call: &Call) -> Result<Option<&'static str>, EngineError> {
    let is_denied = |locked: &Result<_, SqlError>| locked.as_ref().is_err_and(|failed| failed.fault() == Fault::Denied);
    let mut locked = everything(session, call).await;
    for with_system in [true, false] {
        if is_denied(&locked) {
            session.run(call, UNLOCK).await?;
            locked = each_table(session, call, with_system).await;
        }
    }
    let why = match locked {
        Ok(None) => return Ok(None),
        Ok(Some(why)) => why,
        Err(failed) if IN_VAIN.contains(&failed.number) => "another session holds a lock",
        Err(failed) => return Err(failed.into()),
    };
    // A server that has waited for a table in vain holds the lock all the same.
    session.run(call, UNLOCK).await?;
    Ok(Some(why))
}

async fn everything(session: &mut Session, call: &Call) -> Result<Option<&'static str>, SqlError> {
    session.run(call, &format!("{IMPATIENT}; FLUSH TABLES WITH READ LOCK")).await?;
    prepared(session, call).await
}

async fn each_table(session: &mut Session, call: &Call, with_system: bool) -> Result<Option<&'static str>, SqlError> {
    let system = if with_system { format!("TABLE_NAME NOT REGEXP '{STAY_BEHIND}'") } else { "FALSE".to_owned() };
    let list = format!(
        "SELECT TABLE_SCHEMA AS db, TABLE_NAME AS name FROM information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE' \
         AND TABLE_SCHEMA NOT IN ('performance_schema', 'sys') AND (TABLE_SCHEMA <> 'mysql' OR {system})"
    );
    // An alias each: two databases may have tables of one name.
    let named = |(number, row): (usize, &Row)| {
        format!("{}.{} AS t{number} READ", identifier(row.text("db")), identifier(row.text("name")))
    };
    let tables: Vec<String> = session.rows(call, &list).await?.iter().enumerate().map(named).collect();
    if !tables.is_empty() {
        session.run(call, &format!("{IMPATIENT}; LOCK TABLES {}", tables.join(", "))).await?;
    }
    prepared(session, call).await
}

/// Their rows are in no snapshot yet, and they count in the position already.
async fn prepared(session: &mut Session, call: &Call) -> Result<Option<&'static str>, SqlError> {
    let found = match session.row(call, "XA RECOVER").await {
        // Who may not ask sees them as transactions that have changed rows and have no connection.
        Err(failed) if failed.number == 1401 || failed.fault() == Fault::Denied => {
            let orphans = "SELECT 1 FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id = 0 AND trx_rows_modified > 0";
            session.row(call, orphans).await?
        }
        found => found?,
    };
    Ok(found.map(|_| "a prepared XA transaction"))
}
