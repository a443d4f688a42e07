//! Keeps clients away from a demoted primary.
//!
//! `super_read_only` allows XA PREPARE and XA COMMIT (9.7), which would be acknowledged but missing from the final position. If
//! XA is used, that position is therefore read only after every session has ended. Prepared transactions are resolved on the next
//! primary.

use std::time::Duration;

use regent_core::EngineKind;

use super::init_connect;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::clients;
use crate::mysql_family::session::{Call, Session, literal};

/// `init_connect` while clients are kept out: the server ends every new session in which it fails. (`offline_mode` would also end
/// the replicas' streams.) The status query recognizes it by its prefix.
const REJECT_CLIENTS: &str = "SET @closed = IF(CURRENT_USER() LIKE 'regent%', 0, (SELECT 1 UNION ALL SELECT 2))";

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Time reserved for enabling writes again.
const TIME_RESERVE: Duration = Duration::from_millis(500);

/// Unlike [`clients::IS_CLIENT`], this includes killed sessions: they can resolve an XA transaction until they have ended.
const CLIENTS: &str = "SELECT ID AS id FROM performance_schema.processlist \
     WHERE USER NOT IN ('system user', 'event_scheduler', 'regent', 'regent_clone') AND USER NOT LIKE 'regent\\_m%' AND COMMAND <> 'Daemon'";

/// Admits new sessions by restoring the configured `init_connect`. A value that was set directly on the server is kept.
pub(super) fn admit_sql(config: &Config) -> String {
    let configured = literal(init_connect::configured(config));
    format!("SET GLOBAL init_connect = IF(@@GLOBAL.init_connect LIKE 'SET @closed =%', {configured}, @@GLOBAL.init_connect)")
}

/// Whether this `init_connect` is [`REJECT_CLIENTS`].
pub(super) fn rejects_clients(init_connect: &str) -> bool {
    init_connect.starts_with("SET @closed =")
}

/// Refuses new client sessions and closes existing ones, on a server that was just made read-only. If a session that may use XA
/// does not end in time, enables writes again and fails with [`Fault::Refused`].
pub(super) async fn end_clients(session: &mut Session, call: &Call, config: &Config) -> Result<(), EngineError> {
    let close = format!(
        "SET GLOBAL init_connect = {}; SELECT MAX(ID) AS newest FROM performance_schema.processlist",
        literal(REJECT_CLIENTS)
    );
    let newest = session.row(call, &close).await?.and_then(|row| row.number("newest")).unwrap_or(u64::MAX);
    clients::close_after_reply(EngineKind::Mysql, session, call).await?;
    let rows = session.rows(call, "SHOW GLOBAL STATUS LIKE 'Com_xa_start'; XA RECOVER").await?;
    if rows.len() == 1 && rows[0].number("Value") == Some(0) {
        return Ok(());
    }
    let clients = format!("{CLIENTS} AND ID <= {newest}");
    loop {
        let clients = session.rows(call, &clients).await?;
        if clients.is_empty() {
            return Ok(());
        }
        if call.remaining() < TIME_RESERVE {
            session.run(call, &format!("{}; SET GLOBAL read_only = OFF", admit_sql(config))).await?;
            let detail = format!("{} client sessions did not end, and could commit or roll back XA transactions", clients.len());
            return Err(call.error(Fault::Refused, detail));
        }
        clients::kill(EngineKind::Mysql, session, call, clients.iter().filter_map(|row| row.number("id")).collect()).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
