//! Finds the client sessions that would delay a switchover of MySQL or MariaDB.

use std::time::Duration;

use regent_core::EngineKind;

use super::clients::{IS_CLIENT, process_list};
use super::copy::REJECT_VIEW_HINT;
use super::session::{Call, PersistentConnection, Row, Session, identifier};
use crate::error::EngineError;
use crate::types::Writer;

/// `ER_LOCK_WAIT_TIMEOUT`.
const LOCK_TIMEOUT: u16 = 1205;

/// Lists the holders of the global intention lock, for which `read_only` waits: every write and `LOCK TABLES … WRITE`.
const MYSQL_WRITERS: &str = "SELECT t.PROCESSLIST_ID AS id, t.PROCESSLIST_USER AS user, t.PROCESSLIST_HOST AS host, \
    t.PROCESSLIST_TIME AS time, CRC32(t.PROCESSLIST_INFO) AS statement, l.LOCK_TYPE = 'SHARED_NO_READ_WRITE' AS locks, \
    l.OBJECT_SCHEMA AS db, l.OBJECT_NAME AS name \
    FROM performance_schema.metadata_locks l JOIN performance_schema.threads t ON t.THREAD_ID = l.OWNER_THREAD_ID \
    WHERE l.LOCK_STATUS = 'GRANTED' AND t.PROCESSLIST_USER <> 'regent' AND (l.LOCK_TYPE = 'SHARED_NO_READ_WRITE' \
    OR (l.OBJECT_TYPE = 'GLOBAL' AND l.LOCK_TYPE = 'INTENTION_EXCLUSIVE' AND t.PROCESSLIST_COMMAND <> 'Sleep'))";

/// MariaDB lists no metadata locks without a plugin, so writes are recognised by their first word.
const MARIADB_WRITES: &str = "info REGEXP '^(?s)(\\\\s|/\\\\*.*?\\\\*/|(--|#).*?\\\\n)*+\
    (alter|commit|create|delete|drop|insert|load|optimize|rename|repair|replace|truncate|update)\\\\b'";

/// See [`crate::traits::Replication::demotion_blockers`].
pub(crate) async fn list_writers(
    kind: EngineKind,
    connection: &PersistentConnection,
    deadline: Duration,
) -> Result<Vec<Writer>, EngineError> {
    let call = Call::new("list running writes", deadline);
    let mut session = connection.lock(&call).await?;
    if kind == EngineKind::Mysql {
        let writer = |row: &Row| match row.flag("locks") {
            true => table_lock(&describe(row), row.text("db"), row.text("name")),
            false => running_write(row),
        };
        return Ok(session.rows(&call, MYSQL_WRITERS).await?.iter().map(writer).collect());
    }
    let sql = format!(
        "SELECT id, user, host, time, query_id AS statement FROM {} WHERE {IS_CLIENT} AND {MARIADB_WRITES}",
        process_list(kind)
    );
    let mut writers: Vec<Writer> = session.rows(&call, &sql).await?.iter().map(running_write).collect();
    writers.extend(mariadb_table_locks(&mut session, &call).await?);
    Ok(writers)
}

/// Finds write-locked tables by trying to read each table that is in use, without waiting for its lock.
async fn mariadb_table_locks(session: &mut Session, call: &Call) -> Result<Vec<Writer>, EngineError> {
    let mut locks = Vec::new();
    for table in session.rows(call, "SHOW OPEN TABLES WHERE In_use > 0").await? {
        let (database, name) = (table.text("Database"), table.text("Table"));
        let read = format!(
            "SET STATEMENT lock_wait_timeout = 0 FOR SELECT 1 FROM {}.{} {REJECT_VIEW_HINT} LIMIT 0",
            identifier(database),
            identifier(name)
        );
        match session.run(call, &read).await {
            Err(failed) if failed.number == LOCK_TIMEOUT => locks.push(table_lock("a session", database, name)),
            Err(failed) if session.is_broken() => return Err(failed.into()),
            // The table may have been dropped since.
            _ => {}
        }
    }
    Ok(locks)
}

/// See [`crate::traits::Replication::replay_blockers`]. Returns the sessions with the oldest transactions or, if none has a
/// transaction, those idle longest.
pub(crate) async fn replay_blockers(
    kind: EngineKind,
    connection: &PersistentConnection,
    deadline: Duration,
) -> Result<Vec<String>, EngineError> {
    let call = Call::new("find what blocks replay", deadline);
    let list = process_list(kind);
    let sql = format!(
        "SELECT id, user, host, trx_started IS NOT NULL AS in_transaction FROM {list} \
         LEFT JOIN information_schema.innodb_trx ON trx_mysql_thread_id = id WHERE {IS_CLIENT} AND EXISTS (SELECT 1 FROM {list} a \
           LEFT JOIN information_schema.innodb_trx w ON w.trx_mysql_thread_id = a.id \
           WHERE a.user = 'system user' AND (a.state LIKE 'Waiting for % lock' OR w.trx_state = 'LOCK WAIT')) \
         ORDER BY trx_started IS NULL, trx_started, time DESC LIMIT 3"
    );
    let rows = connection.lock(&call).await?.rows(&call, &sql).await?;
    let any_transaction = rows.iter().any(|row| row.flag("in_transaction"));
    Ok(rows.iter().filter(|row| row.flag("in_transaction") == any_transaction).map(describe).collect())
}

fn running_write(row: &Row) -> Writer {
    Writer {
        key: format!("{} {}", row.text("id"), row.text("statement")),
        is_lasting: row.number("time") > Some(0),
        description: format!("{} runs a long write", describe(row)),
    }
}

fn table_lock(holder: &str, database: &str, table: &str) -> Writer {
    let description = format!("{holder} holds a write lock on table {database}.{table}");
    Writer { key: description.clone(), is_lasting: true, description }
}

fn describe(session: &Row) -> String {
    format!("session {} of {}@{}", session.text("id"), session.text("user"), session.text("host"))
}
