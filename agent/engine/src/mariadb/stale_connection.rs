//! Ends a replica's previous replication connection on the primary, before the replica reconnects.
//!
//! A receiver that was stopped during a network stall leaves its dump thread behind. The primary accepts a new semi-sync connection
//! only after an event on the old socket, and the next TCP retransmission can be seconds away. `KILL` causes that event.

use std::time::Duration;

use super::accounts::receiver_account;
use crate::config::Config;
use crate::mysql_family::session::{Call, SqlError, Target};
use crate::types::Upstream;

/// Short, because a failover may be waiting for this step.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Kills this member's leftover dump threads on the primary. Errors are only logged, because they merely delay the reconnect.
pub(super) async fn end(config: &Config, primary: &Upstream, call: &Call) {
    if let Err(error) = kill_own_dump_threads(config, primary, &call.within(TIMEOUT)).await {
        tracing::info!(%error, "Could not end the previous replication connection on the primary");
    }
}

/// Logs in with the member's replication account, which can see and kill only its own threads.
async fn kill_own_dump_threads(config: &Config, primary: &Upstream, call: &Call) -> Result<(), SqlError> {
    let account = receiver_account(config.member, true);
    let mut session = Target::to_member(config, primary.member, (&primary.host, primary.port), &account).connect(call).await?;
    let sql = "SELECT ID AS id FROM information_schema.processlist \
         WHERE COMMAND = 'Binlog Dump' AND USER = SUBSTRING_INDEX(CURRENT_USER(), '@', 1)";
    for id in session.rows(call, sql).await?.iter().filter_map(|row| row.number("id")) {
        session.run(call, &format!("KILL CONNECTION {id}")).await?;
    }
    Ok(())
}
