//! MEMORY tables, which a restart empties.
//!
//! The server logs the truncation when a table is first opened, even if the server is read-only (MDEV-38600). On a primary that
//! is correct: its replicas empty their copies. On a replica it is an errant transaction that takes the sequence number of the
//! primary's next transaction, which then cannot be applied.

use super::relay::SQL_TIMEOUT;
use crate::mysql_family::copy::REJECT_VIEW_HINT;
use crate::mysql_family::session::{Call, Session, SqlError, identifier};

const LIST_TABLES: &str = "SELECT table_schema AS db, table_name AS name FROM information_schema.tables \
    WHERE engine = 'MEMORY' AND table_schema NOT IN ('information_schema', 'performance_schema')";

/// Opens the tables on a replica, before its applier and clients do. The session must write no binlog. A failure does not prevent
/// replication.
pub(super) async fn open(sql: &mut Session, call: &Call) {
    let call = &call.within(SQL_TIMEOUT.min(call.remaining() / 2));
    if let Err(failed) = open_all(sql, call).await {
        tracing::warn!(error = %failed, "cannot open the MEMORY tables: reading one may make this replica diverge from its primary");
    }
}

async fn open_all(sql: &mut Session, call: &Call) -> Result<(), SqlError> {
    for table in sql.rows(call, LIST_TABLES).await? {
        let name = format!("{}.{}", identifier(table.text("db")), identifier(table.text("name")));
        sql.run(call, &format!("DO (SELECT COUNT(*) FROM {name} {REJECT_VIEW_HINT})")).await?;
    }
    Ok(())
}
