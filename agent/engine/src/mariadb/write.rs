//! Enables and blocks writes: promotion, demotion, fencing and client admission.

use std::time::Duration;

use regent_core::{EngineKind, Position};

use super::launch::reject_clients;
use super::receive::drain;
use super::state::ServerState;
use super::write_lock;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Row, Session, SqlError, Target, literal};
use crate::mysql_family::{clients, is_member_account};
use crate::profiler::Statement;
use crate::types::{Demoted, SyncRule};

/// Time reserved for the fencing steps after `SET GLOBAL read_only`, which may block.
const TIME_RESERVE: Duration = Duration::from_millis(300);

/// Time reserved to report a failed demotion before the agent times out and kills a healthy server.
const DEMOTE_RESERVE: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// The write probe: a small durable write. The agent runs it in a session that writes no binlog.
pub(super) const PROBE: &str = "REPLACE INTO regent.probe VALUES (1, NOW(6))";

/// The sessions of clients.
const FROM_CLIENT_SESSIONS: &str = "FROM information_schema.processlist WHERE user NOT IN ('system user', 'event_scheduler', 'regent', 'regent_check') \
    AND command NOT LIKE 'Binlog Dump%' AND command NOT IN ('Daemon', 'Slave_IO', 'Slave_SQL', 'Slave_worker')";

/// Narrows [`FROM_CLIENT_SESSIONS`] to DDL that started before writes were stopped. [`set_read_only`] stores that time in
/// `@closed`.
const IN_FLIGHT_DDL: &str = "AND info REGEXP '^(?s)(\\\\s|/\\\\*.*?\\\\*/|(--|#).*?\\\\n)*+\
    (alter|create|drop|grant|rename|revoke|set\\\\s+statement|truncate)\\\\b' \
    AND time_ms > TIMESTAMPDIFF(MICROSECOND, @closed, SYSDATE(6)) / 1000 - 100";

/// See [`crate::traits::Health::probe_write`]. The session writes no binlog.
pub(super) async fn probe(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    // Check `read_only` explicitly, because the agent's account bypasses it.
    if !sql.is_writable(call).await? {
        return Err(call.error(Fault::ReadOnly, "read_only is ON"));
    }
    Ok(sql.run(call, PROBE).await?)
}

/// Applies the relay logs and enables writes. Run [`finish_promotion`] afterwards.
pub(super) async fn promote(sql: &mut Session, call: &Call, rule: &SyncRule) -> Result<(), EngineError> {
    let semi_sync = semi_sync_value(call, rule)?;
    let mut state = ServerState::read(sql, call).await?;
    let is_receiving = state.channel.as_ref().is_some_and(|channel| !channel.receiver_stopped());
    if is_receiving || !state.is_drained()? {
        sql.run(call, "STOP SLAVE IO_THREAD").await?;
        state = drain(sql, call, call.remaining()).await?;
    }
    let set_gtids = if state.is_fresh_clone() {
        format!("SET GLOBAL gtid_binlog_state={}; ", literal(&state.slave_pos))
    } else {
        String::new()
    };
    // One round trip, which ends at the first failed statement. Stop the applier before enabling semi-sync, or its commits would
    // wait forever for acknowledgements.
    let batch = format!(
        "STOP SLAVE; {set_gtids}SET GLOBAL rpl_semi_sync_slave_enabled=OFF; SET GLOBAL rpl_semi_sync_master_enabled={semi_sync}; \
         SET GLOBAL read_only=OFF; SET GLOBAL init_connect=''; {PROBE}; SELECT @@GLOBAL.read_only AS read_only"
    );
    let rows = sql.rows(call, &batch).await?;
    if rows.last().is_none_or(|row| row.flag("read_only")) {
        return Err(call.error(Fault::Server, "read_only was switched on outside Regent"));
    }
    Ok(())
}

/// The value of `rpl_semi_sync_master_enabled`. MariaDB waits for one replica or for none.
pub(super) fn semi_sync_value(call: &Call, rule: &SyncRule) -> Result<&'static str, EngineError> {
    match rule.required_acks {
        0 => Ok("OFF"),
        1 => Ok("ON"),
        more => Err(call.error(Fault::Refused, format!("MariaDB cannot wait for {more} replicas, only for one"))),
    }
}

