//! Ends a deadlock between a replica's parallel applier and a clone of that replica.
//!
//! A clone's last stage blocks DDL, and waits for all prepared transactions. A prepared transaction waits for those before it in
//! the commit order, which may be that DDL. The server does not detect this cycle, and it outlasts the clone's recipient.

use crate::EngineError;
use crate::mysql_family::clients;
use crate::mysql_family::session::{Call, Session};

/// With row-based replication, a worker shows a statement only for DDL.
const WAITS_FOR_DDL: &str = "SELECT 1 FROM performance_schema.processlist WHERE user = 'system user' \
    HAVING SUM(state = 'Waiting for preceding transaction to commit') > 0 AND SUM(info IS NOT NULL) > 0";

/// Only the error log shows that stage. The clone writes this line after each 5 s of waiting.
const WAITING_CLONES: &str = "SELECT DISTINCT thread_id AS id FROM performance_schema.error_log \
    WHERE logged > NOW() - INTERVAL 7 SECOND AND subsystem = 'InnoDB' AND data LIKE 'Waiting for prepared transaction%'";

/// Returns whether it has ended a clone.
pub(super) async fn abort(sql: &mut Session, call: &Call) -> Result<bool, EngineError> {
    if sql.row(call, WAITS_FOR_DDL).await?.is_none() {
        return Ok(false);
    }
    let clones = sql.rows(call, WAITING_CLONES).await?;
    for id in clones.iter().filter_map(|row| row.number("id")) {
        clients::run_kill(sql, call, &format!("KILL {id}")).await?;
    }
    Ok(!clones.is_empty())
}
