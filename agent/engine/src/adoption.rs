//! Adoption of existing data. Regent's accounts and tables are created or removed on a temporary server that only the agent can
//! reach.
//!
//! ```text
//!   private start ─► until_up ─► accounts and tables, without a trace in the history ─► one logged write ─► clean stop
//! ```

use std::time::Duration;

use regent_supervisor::protocol::{Ask, Done, Hello, StopMode};

use crate::error::{EngineError, Fault, last_lines};
use crate::host::Host;
use crate::traits::*;

/// Longest start. The server was stopped in order; a large one reads for a while.
const START: Duration = Duration::from_secs(3600);
/// Longest orderly stop.
const STOP: Duration = Duration::from_secs(1800);
/// All statements together.
pub(crate) const STATEMENTS: Duration = Duration::from_secs(600);
/// The supervisor answers within this.
const ANSWER: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_secs(2);
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// What stands against a start.
const CAUSES: [&str; 4] = ["[ERROR]", "FATAL: ", "PANIC: ", "could not bind"];

/// Waits until a server of the MySQL family, which was just started, answers its agent.
///
/// # Errors
/// It has ended, in its last words.
pub(crate) async fn until_up(engine: &dyn DatabaseEngine, host: &dyn Host, doing: &'static str) -> Result<(), EngineError> {
    let until = tokio::time::Instant::now() + START;
    loop {
        match engine.status(LOOK).await {
            Ok(_) => return Ok(()),
            Err(error) if matches!(error.fault, Fault::Unreachable | Fault::Timeout) && tokio::time::Instant::now() < until => {}
            Err(error) => return Err(error),
        }
        // Refused once it has ended.
        if host.ask(Ask::Listen, ANSWER).await.is_err_and(|error| error.fault == Fault::Tool) {
            return Err(EngineError::new(doing, Fault::Server, format!("the server exited: {}", last_words(host).await)));
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

/// Ends it in order.
///
/// # Errors
/// It had to be killed, or ended in an error.
pub(crate) async fn stop(engine: &dyn DatabaseEngine, host: &dyn Host, doing: &'static str) -> Result<(), EngineError> {
    // A server that shuts down waits for its clients.
    engine.disconnect();
    let kill_after_ms = u64::try_from(STOP.as_millis()).unwrap_or(u64::MAX);
    match host.ask(Ask::Stop { how: StopMode::Term, kill_after_ms }, STOP + ANSWER).await? {
        Done::Stopped(Some(exit)) if exit.code == Some(0) => Ok(()),
        other => Err(EngineError::new(doing, Fault::Server, format!("the server did not stop cleanly: {other:?}"))),
    }
}

async fn last_words(host: &dyn Host) -> String {
    let Ok(Done::Hello(Hello { last_exit: Some(exit), .. })) = host.ask(Ask::hello(), ANSWER).await else {
        return "see the server log".to_owned();
    };
    let cause = exit.tail.lines().find(|line| CAUSES.iter().any(|cause| line.contains(cause)) && !line.contains("Aborting"));
    cause.map_or_else(|| last_lines(&exit.tail, 1), str::to_owned)
}

/// Which accounts of a server of the MySQL family are Regent's.
pub(crate) const OWN_ACCOUNTS: &str = "SELECT CONCAT(QUOTE(user), '@', QUOTE(host)) AS name FROM mysql.user \
    WHERE user = 'regent' OR user REGEXP '^regent_(check|clone|m[0-9]+(_async)?)$'";
