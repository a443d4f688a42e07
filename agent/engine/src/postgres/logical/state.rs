//! The migration state, stored as a role's comment. That makes it readable from every database, and lets one transaction change
//! both the state and the roles' `default_transaction_read_only` setting.

use regent_core::logical::{MigrationRecord, Stage};

use super::super::session::{Call, SessionGuard, literal};
use super::{DEFAULT_DB, LogicalMigration, SHORT_TIMEOUT, query_names};
use crate::error::{EngineError, Fault};

/// The `NOLOGIN` role whose comment holds the state.
pub(super) const ROLE: &str = "regent_move_in";
/// An SQL expression for the state as text, or NULL.
pub(super) const STATE_SQL: &str = "shobj_description(to_regrole('regent_move_in'), 'pg_authid')";

/// Makes sessions read-only by default, so that multi-host drivers that look for a writable server skip this one. Triggers
/// ([`super::write_guard`]) are what actually reject writes.
const SET_READ_ONLY: &str = "ALTER ROLE ALL SET default_transaction_read_only = on";
const RESET_READ_ONLY: &str = "ALTER ROLE ALL RESET default_transaction_read_only";

impl LogicalMigration {
    /// Reads the migration state. Returns `None` before the migration has started.
    pub async fn state(&self) -> Result<Option<MigrationRecord>, EngineError> {
        let target = self.local(DEFAULT_DB);
        read(&mut target.connect(Call::new("read the migration state", SHORT_TIMEOUT)).await?).await
    }

    /// Writes the initial state, which records the cluster's existing roles.
    ///
    /// # Errors
    /// A state already exists, or the outcome of the write is unknown.
    pub async fn begin(&self, state: MigrationRecord) -> Result<(), EngineError> {
        let target = self.local(DEFAULT_DB);
        let mut session = target.connect(Call::new("start the migration", SHORT_TIMEOUT)).await?;
        let initial_roles =
            query_names(&mut session, "SELECT rolname::text AS name FROM pg_roles WHERE rolname !~ '^(pg_|regent(_|$))'").await?;
        let state = MigrationRecord { own_roles: initial_roles.into_iter().collect(), ..state };
        session.run(&format!("CREATE ROLE {ROLE}; {}; {SET_READ_ONLY}", write_sql(&state))).await
    }

    /// Compare-and-swap of the state. Replicas acknowledge it like any write, so success proves that the local server was the
    /// primary.
    ///
    /// # Errors
    /// The state is no longer `old`, or the outcome of the write is unknown.
    pub async fn swap(&self, old: &MigrationRecord, new: MigrationRecord) -> Result<MigrationRecord, EngineError> {
        let (target, call) = (self.local(DEFAULT_DB), Call::new("record the migration state", SHORT_TIMEOUT));
        let mut session = target.connect(call).await?;
        // The lock waits for an earlier, abandoned update whose commit still waits for a replica.
        session.run("BEGIN; LOCK TABLE pg_shdescription IN EXCLUSIVE MODE").await?;
        if read(&mut session).await?.as_ref() != Some(old) {
            return Err(call.error(Fault::Refused, "it has changed meanwhile"));
        }
        let enable_writes = if new.stage == Stage::Taken { RESET_READ_ONLY } else { "" };
        session.run(&format!("{}; {enable_writes}; COMMIT", write_sql(&new))).await?;
        Ok(new)
    }
}

async fn read(session: &mut SessionGuard<'_>) -> Result<Option<MigrationRecord>, EngineError> {
    let row = session.row(&format!("SELECT {STATE_SQL} AS note")).await?;
    let state = row.optional("note").map(serde_json::from_str).transpose();
    state
        .map_err(|error| session.call().error(Fault::Refused, format!("the comment on the role {ROLE} is not Regent's: {error}")))
}

fn write_sql(state: &MigrationRecord) -> String {
    format!("COMMENT ON ROLE {ROLE} IS {}", literal(&serde_json::json!(state).to_string()))
}
