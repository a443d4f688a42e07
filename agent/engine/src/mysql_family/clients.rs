//! Closes the client sessions of a MySQL or MariaDB server that is no longer primary.
//!
//! A session on a read-only server answers pings, so a connection pool would keep it and fail every write.

use std::time::Duration;

use regent_core::EngineKind;

use super::session::{Call, PersistentConnection, Session};
use crate::error::EngineError;

/// SQL condition on the process list that selects application sessions. It spares binlog readers, which can read from a replica
/// too.
pub(crate) const IS_CLIENT: &str = concat!(
    "user NOT IN ('system user', 'event_scheduler', 'unauthenticated user', 'regent', 'regent_clone', 'regent_check') AND NOT (",
    super::is_member_account!(),
    ") AND command NOT LIKE 'Binlog Dump%' AND command NOT IN ('Daemon', 'Killed')"
);

/// Unlike a query of MariaDB's process list, it needs no temporary file. But it returns a row for every session.
pub(crate) const SHOW_PROCESSLIST: &str = "SHOW PROCESSLIST";

/// How long a running statement may take to send its reply.
const REPLY_GRACE: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// `ER_NO_SUCH_THREAD`: the session has ended by itself.
pub(crate) const NO_SUCH_THREAD: u16 = 1094;

pub(crate) fn process_list(kind: EngineKind) -> &'static str {
    if kind == EngineKind::Mariadb { "information_schema.processlist" } else { "performance_schema.processlist" }
}

/// Closes all client sessions of a server that has just become read-only.
///
/// `read_only` waits for commits, but not for their replies. A session is therefore closed once it is idle, or after a short grace.
pub(crate) async fn close_after_reply(kind: EngineKind, session: &mut Session, call: &Call) -> Result<(), EngineError> {
    let grace = call.within(REPLY_GRACE.min(call.remaining() / 2));
    let list = format!("SELECT id, command FROM {} WHERE {IS_CLIENT}", process_list(kind));
    let mut clients = session.rows(call, &list).await?;
    loop {
        let is_late = grace.remaining().is_zero();
        let (idle, busy): (Vec<_>, Vec<_>) = clients.iter().partition(|row| is_late || row.text("command") == "Sleep");
        kill(kind, session, call, idle.iter().filter_map(|row| row.number("id")).collect()).await?;
        if busy.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        // Poll only the sessions that were busy: pools reconnect at once, and would keep the loop going.
        let ids = busy.iter().map(|row| row.text("id")).collect::<Vec<_>>().join(", ");
        clients = session.rows(call, &format!("{list} AND id IN ({ids})")).await?;
    }
}

/// See [`crate::traits::Replication::close_clients`]. Holds `control`, so that no promotion runs between reading `read_only` and
/// killing the sessions.
pub(crate) async fn close_tcp_clients(
    kind: EngineKind,
    control: &PersistentConnection,
    deadline: Duration,
) -> Result<(), EngineError> {
    let call = Call::new("close client sessions", deadline);
    let mut session = control.lock(&call).await?;
    // TCP sessions are listed as `host:port`.
    let list =
        format!("SELECT id, @@GLOBAL.read_only AS read_only FROM {} WHERE {IS_CLIENT} AND host LIKE '%:%'", process_list(kind));
    let clients = session.rows(&call, &list).await?;
    let ids = clients.iter().filter(|row| row.flag("read_only")).filter_map(|row| row.number("id")).collect();
    kill(kind, &mut session, &call, ids).await
}

/// See [`crate::traits::Replication::close_blockers`]. Also closes idle sessions, because they may hold table locks.
pub(crate) async fn close_blockers(
    kind: EngineKind,
    control: &PersistentConnection,
    deadline: Duration,
) -> Result<(), EngineError> {
    let call = Call::new("close client sessions", deadline);
    let mut session = control.lock(&call).await?;
    let list = format!(
        "SELECT id FROM {} WHERE {IS_CLIENT} AND LOWER(IFNULL(state, '')) NOT REGEXP 'commit|semi-sync'",
        process_list(kind)
    );
    let ids = session.rows(&call, &list).await?.iter().filter_map(|row| row.number("id")).collect();
    kill(kind, &mut session, &call, ids).await
}

/// Closes these sessions. It does not wait for their rollback.
pub(crate) async fn kill(kind: EngineKind, session: &mut Session, call: &Call, ids: Vec<u64>) -> Result<(), EngineError> {
    // Kill softly on MariaDB, where a hard KILL would commit a transaction that waits for a replica.
    let kill = if kind == EngineKind::Mariadb { "KILL SOFT CONNECTION" } else { "KILL" };
    for id in ids {
        run_kill(session, call, &format!("{kill} {id}")).await?;
    }
    Ok(())
}

/// Runs a `KILL` statement. A session that has already ended is not an error.
pub(crate) async fn run_kill(session: &mut Session, call: &Call, statement: &str) -> Result<(), EngineError> {
    match session.run(call, statement).await {
        Err(failed) if failed.number == NO_SUCH_THREAD => Ok(()),
        other => Ok(other?),
    }
}
