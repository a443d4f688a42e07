//! Connection slots for replicas on a primary whose clients have used them all.
//!
//! Replicas connect to the client port and count towards `max_connections`. If application pools exceed it, a disconnected
//! replica never gets back in, and commits wait for it. So the limit is raised while a replica is missing and the server rejects
//! connections. It rises in steps, because waiting clients take new slots too. It is restored once all replicas are connected,
//! and existing connections stay.

use regent_core::EngineKind;
use tokio::sync::Mutex;

use super::session::{Call, PersistentConnection};
use crate::error::{EngineError, Fault};

/// The first increase: enough for the returning replicas, and for some clients that connect before them.
const FIRST_INCREASE: u64 = 16;
/// Each connection costs memory, so the limit grows only to this multiple of the user's value.
const MAX_FACTOR: u64 = 2;
/// The largest `max_connections` that the servers accept.
const SERVER_MAX: u64 = 100_000;

pub(crate) struct ConnectionReserve {
    /// The status variable that counts refused connections.
    refusal_counter: &'static str,
    state: Mutex<ReserveState>,
}

#[derive(Default)]
struct ReserveState {
    raised: Option<RaisedLimit>,
    /// The number of refused connections at the last poll. `None` while all replicas are connected.
    refused_count: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
struct RaisedLimit {
    /// The user's `max_connections`.
    original: u64,
    /// The limit that Regent set. If the server reports another, a user has changed it or the server has restarted.
    current: u64,
}

impl ConnectionReserve {
    pub(crate) fn new(kind: EngineKind) -> Self {
        // MariaDB never increments `Connection_errors_max_connections`, so use its count of all aborted connections.
        let counter = if kind == EngineKind::Mariadb { "Aborted_connects" } else { "Connection_errors_max_connections" };
        Self { refusal_counter: counter, state: Mutex::default() }
    }

    /// See [`crate::traits::BinlogReplication::reserve_replica_connections`].
    pub(crate) async fn adjust(
        &self,
        connection: &PersistentConnection,
        disconnected: usize,
        call: &Call,
    ) -> Result<(), EngineError> {
        let mut state = self.state.lock().await;
        if disconnected == 0 {
            state.refused_count = None;
            if state.raised.is_none() {
                return Ok(());
            }
        }
        let mut session = connection.lock(call).await?;
        let sql = format!(
            "SELECT @@GLOBAL.max_connections AS most; SHOW GLOBAL STATUS WHERE Variable_name IN ('Threads_connected', '{}')",
            self.refusal_counter
        );
        let rows = session.rows(call, &sql).await?;
        let count = |name: &str| rows.iter().find(|row| row.text("Variable_name") == name)?.number("Value");
        let limit = rows.iter().find_map(|row| row.number("most"));
        let (Some(limit), Some(used), Some(refused)) = (limit, count("Threads_connected"), count(self.refusal_counter)) else {
            return Err(call.error(Fault::Server, "the server did not report its connection count"));
        };
        // Raise the limit only if the server is full and refusing connections. Otherwise the replicas are missing for another
        // reason.
        let is_full =
            state.refused_count.replace(refused).is_some_and(|before| refused > before) && used + disconnected as u64 >= limit;
        let original = state.raised.filter(|raised| raised.current == limit).map_or(limit, |raised| raised.original);
        let next = match disconnected {
            0 => original,
            _ if is_full => next_limit(original, limit),
            _ => limit,
        };
        if next != limit {
            session.run(call, &format!("SET GLOBAL max_connections = {next}")).await?;
            if next > original {
                tracing::warn!(
                    original,
                    now = next,
                    "Clients use all connection slots and a replica has none: raising max_connections temporarily"
                );
            } else {
                tracing::info!(original, "All replicas are connected: max_connections is restored");
            }
        }
        state.raised = (next != original).then_some(RaisedLimit { original, current: next });
        Ok(())
    }
}

fn next_limit(original: u64, limit: u64) -> u64 {
    // The excess over the original limit doubles each time.
    let highest = (original * MAX_FACTOR + FIRST_INCREASE).min(SERVER_MAX);
    (limit + (limit - original).max(FIRST_INCREASE)).min(highest).max(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn max_connections_grows_in_steps_to_about_twice_the_configured_value() {
        assert_eq!([20, 36, 52, 56].map(|limit| next_limit(20, limit)), [36, 52, 56, 56]);
        assert_eq!(next_limit(SERVER_MAX, SERVER_MAX), SERVER_MAX);
    }
}
