//! Keeps clients away from a demoted primary.
//!
//! `super_read_only` lets XA PREPARE and XA COMMIT pass (9.7): that would be acknowledged, and no position would tell of it. Where XA
//! is used, the final position is therefore read only after every session has ended. What is prepared stays so, and is decided on
//! the next primary.

use std::time::Duration;

use regent_core::EngineKind;

use super::init_connect;
use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::clients;
use crate::mysql_family::session::{Call, Session, literal};

/// `init_connect` while clients are kept out: the server ends every new session in which it fails. (`offline_mode` would end the
/// streams of replicas, too.) The server's state tells it by its first words.
const CLOSED: &str = "SET @closed = IF(CURRENT_USER() LIKE 'regent%', 0, (SELECT 1 UNION ALL SELECT 2))";

/// Between two looks.
const LOOK: Duration = Duration::from_millis(2);

/// Kept back of a call's time to open writes again.
const RESERVE: Duration = Duration::from_millis(500);

/// Unlike [`clients::IS_CLIENT`], this includes killed sessions: they can decide an XA transaction until they have ended.
const CLIENTS: &str = "SELECT ID AS id FROM performance_schema.processlist \
     WHERE USER NOT IN ('system user', 'event_scheduler', 'regent', 'regent_clone') AND USER NOT LIKE 'regent\\_m%' AND COMMAND <> 'Daemon'";

/// Lets new sessions in, by the user's own `init_connect`. One that somebody set on the server is left alone.
pub(super) fn open_door(config: &Config) -> String {
    let users = literal(init_connect::wanted(config));
    format!("SET GLOBAL init_connect = IF(@@GLOBAL.init_connect LIKE 'SET @closed =%', {users}, @@GLOBAL.init_connect)")
}

/// Whether this `init_connect` is [`CLOSED`].
pub(super) fn keeps_clients_out(init_connect: &str) -> bool {
    init_connect.starts_with("SET @closed =")
}

/// Refuses new client sessions and closes the others, on a server that was just made read-only. Fails with [`Fault::Refused`], and
/// writes open again, when a session that may use XA does not end in time.
pub(super) async fn end_clients(session: &mut Session, call: &Call, config: &Config) -> Result<(), EngineError> {
    let close =
        format!("SET GLOBAL init_connect = {}; SELECT MAX(ID) AS newest FROM performance_schema.processlist", literal(CLOSED));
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
        if call.left() < RESERVE {
            session.run(call, &format!("{}; SET GLOBAL read_only = OFF", open_door(config))).await?;
            let detail = format!("{} client sessions did not end, and could commit or roll back XA transactions", clients.len());
            return Err(call.error(Fault::Refused, detail));
        }
        clients::kill(EngineKind::Mysql, session, call, clients.iter().filter_map(|row| row.number("id")).collect()).await?;
        tokio::time::sleep(LOOK).await;
    }
}
