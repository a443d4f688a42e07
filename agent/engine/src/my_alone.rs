//! What MySQL and MariaDB have in common as servers of one's own ([`crate::alone`]).

use regent_supervisor::protocol::Start;

use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::my_homes;
use crate::my_session::{Call, Session, identifier};

/// All tables with rows of their own.
const TABLES: &str = "SELECT TABLE_SCHEMA AS db, TABLE_NAME AS name FROM information_schema.TABLES \
     WHERE TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED') AND TABLE_SCHEMA NOT IN ('information_schema', 'performance_schema')";

/// What [`try_out`] makes.
const TRIAL: &str = "regent_trial";

/// For a server whose work counts only when all is done: it need not be durable step by step, and a clean stop writes everything.
const QUICK: [&str; 3] = ["--sync-binlog=0", "--innodb-flush-log-at-trx-commit=0", "--sync-relay-log=0"];

/// The server's number in a replay: no transaction that it is given may look like one of its own.
const NOBODY: u32 = u32::MAX;

/// Reads every row of every table, large values too: how many tables.
pub(crate) async fn read_all(sql: &mut Session, call: &Call) -> Result<u64, EngineError> {
    let tables = sql.rows(call, TABLES).await?;
    for table in &tables {
        let name = format!("{}.{}", identifier(table.text("db")), identifier(table.text("name")));
        let rows = sql.rows(call, &format!("CHECKSUM TABLE {name} EXTENDED; SHOW WARNINGS")).await?;
        if rows.first().is_none_or(|row| row.optional("Checksum").is_none()) {
            let why = rows.iter().find(|row| row.has("Message")).map_or("no reason is given", |row| row.text("Message"));
            return Err(call.error(Fault::Server, format!("table {name} cannot be read: {why}")));
        }
    }
    Ok(tables.len() as u64)
}

/// Makes a table, writes, reads what it wrote, and drops it. Scheduled events stay off.
pub(crate) async fn try_out(sql: &mut Session, call: &Call, open: &str) -> Result<(), EngineError> {
    let batch = format!(
        "{open}; DROP DATABASE IF EXISTS {TRIAL}; CREATE DATABASE {TRIAL}; \
         CREATE TABLE {TRIAL}.t (n INT PRIMARY KEY) ENGINE=InnoDB; INSERT INTO {TRIAL}.t VALUES (1), (20), (300); \
         SELECT SUM(n) AS sum FROM {TRIAL}.t"
    );
    let read = sql.rows(call, &batch).await?.last().and_then(|row| row.number("sum"));
    if read != Some(321) {
        return Err(call.error(Fault::Server, format!("what was written reads {read:?}")));
    }
    Ok(sql.run(call, &format!("DROP DATABASE {TRIAL}")).await?)
}

/// See [`crate::Alone::place`].
pub(crate) async fn place(host: &dyn Host, config: &Config, only_look: bool) -> Result<(), EngineError> {
    const DOING: &str = "bring logs to their own directories";
    if only_look { my_homes::look(host, config, DOING).await } else { my_homes::place(host, config, DOING).await }
}

/// See [`crate::Replayed::work`]. Newer servers of MariaDB count the pages that a transaction has read only at its end.
pub(crate) async fn work(sql: &mut Session, call: &Call) -> Result<u64, EngineError> {
    let counters = "SHOW GLOBAL STATUS WHERE Variable_name IN \
         ('Innodb_buffer_pool_read_requests', 'Innodb_data_read', 'Innodb_data_written', 'Innodb_lsn_current')";
    Ok(sql.rows(call, counters).await?.iter().filter_map(|row| row.number("Value")).fold(0, u64::wrapping_add))
}

/// A start for a replay of relay logs.
pub(crate) fn replay(mut start: Start) -> Start {
    start.args.extend(QUICK.map(str::to_owned));
    start.args.push(format!("--server-id={NOBODY}"));
    start
}
