//! Blocks writes that bypass `read_only`: those of accounts with READ ONLY ADMIN (part of ALL), and the dropping of expired
//! scheduled events.
//!
//! After a demotion such writes would be acknowledged but missing from the final position that the demotion reports. A global
//! read lock blocks them:
//!
//! ```text
//!   read_only ON ─► lock ─► final position …  another primary: end waiting writers ─► unlock ─► follow
//!                                          └  promoted again:  unlock ─► writes resume
//! ```

use super::write::kill_soft;
use crate::error::{EngineError, Fault};
use crate::mysql_family::is_regent_account;
use crate::mysql_family::session::{Call, Session, Target};

/// Finds an account with READ ONLY ADMIN, or with SUPER, which used to include it.
const BYPASS_ACCOUNTS: &str = "SELECT 1 FROM mysql.global_priv WHERE CAST(JSON_VALUE(Priv, '$.access') AS UNSIGNED) & (8589934592 | 32768) <> 0 \
    AND User <> 'mariadb.sys'";

/// Sessions that wait for the lock or have uncommitted changes. `regent` is not excluded, because events run as their definer,
/// which may be that account.
const PENDING_WRITERS: &str = "SELECT id FROM information_schema.processlist WHERE user <> 'system user' AND command NOT LIKE 'Binlog Dump%' \
    AND (state LIKE 'Waiting for % lock' OR id IN (SELECT trx_mysql_thread_id FROM information_schema.innodb_trx \
    WHERE trx_rows_modified > 0))";

const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(3);

/// Blocks all writes if any account or event bypasses `read_only`. The lock lasts as long as the returned session.
pub(super) async fn acquire(
    sql: &mut Session,
    call: &Call,
    target: &Target,
    wants_events: bool,
) -> Result<Option<Session>, EngineError> {
    if !wants_events
        && sql.row(call, &format!("{BYPASS_ACCOUNTS} AND NOT {} LIMIT 1", is_regent_account("user"))).await?.is_none()
    {
        return Ok(None);
    }
    let mut session = target.connect(call).await?;
    session.run(call, "SET SESSION lock_wait_timeout = 1; FLUSH TABLES WITH READ LOCK").await?;
    Ok(Some(session))
}

/// Releases the lock. If the server is no longer the primary, first ends the sessions that wait to write.
pub(super) async fn release(mut lock: Session, sql: &mut Session, call: &Call, still_primary: bool) -> Result<(), EngineError> {
    if !still_primary {
        end_writers(sql, call).await?;
    }
    // An error is harmless, because losing the session also releases the lock.
    if let Err(error) = lock.run(call, "UNLOCK TABLES").await {
        tracing::debug!(%error, "the lock was lost with its session");
    }
    Ok(())
}

async fn end_writers(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    loop {
        let sessions = sql.rows(call, PENDING_WRITERS).await?;
        if sessions.is_empty() {
            return Ok(());
        }
        if call.remaining().is_zero() {
            return Err(call.error(Fault::Timeout, "writing sessions did not end"));
        }
        kill_soft(sql, call, "CONNECTION", &sessions).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
