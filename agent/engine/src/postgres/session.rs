//! SQL sessions with the local PostgreSQL server: the simple protocol, deadlines and error classification.
//!
//! ```text
//!   engine ───── lock ─────► [ Lease ] ── rows / row / run ──► simple query ──► server
//!                               └── the connection is taken out while a statement is under way: one that timed out,
//!                                   broke or was dropped never comes back
//! ```
//!
//! No pool, and nothing prepared but what probes ask. A statement that missed its deadline leaves the wire in the middle of a message, so
//! its connection is never used again; the *server* goes on executing it until its own `statement_timeout`.

mod defaults;
mod fault;
mod lease;
mod row;
mod target;

use std::time::Duration;

use tokio::time::Instant;

use crate::error::{EngineError, Fault};

pub(crate) use defaults::TOOL_OPTIONS;
pub(crate) use lease::{Lease, PersistentConnection};
pub(crate) use row::Row;
pub(crate) use target::{Target, ToolLogin};

/// What is being done, and until when; each statement of a call shares it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    /// For the error: a bare verb.
    pub(crate) doing: &'static str,
    /// The end of the whole call.
    pub(crate) until: Instant,
}

// === impl Call ===

impl Call {
    /// A call that starts now.
    pub(crate) fn new(doing: &'static str, deadline: Duration) -> Self {
        Self { doing, until: Instant::now() + deadline }
    }

    /// An error of this call's.
    pub(crate) fn error(&self, fault: Fault, detail: impl Into<String>) -> EngineError {
        EngineError::new(self.doing, fault, detail)
    }

    /// Waits a moment, or fails when the call's time is over. Between two looks at something that sends no event.
    pub(crate) async fn pause(&self, moment: Duration, waiting_for: &str) -> Result<(), EngineError> {
        if Instant::now() + moment >= self.until {
            return Err(self.error(Fault::Timeout, format!("waiting for {waiting_for}")));
        }
        tokio::time::sleep(moment).await;
        Ok(())
    }
}

/// Asks again whenever a replay has ended the question: one that is behind waits for no query. The deadline of `ask`'s call ends this.
pub(crate) async fn despite_replay<T, F: Future<Output = Result<T, EngineError>>>(ask: impl Fn() -> F) -> Result<T, EngineError> {
    loop {
        match ask().await {
            Err(error) if error.sqlstate() == Some("40001") => {}
            told => return told,
        }
    }
}

/// `text` as an SQL literal, quotes included (`standard_conforming_strings` is on in every session of ours).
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
    fn a_literal_ends_where_it_should() {
        assert_eq!(literal(r"it's a \ trap"), r"'it''s a \ trap'");
        assert_eq!(identifier("a\"b"), "\"a\"\"b\"");
    }
}
