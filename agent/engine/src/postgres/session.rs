//! SQL sessions with the local PostgreSQL server: the simple protocol, deadlines and error classification.
//!
//! ```text
//!   engine ─ lock ─► [ SessionGuard ] ── rows / row / run ──► simple query ──► server
//!                               └── the connection is taken out while a statement runs, and is discarded if
//!                                   that statement times out, breaks the connection or is cancelled
//! ```
//!
//! There is no pool, and only frequently polled queries use prepared statements. A statement that misses its deadline leaves the
//! protocol in mid-message, so its connection is never reused. The *server* keeps executing it until its own `statement_timeout`.

mod connection;
mod defaults;
mod fault;
mod row;
mod target;

use std::time::Duration;

use tokio::time::Instant;

use crate::error::{EngineError, Fault};

pub(crate) use connection::{PersistentConnection, SessionGuard};
pub(crate) use defaults::TOOL_OPTIONS;
pub(crate) use row::Row;
pub(crate) use target::{Target, ToolLogin};

/// The description and deadline of an operation, shared by all its statements.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    /// A verb phrase for error messages.
    pub(crate) action: &'static str,
    pub(crate) deadline: Instant,
}

impl Call {
    pub(crate) fn new(action: &'static str, timeout: Duration) -> Self {
        Self { action, deadline: Instant::now() + timeout }
    }

    pub(crate) fn error(&self, fault: Fault, detail: impl Into<String>) -> EngineError {
        EngineError::new(self.action, fault, detail)
    }

    /// Sleeps between two polls, or fails if that would pass the deadline.
    pub(crate) async fn pause(&self, interval: Duration, waiting_for: &str) -> Result<(), EngineError> {
        if Instant::now() + interval >= self.deadline {
            return Err(self.error(Fault::Timeout, format!("waiting for {waiting_for}")));
        }
        tokio::time::sleep(interval).await;
        Ok(())
    }
}

pub(crate) fn is_recovery_conflict(error: &EngineError) -> bool {
    error.sqlstate() == Some("40001")
}

/// Retries `query` whenever a recovery conflict cancels it, as a lagging standby does at once. The query's deadline ends the loop.
pub(crate) async fn retry_on_conflict<T, F: Future<Output = Result<T, EngineError>>>(
    query: impl Fn() -> F,
) -> Result<T, EngineError> {
    loop {
        match query().await {
            Err(error) if is_recovery_conflict(&error) => {}
            result => return result,
        }
    }
}

/// `text` as a quoted SQL literal. All of Regent's sessions have `standard_conforming_strings` on.
pub(crate) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// `name` as an SQL identifier, quotes included.
pub(crate) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literals_and_identifiers_escape_quotes() {
        assert_eq!(literal(r"it's a \ trap"), r"'it''s a \ trap'");
        assert_eq!(identifier("a\"b"), "\"a\"\"b\"");
    }
}
