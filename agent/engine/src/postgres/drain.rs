//! Closes client sessions at a change of primary.
//!
//! A fast shutdown terminates a backend in the middle of its commit. The transaction is committed, but the client gets an error.
//! Before a planned shutdown each backend is therefore terminated while it waits for its client, when all its replies have been
//! sent.

use std::time::Duration;

use super::Postgres;
use super::session::Call;
use crate::error::EngineError;

/// SQL condition on `pg_stat_activity` that selects applications.
pub(super) const IS_CLIENT: &str = "backend_type = 'client backend' AND usename !~ '^regent(_check|_m[0-9]+)?$'";

/// How long the drain waits for running commits. The shutdown terminates those that take longer. On a saturated machine the drain
/// needs most of a second.
const REPLY_GRACE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Terminates the backends that wait for their client, and returns one row for each backend that may still commit.
///
/// `pg_stat_get_backend_wait_event` reads shared memory, not a snapshot, so only microseconds pass between the check and the
/// signal. A busy client leaves its backend waiting only briefly, hence the repeated checks. `0 * attempt` keeps the planner from
/// evaluating the check only once. Statements older than 500 ms are ignored unless they are committing.
fn terminate_idle_sql() -> String {
    format!(
        "WITH clients AS MATERIALIZED (SELECT id, pid, count(*) OVER () AS total FROM pg_stat_get_backend_idset() id \
           JOIN pg_stat_activity ON pid = pg_stat_get_backend_pid(id) WHERE {IS_CLIENT} \
           AND (state = 'active' AND query_start < now() - interval '500 ms' AND query !~* '^(commit|end)' \
             AND coalesce(wait_event, '') !~* '^(SyncRep|WAL)') IS NOT TRUE) \
         SELECT (SELECT pg_terminate_backend(pid) FROM generate_series(0, (2000 / total)::int) attempt \
           WHERE pg_stat_get_backend_wait_event(id + 0 * attempt) = 'ClientRead' LIMIT 1) FROM clients"
    )
}

impl Postgres {
    /// Refuses new client sessions, and closes each existing one between two statements.
    pub(super) async fn drain_clients(&self) -> Result<(), EngineError> {
        let call = Call::new("drain client sessions", REPLY_GRACE);
        let mut session = self.control.lock(call).await?;
        self.set_client_access(&mut session, false).await?;
        self.control.target().wait_for_postmaster(&call).await?;
        let sql = terminate_idle_sql();
        while !session.rows(&sql).await?.is_empty() {
            call.pause(POLL_INTERVAL, "statements of clients to finish").await?;
        }
        Ok(())
    }

    /// See [`crate::traits::Replication::close_clients`].
    pub(super) async fn close_remote_clients(&self, call: Call) -> Result<(), EngineError> {
        let sql = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {IS_CLIENT} AND client_addr IS NOT NULL AND pg_is_in_recovery()"
        );
        self.control.lock(call).await?.run(&sql).await
    }
}
