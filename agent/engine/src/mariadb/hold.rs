//! Blocks writes that bypass `read_only`: those of accounts with READ ONLY ADMIN (part of ALL), and the dropping of expired
//! scheduled events.
//!
//! After a demotion such writes would be acknowledged but missing from the final position. A global read lock blocks them:
//!
//! ```text
//!   read_only ON ─► lock ─► final position …  another primary: whoever would write is ended ─► unlock ─► follow
//!                                          └  this one again:  unlock ─► writes go on
//! ```

use super::write::end;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Session, Target};

/// READ ONLY ADMIN and SUPER, which had that right once.
const MAY: &str = "SELECT 1 FROM mysql.global_priv WHERE CAST(JSON_VALUE(Priv, '$.access') AS UNSIGNED) & (8589934592 | 32768) <> 0 \
    AND User NOT LIKE 'regent%' AND User <> 'mariadb.sys' LIMIT 1";

/// Who waits for the lock, or has changed rows and not committed yet; events run as their definers, who may be `regent`.
const WOULD: &str = "SELECT id FROM information_schema.processlist WHERE user <> 'system user' AND command NOT LIKE 'Binlog Dump%' \
    AND (state LIKE 'Waiting for % lock' OR id IN (SELECT trx_mysql_thread_id FROM information_schema.innodb_trx \
    WHERE trx_rows_modified > 0))";

/// How often sessions that must end are looked for.
const LOOK: std::time::Duration = std::time::Duration::from_millis(3);

/// Holds all writes up, if there is anybody whom `read_only` does not bind. The lock lives as long as the session.
pub(super) async fn take(sql: &mut Session, call: &Call, target: &Target, events: bool) -> Result<Option<Session>, EngineError> {
    if !events && sql.row(call, MAY).await?.is_none() {
        return Ok(None);
    }
    let mut session = target.connect(call).await?;
    session.run(call, "SET SESSION lock_wait_timeout = 1; FLUSH TABLES WITH READ LOCK").await?;
    Ok(Some(session))
}

/// Lets writes go on. On a server that is primary no more, whoever waits to write is ended first.
pub(super) async fn release(mut lock: Session, sql: &mut Session, call: &Call, still_primary: bool) -> Result<(), EngineError> {
    if !still_primary {
        end_writers(sql, call).await?;
    }
    // The end of its session is the end of the lock, too.
    if let Err(error) = lock.run(call, "UNLOCK TABLES").await {
        tracing::debug!(%error, "the lock was lost with its session");
    }
    Ok(())
}

async fn end_writers(sql: &mut Session, call: &Call) -> Result<(), EngineError> {
    loop {
        let sessions = sql.rows(call, WOULD).await?;
        if sessions.is_empty() {
            return Ok(());
        }
        if call.left().is_zero() {
            return Err(call.error(Fault::Timeout, "writing sessions did not end"));
        }
        end(sql, call, "CONNECTION", &sessions).await?;
        tokio::time::sleep(LOOK).await;
    }
}
