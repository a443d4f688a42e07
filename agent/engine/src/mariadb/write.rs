//! Enables and blocks writes: promotion, demotion, fencing and client admission.

use std::time::Duration;

use regent_core::{EngineKind, Position};

use super::accounts::ADMIN;
use super::hold;
use super::launch::CLOSED;
use super::receive::drain;
use super::state::Snapshot;
use crate::error::{EngineError, Fault};
use crate::mysql_family::clients;
use crate::mysql_family::session::{Call, Row, Session, SqlError, Target, literal};
use crate::types::{Demoted, SyncRule};

/// Kept back from the deadline for the statements after the one that may block.
const RESERVE: Duration = Duration::from_millis(300);

/// The same for a demotion: an agent that never hears of the refusal has a healthy server killed.
const DEMOTE_RESERVE: Duration = Duration::from_secs(1);

/// How often statements that must end are looked for.
const LOOK: Duration = Duration::from_millis(3);

/// A small durable write; the agent's sessions write no binlog.
pub(super) const PROBE: &str = "REPLACE INTO regent.probe VALUES (1, NOW(6))";

/// The sessions of clients.
const CLIENTS: &str = "FROM information_schema.processlist WHERE user NOT IN ('system user', 'event_scheduler', 'regent', 'regent_check') \
    AND command NOT LIKE 'Binlog Dump%' AND command NOT IN ('Daemon', 'Slave_IO', 'Slave_SQL', 'Slave_worker')";

/// Those of them that change definitions by what they were told before writes were stopped.
const LATE: &str = "AND info REGEXP '^(?s)(\\\\s|/\\\\*.*?\\\\*/|(--|#).*?\\\\n)*+\
    (alter|create|drop|grant|rename|revoke|set\\\\s+statement|truncate)\\\\b' \
    AND time_ms > TIMESTAMPDIFF(MICROSECOND, @closed, SYSDATE(6)) / 1000 - 100";

/// See [`crate::traits::Health::probe_write`]. The session writes no binlog.
pub(super) async fn probe(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    // The agent's account could write to a read-only server.
    if !sql.is_writable(call).await? {
        return Err(call.error(Fault::ReadOnly, "read_only is ON"));
    }
    Ok(sql.run(call, PROBE).await?)
}

/// See [`crate::traits::Replication::promote`]; the clean-up is the caller's.
pub(super) async fn promote(sql: &mut Session, call: &Call, rule: &SyncRule) -> Result<(), EngineError> {
    let waits = waits(call, rule)?;
    let mut now = Snapshot::read(sql, call).await?;
    let receives = now.channel.as_ref().is_some_and(|channel| !channel.receiver_stopped());
    if receives || !now.is_drained()? {
        sql.run(call, "STOP SLAVE IO_THREAD").await?;
        now = drain(sql, call, call.left()).await?;
    }
    let state =
        if now.is_fresh_copy() { format!("SET GLOBAL gtid_binlog_state={}; ", literal(&now.slave_pos)) } else { String::new() };
    // One round trip; it ends at the first statement that fails. The applier stops first: under the rule it would wait for
    // acknowledgements itself, for ever.
    let batch = format!(
        "STOP SLAVE; {state}SET GLOBAL rpl_semi_sync_slave_enabled=OFF; SET GLOBAL rpl_semi_sync_master_enabled={waits}; \
         SET GLOBAL read_only=OFF; SET GLOBAL init_connect=''; {PROBE}; SELECT @@GLOBAL.read_only AS read_only"
    );
    let rows = sql.rows(call, &batch).await?;
    if rows.last().is_none_or(|row| row.flag("read_only")) {
        return Err(call.error(Fault::Server, "read_only was switched on outside Regent"));
    }
    Ok(())
}

