//! Adoption of existing data. Regent's accounts and tables are created or removed on a temporary server that only the agent can
//! reach.
//!
//! ```text
//!   temporary server ─► wait_until_up ─► accounts and tables, with the binlog off ─► one write for a first GTID ─► clean stop
//! ```

use std::time::Duration;

use regent_supervisor::protocol::{Hello, Rpc, RpcReply, StopMode};

use crate::error::{EngineError, Fault, last_lines};
use crate::host::Host;
use crate::mysql_family::REGENT_ACCOUNT_PATTERN;
use crate::traits::*;

/// Generous, because a large database takes a while to start even after a clean shutdown.
const START_TIMEOUT: Duration = Duration::from_secs(3600);
const STOP_TIMEOUT: Duration = Duration::from_secs(1800);
/// Timeout for all SQL statements of an adoption together.
pub(crate) const SQL_TIMEOUT: Duration = Duration::from_secs(600);
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Log text that marks the cause of a failed start.
const ERROR_MARKERS: [&str; 4] = ["[ERROR]", "FATAL: ", "PANIC: ", "could not bind"];

/// Waits until a newly started MySQL or MariaDB server responds.
///
/// # Errors
/// The server has exited. The error quotes its log.
pub(crate) async fn wait_until_up(engine: &dyn DatabaseEngine, host: &dyn Host, action: &'static str) -> Result<(), EngineError> {
    let deadline = tokio::time::Instant::now() + START_TIMEOUT;
    loop {
        match engine.status(STATUS_TIMEOUT).await {
            Ok(_) => return Ok(()),
            Err(error)
                if matches!(error.fault, Fault::Unreachable | Fault::Timeout) && tokio::time::Instant::now() < deadline => {}
            Err(error) => return Err(error),
        }
        // The supervisor refuses this request once the server has exited.
        if host.call_supervisor(Rpc::Listen, RPC_TIMEOUT).await.is_err_and(|error| error.fault == Fault::Tool) {
            return Err(EngineError::new(action, Fault::Server, format!("the server exited: {}", exit_cause(host).await)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Stops the server cleanly.
///
/// # Errors
/// The server had to be killed, or exited with an error.
pub(crate) async fn stop(engine: &dyn DatabaseEngine, host: &dyn Host, action: &'static str) -> Result<(), EngineError> {
    // A shutdown waits for connected clients, so close the agent's connections first.
    engine.disconnect();
    let kill_after_ms = u64::try_from(STOP_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
    match host.call_supervisor(Rpc::Stop { how: StopMode::Term, kill_after_ms }, STOP_TIMEOUT + RPC_TIMEOUT).await? {
        RpcReply::Stopped(Some(exit)) if exit.code == Some(0) => Ok(()),
        other => Err(EngineError::new(action, Fault::Server, format!("the server did not stop cleanly: {other:?}"))),
    }
}

async fn exit_cause(host: &dyn Host) -> String {
    let Ok(RpcReply::Hello(Hello { last_exit: Some(exit), .. })) = host.call_supervisor(Rpc::hello(), RPC_TIMEOUT).await else {
        return "see the server log".to_owned();
    };
    let cause =
        exit.tail.lines().find(|line| ERROR_MARKERS.iter().any(|cause| line.contains(cause)) && !line.contains("Aborting"));
    cause.map_or_else(|| last_lines(&exit.tail, 1), str::to_owned)
}

/// Lists Regent's accounts on a MySQL or MariaDB server.
pub(crate) fn regent_accounts_sql() -> String {
    format!("SELECT CONCAT(QUOTE(user), '@', QUOTE(host)) AS name FROM mysql.user WHERE user REGEXP '{REGENT_ACCOUNT_PATTERN}'")
}