/// Removes a promoted server's old channel, and starts the event scheduler if `wants_events` is set.
pub(super) async fn finish_promotion(sql: &mut Session, call: &Call, wants_events: bool) -> Result<(), SqlError> {
    // Do nothing if the server has been fenced or has become a replica since the promotion.
    let state = ServerState::read(sql, call).await?;
    if state.read_only {
        return Ok(());
    }
    if wants_events {
        sql.run(call, "SET GLOBAL event_scheduler=ON").await?;
    }
    if state.channel.is_some() { sql.run(call, "RESET SLAVE ALL").await } else { Ok(()) }
}

/// See [`crate::traits::Replication::demote`]. Also returns the session whose lock blocks writes that bypass `read_only`.
pub(super) async fn demote(
    sql: &mut Session,
    call: &Call,
    target: &Target,
    wants_events: bool,
) -> Result<(Demoted, Option<Session>), EngineError> {
    if let Err(failed) = set_read_only(sql, call, call.remaining().saturating_sub(DEMOTE_RESERVE)).await {
        if failed.number == 0 {
            return Err(failed.into());
        }
        let blockers = describe_blockers(sql, call).await.unwrap_or_default();
        return Err(call.error(Fault::Refused, format!("writes could not be stopped in time: {blockers}")));
    }
    if wants_events {
        sql.run(call, "SET GLOBAL event_scheduler=OFF").await?;
    }
    kill_in_flight_ddl(sql, call).await?;
    end_xa_clients(sql, call).await?;
    let lock = match write_lock::acquire(sql, call, target, wants_events).await {
        Ok(lock) => lock,
        Err(error) => return Err(abort_demotion(sql, call, &error.detail).await),
    };
    // From here on, the demotion is no longer rolled back.
    admit_clients(sql, call, false).await?;
    clients::close_after_reply(EngineKind::Mariadb, sql, call).await?;
    let state = ServerState::read(sql, call).await?;
    if !state.read_only {
        return Err(call.error(Fault::Server, "read_only was switched off outside Regent"));
    }
    Ok((Demoted::Fenced(Position::Mariadb(state.executed()?)), lock))
}

/// Makes the server read-only, and stores the time in `@closed`. `read_only=ON` waits for running statements and commits,
/// including those that wait for replicas. The server enforces `timeout`.
pub(super) async fn set_read_only(sql: &mut Session, call: &Call, timeout: Duration) -> Result<(), SqlError> {
    let seconds = timeout.as_secs_f64().max(0.01);
    sql.run(call, &format!("SET STATEMENT max_statement_time={seconds:.3} FOR SET GLOBAL read_only=ON; SET @closed=SYSDATE(6)"))
        .await
}

