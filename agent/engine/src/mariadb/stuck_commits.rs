//! Ends commits that would wait for a replica forever.
//!
//! One thread waits for its whole commit group. A hard `KILL` ends that wait, and the group's other clients are told of success.

use regent_core::Position;

use super::state::ServerState;
use crate::EngineError;
use crate::mysql_family::clients::NO_SUCH_THREAD;
use crate::mysql_family::session::{Call, Row, Session};

const NO_SUCH_QUERY: u16 = 1957;
const SESSIONS: &str = "SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID()";

/// Ends the wait if a synchronous replica has `received` the whole binlog. A new transaction cannot bring the acknowledgement
/// instead, because two waiting groups block the binlog.
pub(super) async fn release_received(sql: &mut Session, call: &Call, received: &Position) -> Result<(), EngineError> {
    let waiter = "SELECT query_id FROM information_schema.processlist WHERE state LIKE 'Waiting for semi-sync%'";
    let Some(query) = sql.row(call, waiter).await?.and_then(|row| row.number("query_id")) else { return Ok(()) };
    // Read after the waiter, so that it has that group. The query ID cannot hit a later one.
    if received.contains(&Position::Mariadb(ServerState::read(sql, call).await?.executed()?)) {
        match sql.run(call, &format!("KILL HARD QUERY ID {query}")).await {
            Err(failed) if failed.number != NO_SUCH_QUERY => return Err(failed.into()),
            _ => {}
        }
    }
    Ok(())
}

/// `mariadb-backup` needs a lock that each commit holds until it is acknowledged. This disconnects the clients, and only then
/// ends the wait, so to each the outcome is unknown, as after a crash. Returns their number.
pub(super) async fn abandon(sql: &mut Session, call: &Call) -> Result<usize, EngineError> {
    let is_clone_blocked = format!("{SESSIONS} AND user = 'regent' AND info LIKE 'BACKUP STAGE%' AND state LIKE 'Waiting for%'");
    let replicas = sql.row(call, "SHOW GLOBAL STATUS LIKE 'Rpl\\_semi\\_sync\\_master\\_clients'").await?;
    if replicas.and_then(|row| row.number("Value")) != Some(0) || sql.row(call, &is_clone_blocked).await?.is_none() {
        return Ok(0);
    }
    let ids = |rows: Vec<Row>| rows.iter().filter_map(|row| row.number("id")).collect::<Vec<u64>>();
    let waiters = ids(sql.rows(call, &format!("{SESSIONS} AND state LIKE 'Waiting for semi-sync%'")).await?);
    if waiters.is_empty() {
        return Ok(0);
    }
    // Listed after the waiters, so that it has all members of their groups. One that waits for the lock is in none.
    let busy =
        format!("{SESSIONS} AND command IN ('Query', 'Execute', 'Bulk_execute') AND NOT state <=> 'Waiting for backup lock'");
    let mut sessions = ids(sql.rows(call, &busy).await?);
    sessions.retain(|id| !waiters.contains(id));
    sessions.extend(waiters);
    // Every kill is hard, because the next group's thread would ignore a hard one after a soft one. It is one statement, so that
    // it does not stop halfway if the agent dies.
    let kills: Vec<String> = sessions.iter().map(|id| format!("KILL HARD CONNECTION {id};")).collect();
    sql.run(call, &format!("BEGIN NOT ATOMIC DECLARE CONTINUE HANDLER FOR {NO_SUCH_THREAD} DO 0; {} END", kills.concat()))
        .await?;
    Ok(sessions.len())
}
