//! Disconnects the clients of a demoted primary and rejects new ones, so that none can finish an XA transaction there.
//!
//! As of MySQL 9.7, `super_read_only` allows XA PREPARE and XA COMMIT, which would succeed but be missing from the demoted
//! primary's final GTID set. If XA is used, that set is therefore read only after every session has ended. Prepared transactions
//! are resolved on the next primary.

use std::time::Duration;

use regent_core::EngineKind;

use super::init_connect;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Session, literal};
use crate::mysql_family::{clients, is_member_account, is_regent_session};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Time reserved for enabling writes again.
const TIME_RESERVE: Duration = Duration::from_millis(500);

/// Lists the client sessions. Unlike [`clients::IS_CLIENT`], this includes killed sessions: they can resolve an XA transaction
/// until they have ended.
const CLIENT_SESSIONS_SQL: &str = concat!(
    "SELECT ID AS id FROM performance_schema.processlist \
     WHERE USER NOT IN ('system user', 'event_scheduler', 'regent', 'regent_clone') AND COMMAND <> 'Daemon' AND NOT (",
    is_member_account!(),
    ")"
);

/// Sets an `init_connect` that fails for all accounts but Regent's, so the server ends new client sessions. (`offline_mode` would
/// also disconnect the replicas.) The status query recognizes this value by its prefix.
pub(super) fn reject_clients_sql() -> String {
    let statement = format!("SET @closed = IF({}, 0, (SELECT 1 UNION ALL SELECT 2))", is_regent_session());
    format!("SET GLOBAL init_connect = {}", literal(&statement))
}

/// Admits new sessions by restoring the configured `init_connect`. A value that was set directly on the server is kept.
pub(super) fn admit_clients_sql(config: &Config) -> String {
    let configured = literal(init_connect::configured_value(config));
    format!("SET GLOBAL init_connect = IF(@@GLOBAL.init_connect LIKE 'SET @closed =%', {configured}, @@GLOBAL.init_connect)")
}

/// Whether this `init_connect` is that of [`reject_clients_sql`].
pub(super) fn rejects_clients(init_connect: &str) -> bool {
    init_connect.starts_with("SET @closed =")
}

/// Refuses new client sessions and closes existing ones, on a server that was just made read-only. If a session that may use XA
/// does not end in time, enables writes again and fails with [`Fault::Refused`].
pub(super) async fn disconnect_clients(session: &mut Session, call: &Call, config: &Config) -> Result<(), EngineError> {
    let close = format!("{}; SELECT MAX(ID) AS newest FROM performance_schema.processlist", reject_clients_sql());
    let newest = session.row(call, &close).await?.and_then(|row| row.number("newest")).unwrap_or(u64::MAX);
    clients::close_after_reply(EngineKind::Mysql, session, call).await?;
    let rows = session.rows(call, "SHOW GLOBAL STATUS LIKE 'Com_xa_start'; XA RECOVER").await?;
    if rows.len() == 1 && rows[0].number("Value") == Some(0) {
        return Ok(());
    }
    let clients = format!("{CLIENT_SESSIONS_SQL} AND ID <= {newest}");
    loop {
        let clients = session.rows(call, &clients).await?;
        if clients.is_empty() {
            return Ok(());
        }
        if call.remaining() < TIME_RESERVE {
            session.run(call, &format!("{}; SET GLOBAL read_only = OFF", admit_clients_sql(config))).await?;
            let detail = format!("{} client sessions did not end, and could commit or roll back XA transactions", clients.len());
            return Err(call.error(Fault::Refused, detail));
        }
        clients::kill(EngineKind::Mysql, session, call, clients.iter().filter_map(|row| row.number("id")).collect()).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