/// Kills DDL that passed the `read_only` check and then waited. The server checks again at table locks and commits, but not for
/// DDL, so that DDL would be acknowledged but missing from the final position.
async fn kill_in_flight_ddl(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    loop {
        let ddl_sessions = sql.rows(call, &format!("SELECT id {FROM_CLIENT_SESSIONS} {IN_FLIGHT_DDL}")).await?;
        if ddl_sessions.is_empty() {
            return Ok(());
        }
        if call.remaining() < DEMOTE_RESERVE / 2 {
            return Err(abort_demotion(sql, call, "DDL is still running").await);
        }
        kill_soft(sql, call, "QUERY", &ddl_sessions).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Ends all client sessions if XA has been used. `read_only` allows XA PREPARE, so a prepared transaction could otherwise exist
/// only on this server.
async fn end_xa_clients(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    let xa_starts = sql.row(call, "SHOW GLOBAL STATUS LIKE 'Com_xa_start'").await?;
    if xa_starts.is_none_or(|row| row.number("Value") == Some(0)) {
        return Ok(());
    }
    let sessions = client_sessions(sql, call).await?;
    clients::close_after_reply(EngineKind::Mariadb, sql, call).await?;
    kill_soft(sql, call, "CONNECTION", &sessions).await?;
    let ids: Vec<&str> = sessions.iter().map(|row| row.text("id")).chain(["0"]).collect();
    while sql.row(call, &format!("SELECT id {FROM_CLIENT_SESSIONS} AND id IN ({})", ids.join(", "))).await?.is_some() {
        if call.remaining() < DEMOTE_RESERVE / 2 {
            return Err(abort_demotion(sql, call, "sessions that may use XA did not end").await);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Enables writes again, and returns the error that explains why the demotion failed.
async fn abort_demotion(sql: &mut Session, call: &Call, reason: &str) -> EngineError {
    let blockers = describe_blockers(sql, call).await.unwrap_or_default();
    match sql.run(call, "SET GLOBAL read_only=OFF").await {
        Ok(()) => call.error(Fault::Refused, format!("{reason}: {blockers}")),
        Err(failed) => failed.into(),
    }
}

/// Describes the sessions that may block a demotion: busy ones first, then idle ones, which may hold locks.
async fn describe_blockers(sql: &mut Session, call: &Call) -> Result<String, EngineError> {
    let query = format!(
        "SELECT id, user, host, time_ms, IFNULL(state, '') AS state, LEFT(IFNULL(info, command), 80) AS statement \
         {FROM_CLIENT_SESSIONS} ORDER BY command = 'Sleep', time_ms DESC LIMIT 5"
    );
    let rows = sql.rows(call, &query).await?;
    let busy: Vec<String> = rows
        .iter()
        .map(|row| {
            let (id, user, host) = (row.text("id"), row.text("user"), row.text("host"));
            let statement = Statement::redact(EngineKind::Mariadb, row.text("statement")).excerpt();
            format!("session {id} of {user}@{host}: {statement} ({})", row.text("state"))
        })
        .collect();
    Ok(busy.join("; "))
}

/// See [`crate::traits::Replication::soft_fence`]. Returns the session whose lock blocks writes that bypass `read_only`.
pub(super) async fn soft_fence(
    sql: &mut Session,
    call: &Call,
    target: &Target,
    wants_events: bool,
) -> Result<Option<Session>, EngineError> {
    admit_clients(sql, call, false).await?;
    let timeout = call.remaining().saturating_sub(TIME_RESERVE);
    if let Err(failed) = set_read_only(sql, call, timeout).await {
        let detail = format!("{}; the server must be killed", failed.error.detail);
        return Err(call.error(if failed.number == 0 { failed.fault() } else { Fault::Timeout }, detail));
    }
    let state = ServerState::read(sql, call).await?;
    if !state.read_only {
        return Err(call.error(Fault::Server, "read_only was switched off outside Regent"));
    }
    if wants_events {
        sql.run(call, "SET GLOBAL event_scheduler=OFF").await?;
    }
    end_clients(sql, call).await?;
    write_lock::acquire(sql, call, target, wants_events).await
}

/// Admits clients, or keeps new ones out.
pub(super) async fn admit_clients(sql: &mut Session, call: &Call, open: bool) -> Result<(), SqlError> {
    let statement = if open { String::new() } else { reject_clients() };
    sql.run(call, &format!("SET GLOBAL init_connect={}", literal(&statement))).await
}

/// Ends client sessions with KILL SOFT. A hard KILL would commit transactions that wait for replicas.
pub(super) async fn end_clients(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    let sessions = client_sessions(sql, call).await?;
    kill_soft(sql, call, "CONNECTION", &sessions).await
}

async fn client_sessions(sql: &mut Session, call: &Call) -> Result<Vec<Row>, SqlError> {
    sql.rows(call, &format!("SELECT id {FROM_CLIENT_SESSIONS} AND NOT ({})", is_member_account!())).await
}

pub(super) async fn kill_soft(sql: &mut Session, call: &Call, scope: &str, sessions: &[Row]) -> Result<(), EngineError> {
    for session in sessions.iter().filter_map(|row| row.number("id")) {
        clients::run_kill(sql, call, &format!("KILL SOFT {scope} {session}")).await?;
    }
    Ok(())
}