/// The value of `rpl_semi_sync_master_enabled`. MariaDB waits for one replica or for none.
pub(super) fn waits(call: &Call, rule: &SyncRule) -> Result<&'static str, EngineError> {
    match rule.required_acks {
        0 => Ok("OFF"),
        1 => Ok("ON"),
        more => Err(call.error(Fault::Refused, format!("MariaDB cannot wait for {more} replicas, only for one"))),
    }
}

/// Forgets the stream that a promoted server no longer needs, and has scheduled events run where the user wants `events`.
pub(super) async fn settle(sql: &mut Session, call: &Call, events: bool) -> Result<(), SqlError> {
    // A server that was fenced and follows meanwhile keeps its stream, and runs no events.
    let now = Snapshot::read(sql, call).await?;
    if now.read_only {
        return Ok(());
    }
    if events {
        sql.run(call, "SET GLOBAL event_scheduler=ON").await?;
    }
    if now.channel.is_some() { sql.run(call, "RESET SLAVE ALL").await } else { Ok(()) }
}

/// See [`crate::traits::Replication::demote`]. With what holds up the writes that `read_only` does not stop.
pub(super) async fn demote(
    sql: &mut Session,
    call: &Call,
    target: &Target,
    events: bool,
) -> Result<(Demoted, Option<Session>), EngineError> {
    if let Err(failed) = read_only(sql, call, call.left().saturating_sub(DEMOTE_RESERVE)).await {
        if failed.number == 0 {
            return Err(failed.into());
        }
        let blockers = blockers(sql, call).await.unwrap_or_default();
        return Err(call.error(Fault::Refused, format!("writes could not be stopped in time: {blockers}")));
    }
    if events {
        sql.run(call, "SET GLOBAL event_scheduler=OFF").await?;
    }
    end_late_ddl(sql, call).await?;
    end_xa_clients(sql, call).await?;
    let lock = match hold::take(sql, call, target, events).await {
        Ok(lock) => lock,
        Err(error) => return Err(reopen(sql, call, &error.detail).await),
    };
    // Nothing refuses the demotion from here on.
    set_door(sql, call, false).await?;
    clients::close_after_reply(EngineKind::Mariadb, sql, call).await?;
    let now = Snapshot::read(sql, call).await?;
    if !now.read_only {
        return Err(call.error(Fault::Server, "read_only was switched off outside Regent"));
    }
    Ok((Demoted::Fenced(Position::Mariadb(now.executed()?)), lock))
}

/// `read_only=ON` waits for statements and commits under way, those that wait for replicas too; bounded by the server.
pub(super) async fn read_only(sql: &mut Session, call: &Call, at_most: Duration) -> Result<(), SqlError> {
    let seconds = at_most.as_secs_f64().max(0.01);
    sql.run(call, &format!("SET STATEMENT max_statement_time={seconds:.3} FOR SET GLOBAL read_only=ON; SET @closed=SYSDATE(6)"))
        .await
}

/// What had passed the server's check, and waited while `read_only` was switched on, goes on afterwards. Tables are checked again
/// when they are locked and transactions when they commit, DDL is not: it would be acknowledged, and no position would tell of it.
async fn end_late_ddl(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    loop {
        let late = sql.rows(call, &format!("SELECT id {CLIENTS} {LATE}")).await?;
        if late.is_empty() {
            return Ok(());
        }
        if call.left() < DEMOTE_RESERVE / 2 {
            return Err(reopen(sql, call, "DDL is still running").await);
        }
        end(sql, call, "QUERY", &late).await?;
        tokio::time::sleep(LOOK).await;
    }
}

/// `read_only` lets XA PREPARE pass: what was promised would be on this server only.
async fn end_xa_clients(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    let used = sql.row(call, "SHOW GLOBAL STATUS LIKE 'Com_xa_start'").await?;
    if used.is_none_or(|row| row.number("Value") == Some(0)) {
        return Ok(());
    }
    let sessions = sessions_of_clients(sql, call).await?;
    clients::close_after_reply(EngineKind::Mariadb, sql, call).await?;
    end(sql, call, "CONNECTION", &sessions).await?;
    let ids: Vec<&str> = sessions.iter().map(|row| row.text("id")).chain(["0"]).collect();
    while sql.row(call, &format!("SELECT id {CLIENTS} AND id IN ({})", ids.join(", "))).await?.is_some() {
        if call.left() < DEMOTE_RESERVE / 2 {
            return Err(reopen(sql, call, "sessions that may use XA did not end").await);
        }
        tokio::time::sleep(LOOK).await;
    }
    Ok(())
}

