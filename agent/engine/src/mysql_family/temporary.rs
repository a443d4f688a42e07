//! Temporary server code shared by MySQL and MariaDB ([`crate::temporary`]).

use regent_core::EngineKind;
use regent_supervisor::protocol::Start;

use super::copy::Storage;
use super::session::{Call, Session, identifier};
use super::{events, external_files};
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::temporary::Handover;

/// Lists the base tables, including system-versioned ones, but no views or sequences.
const TABLES: &str = "SELECT TABLE_SCHEMA AS db, TABLE_NAME AS name, ENGINE FROM information_schema.TABLES \
     WHERE TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED') AND TABLE_SCHEMA NOT IN ('information_schema', 'performance_schema')";

/// The database that [`test_write`] creates.
const TRIAL_DB: &str = "regent_trial";

/// Turns syncing off during binlog replay: the data are used only after a complete replay, and a clean shutdown flushes
/// everything.
const NO_SYNC_OPTIONS: [&str; 3] = ["--sync-binlog=0", "--innodb-flush-log-at-trx-commit=0", "--sync-relay-log=0"];

/// A `server_id` that no replayed transaction has, because the server would take such a transaction for its own.
const REPLAY_SERVER_ID: u32 = u32::MAX;

/// Reads every row of every table, including large values. Returns the number of tables.
pub(crate) async fn read_all_tables(sql: &mut Session, call: &Call) -> Result<u64, EngineError> {
    let mut tables = sql.rows(call, TABLES).await?;
    // A MEMORY table is empty, and opening it would log a transaction that the primary lacks.
    tables.retain(|table| Storage::from_catalog_row(table) != Storage::External && table.text("ENGINE") != "MEMORY");
    for table in &tables {
        let name = format!("{}.{}", identifier(table.text("db")), identifier(table.text("name")));
        let rows = sql.rows(call, &format!("CHECKSUM TABLE {name} EXTENDED; SHOW WARNINGS")).await?;
        if rows.first().is_none_or(|row| row.optional("Checksum").is_none()) {
            let reason = rows.iter().find(|row| row.has("Message")).map_or("no reason is given", |row| row.text("Message"));
            return Err(call.error(Fault::Server, format!("table {name} cannot be read: {reason}")));
        }
    }
    Ok(tables.len() as u64)
}

/// Creates a table, writes to it, reads it back and drops it. Scheduled events stay off.
pub(crate) async fn test_write(sql: &mut Session, call: &Call, enable_writes: &str) -> Result<(), EngineError> {
    let batch = format!(
        "{enable_writes}; DROP DATABASE IF EXISTS {TRIAL_DB}; CREATE DATABASE {TRIAL_DB}; \
         CREATE TABLE {TRIAL_DB}.t (n INT PRIMARY KEY) ENGINE=InnoDB; INSERT INTO {TRIAL_DB}.t VALUES (1), (20), (300); \
         SELECT SUM(n) AS sum FROM {TRIAL_DB}.t"
    );
    let sum = sql.rows(call, &batch).await?.last().and_then(|row| row.number("sum"));
    if sum != Some(321) {
        return Err(call.error(Fault::Server, format!("the test write was read back as {sum:?}")));
    }
    Ok(sql.run(call, &format!("DROP DATABASE {TRIAL_DB}")).await?)
}

/// The databases and names of the users' MEMORY tables.
pub(crate) async fn memory_tables(sql: &mut Session, call: &Call) -> Result<Vec<(String, String)>, EngineError> {
    let tables = sql.rows(call, &format!("{TABLES} AND ENGINE = 'MEMORY'")).await?;
    Ok(tables.iter().map(|table| (table.text("db").to_owned(), table.text("name").to_owned())).collect())
}

/// Lists what needs attention in restored data: see [`crate::TemporaryOps::hand_over`]. The session must write no binlog.
pub(crate) async fn review_restored(
    sql: &mut Session,
    call: &Call,
    handover: &Handover,
    kind: EngineKind,
) -> Result<Vec<String>, EngineError> {
    let mut notes = Vec::new();
    for row in
        sql.rows(call, if kind == EngineKind::Mysql { "XA RECOVER CONVERT XID" } else { "XA RECOVER FORMAT = 'SQL'" }).await?
    {
        let length = usize::try_from(row.number("gtrid_length").unwrap_or(0) * 2).unwrap_or(0);
        let xid = match row.text("data").strip_prefix("0x").and_then(|hex| hex.split_at_checked(length)) {
            Some((global, branch)) => format!("X'{global}',X'{branch}',{}", row.text("formatID")),
            None => row.text("data").to_owned(),
        };
        notes.push(format!("a prepared XA transaction holds its locks. End it: XA COMMIT {xid} or XA ROLLBACK {xid}"));
    }
    for (database, name) in memory_tables(sql, call).await? {
        notes.push(format!("{database}.{name} is a MEMORY table, so its rows are not restored"));
    }
    notes.extend(events::review_restored(sql, call, handover).await?);
    Ok(notes)
}

/// Moves files to their configured directories: see [`crate::TemporaryOps::place`].
pub(crate) async fn relocate(host: &dyn Host, config: &Config, check_only: bool) -> Result<(), EngineError> {
    const ACTION: &str = "move logs to their configured directories";
    if check_only {
        external_files::check_dirs(host, config, ACTION).await
    } else {
        external_files::relocate(host, config, ACTION).await
    }
}

/// A counter that grows while the server works: see [`crate::ReplayProgress::work`]. It sums several InnoDB counters, because
/// newer MariaDB versions count a transaction's page reads only when it ends.
pub(crate) async fn io_activity(sql: &mut Session, call: &Call) -> Result<u64, EngineError> {
    let counters = "SHOW GLOBAL STATUS WHERE Variable_name IN \
         ('Innodb_buffer_pool_read_requests', 'Innodb_data_read', 'Innodb_data_written', 'Innodb_lsn_current')";
    Ok(sql.rows(call, counters).await?.iter().filter_map(|row| row.number("Value")).fold(0, u64::wrapping_add))
}

/// Adds the options for replaying relay logs.
pub(crate) fn with_replay_options(mut start: Start) -> Start {
    start.args.extend(NO_SYNC_OPTIONS.map(str::to_owned));
    start.args.push(format!("--server-id={REPLAY_SERVER_ID}"));
    // Use the maximum, because the server cannot read a relay log event larger than `max_allowed_packet`.
    start.args.push("--max-allowed-packet=1073741824".to_owned());
    start
}
