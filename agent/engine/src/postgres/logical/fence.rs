//! Fences the source's databases with `ALLOW_CONNECTIONS false`. Their owner may set it, it applies to superusers too, and it
//! survives a restart. Existing sessions continue: the subscriptions' streams, and the agent's sessions for the final queries.
//!
//! An agent first connects to the source, then updates the migration state by compare-and-swap, then terminates all other agents'
//! sessions on the source. So the agent of a former primary cannot change the fence, even if it has not noticed the failover:
//! either its session is terminated, or its update fails.

use regent_core::logical::{MigrationRecord, Stage};

use super::super::session::{Call, SessionGuard, literal};
use super::{CONTROL_DB, LogicalMigration, POLL_INTERVAL, SHORT_TIMEOUT, query_names};
use crate::error::{EngineError, Fault};

const IS_AGENT: &str = "application_name = 'regent' AND usename = current_user";

impl LogicalMigration {
    /// Aborts a cutover attempt permanently, and unfences the source's databases.
    ///
    /// # Errors
    /// The source may still be fenced.
    pub async fn abort_cutover(&self, state: &MigrationRecord) -> Result<MigrationRecord, EngineError> {
        let target = self.source(CONTROL_DB);
        let mut control = target.connect(Call::new("unblock the source server", SHORT_TIMEOUT)).await?;
        check_system_id(&mut control, state).await?;
        let opening = self.swap(state, state.with_stage(Stage::Opening)).await?;
        end_sessions(&mut control, IS_AGENT, &[]).await?;
        // Unfence only if this cluster's slots still exist. Once an operator has dropped them, the fence may be another cluster's.
        if !control
            .rows(&format!("SELECT FROM pg_replication_slots WHERE starts_with(slot_name, '{}')", self.name))
            .await?
            .is_empty()
        {
            allow_connections(&mut control, state, true).await?;
        }
        self.swap(&opening, state.with_stage(Stage::Following)).await
    }

    /// The migrated databases that accept connections on the source.
    ///
    /// # Errors
    /// The source cannot be queried, or a different server has its address.
    pub async fn open_databases(&self, state: &MigrationRecord) -> Result<Vec<String>, EngineError> {
        let target = self.source(CONTROL_DB);
        let mut control = target.connect(Call::new("inspect the source server", SHORT_TIMEOUT)).await?;
        check_system_id(&mut control, state).await?;
        query_names(
            &mut control,
            &format!("SELECT datname::text AS name FROM pg_database WHERE datallowconn AND {}", migrated_condition(state)),
        )
        .await
    }
}

/// Fences the migrated databases. On return, only the backends with the `exempt` PIDs can write in them.
pub(super) async fn fence_source(
    control: &mut SessionGuard<'_>,
    state: &MigrationRecord,
    exempt: &[u32],
) -> Result<(), EngineError> {
    end_sessions(control, IS_AGENT, exempt).await?;
    allow_connections(control, state, false).await?;
    // Also wait for logins in progress, which are visible only by their lock on the database.
    let logins = format!(
        "SELECT FROM pg_locks WHERE locktype = 'object' AND classid = 'pg_database'::regclass \
         AND objid IN (SELECT oid FROM pg_database WHERE {})",
        migrated_condition(state)
    );
    // Excludes autovacuum, which has no user, and replication streams, which only read.
    let clients = format!(
        "{} AND usesysid IS NOT NULL AND pid NOT IN (SELECT pid FROM pg_stat_replication JOIN pg_replication_slots ON active_pid = pid)",
        migrated_condition(state)
    );
    loop {
        let is_last = control.rows(&logins).await?.is_empty();
        end_sessions(control, &clients, exempt).await?;
        if is_last {
            return Ok(());
        }
        control.call().pause(POLL_INTERVAL, "logins in progress").await?;
    }
}

pub(super) async fn check_system_id(control: &mut SessionGuard<'_>, state: &MigrationRecord) -> Result<(), EngineError> {
    if control.row("SELECT system_identifier::text AS id FROM pg_control_system()").await?.text("id") == state.system_id {
        return Ok(());
    }
    Err(control.call().error(Fault::Foreign, "a different server now answers at the source's address: correct `source.from`"))
}

/// An SQL condition on `datname` that selects the migrated databases.
pub(super) fn migrated_condition(state: &MigrationRecord) -> String {
    format!("datname = ANY (ARRAY[{}]::text[])", state.copies.keys().map(|name| literal(name)).collect::<Vec<_>>().join(", "))
}

/// Sets `ALLOW_CONNECTIONS` to `open` on all migrated databases in one transaction.
async fn allow_connections(control: &mut SessionGuard<'_>, state: &MigrationRecord, open: bool) -> Result<(), EngineError> {
    let steps = format!(
        "SELECT format('ALTER DATABASE %I ALLOW_CONNECTIONS {open}', datname) AS name FROM pg_database WHERE {}",
        migrated_condition(state)
    );
    let steps = query_names(control, &steps).await?;
    // Commit synchronously, so that the change survives a promotion of one of the source's standbys.
    control.run(&format!("SET LOCAL synchronous_commit = on; {}", steps.join("; "))).await
}

/// Terminates the sessions that meet `condition`, and waits until they are gone.
pub(super) async fn end_sessions(control: &mut SessionGuard<'_>, condition: &str, exempt: &[u32]) -> Result<(), EngineError> {
    let from =
        format!("FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND pid <> ALL (ARRAY{exempt:?}::int[]) AND {condition}");
    loop {
        let users = query_names(control, &format!("SELECT DISTINCT usename::text AS name {from}")).await?.join(", ");
        if users.is_empty() {
            return Ok(());
        }
        let result = control.run(&format!("SELECT pg_terminate_backend(pid) {from}")).await;
        result.map_err(|error| EngineError { detail: format!("sessions of {users}: {}", error.detail), ..error })?;
        control.call().pause(POLL_INTERVAL, &format!("the sessions of {users} to end")).await?;
    }
}