/// Writes go on; says why.
async fn reopen(sql: &mut Session, call: &Call, why: &str) -> EngineError {
    let blockers = blockers(sql, call).await.unwrap_or_default();
    match sql.run(call, "SET GLOBAL read_only=OFF").await {
        Ok(()) => call.error(Fault::Refused, format!("{why}: {blockers}")),
        Err(failed) => failed.into(),
    }
}

/// Who may hold the writes up, in words: busy sessions first, then idle ones, which may hold locks.
async fn blockers(sql: &mut Session, call: &Call) -> Result<String, EngineError> {
    let query = format!(
        "SELECT id, user, host, time_ms, IFNULL(state, '') AS state, LEFT(IFNULL(info, command), 80) AS doing {CLIENTS} \
         ORDER BY command = 'Sleep', time_ms DESC LIMIT 5"
    );
    let rows = sql.rows(call, &query).await?;
    let busy: Vec<String> = rows
        .iter()
        .map(|row| {
            let (id, user, host) = (row.text("id"), row.text("user"), row.text("host"));
            format!("session {id} of {user}@{host}: {} ({})", row.text("doing"), row.text("state"))
        })
        .collect();
    Ok(busy.join("; "))
}

/// See [`crate::traits::Replication::soft_fence`]. With what holds up the writes that `read_only` does not stop.
pub(super) async fn soft_fence(
    sql: &mut Session,
    call: &Call,
    target: &Target,
    events: bool,
) -> Result<Option<Session>, EngineError> {
    set_door(sql, call, false).await?;
    let at_most = call.left().saturating_sub(RESERVE);
    if let Err(failed) = read_only(sql, call, at_most).await {
        let detail = format!("{}; the server must be killed", failed.error.detail);
        return Err(call.error(if failed.number == 0 { failed.fault() } else { Fault::Timeout }, detail));
    }
    let now = Snapshot::read(sql, call).await?;
    if !now.read_only {
        return Err(call.error(Fault::Server, "read_only was switched off outside Regent"));
    }
    if events {
        sql.run(call, "SET GLOBAL event_scheduler=OFF").await?;
    }
    end_clients(sql, call).await?;
    hold::take(sql, call, target, events).await
}

/// Admits clients, or keeps new ones out.
pub(super) async fn set_door(sql: &mut Session, call: &Call, open: bool) -> Result<(), SqlError> {
    sql.run(call, &format!("SET GLOBAL init_connect={}", literal(if open { "" } else { CLOSED }))).await
}

/// Ends the sessions of clients. Softly: a hard KILL would commit what waits for replicas.
pub(super) async fn end_clients(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    let sessions = sessions_of_clients(sql, call).await?;
    end(sql, call, "CONNECTION", &sessions).await
}

async fn sessions_of_clients(sql: &mut Session, call: &Call) -> Result<Vec<Row>, SqlError> {
    sql.rows(call, &format!("SELECT id {CLIENTS} AND user NOT LIKE '{ADMIN}\\_m%'")).await
}

pub(super) async fn end(sql: &mut Session, call: &Call, what: &str, sessions: &[Row]) -> Result<(), EngineError> {
    for session in sessions.iter().filter_map(|row| row.number("id")) {
        match sql.run(call, &format!("KILL SOFT {what} {session}")).await {
            // It has ended meanwhile.
            Err(failed) if failed.number == 1094 => {}
            other => other?,
        }
    }
    Ok(())
}
