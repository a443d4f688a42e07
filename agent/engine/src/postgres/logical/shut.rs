//! Blocks and unblocks connections to the source's databases. Their owner may do that, it applies to superusers too, and it
//! survives a restart. Existing sessions continue: the subscriptions' streams, and those for the final queries.
//!
//! An agent first opens its session, then confirms the migration state, then ends all other agents' sessions. So an agent that
//! was replaced without knowing it lacks either the session or the confirmation.

use regent_core::logical::{Note, Stage};

use super::super::session::{Call, Lease, literal};
use super::{CONTROL, LOOK, Logical, SHORT, names};
use crate::error::{EngineError, Fault};

const AGENTS: &str = "application_name = 'regent' AND usename = current_user";

// === impl Logical ===

impl Logical {
    /// Ends an attempt at a take-over for good, and opens what it may have closed.
    ///
    /// # Errors
    /// The old server may still be closed.
    pub async fn give_back(&self, note: &Note) -> Result<Note, EngineError> {
        let target = self.there(CONTROL);
        let mut control = target.connect(Call::new("unblock the source server", SHORT)).await?;
        see_same(&mut control, note).await?;
        let opening = self.swap(note, note.at(Stage::Opening)).await?;
        end_sessions(&mut control, AGENTS, &[]).await?;
        // Another cluster takes over only once people have dropped the slots of this one.
        if !control
            .rows(&format!("SELECT FROM pg_replication_slots WHERE starts_with(slot_name, '{}')", self.name))
            .await?
            .is_empty()
        {
            allow(&mut control, note, true).await?;
        }
        self.swap(&opening, note.at(Stage::Following)).await
    }

    /// The databases of the `note` that let people in.
    ///
    /// # Errors
    /// The old server cannot be asked, or another one has its address.
    pub async fn open_databases(&self, note: &Note) -> Result<Vec<String>, EngineError> {
        let target = self.there(CONTROL);
        let mut control = target.connect(Call::new("inspect the source server", SHORT)).await?;
        see_same(&mut control, note).await?;
        names(&mut control, &format!("SELECT datname::text AS name FROM pg_database WHERE datallowconn AND {}", moved(note)))
            .await
    }
}

/// When this returns nobody can write in the databases of the `note` but the sessions of the processes `spared`.
pub(super) async fn shut(control: &mut Lease<'_>, note: &Note, spared: &[u32]) -> Result<(), EngineError> {
    end_sessions(control, AGENTS, spared).await?;
    allow(control, note, false).await?;
    // Who is just logging in is seen by nobody yet, but by his lock on the database.
    let entering = format!(
        "SELECT FROM pg_locks WHERE locktype = 'object' AND classid = 'pg_database'::regclass \
         AND objid IN (SELECT oid FROM pg_database WHERE {})",
        moved(note)
    );
    // Autovacuum is nobody; streams only read.
    let clients = format!(
        "{} AND usesysid IS NOT NULL AND pid NOT IN (SELECT pid FROM pg_stat_replication JOIN pg_replication_slots ON active_pid = pid)",
        moved(note)
    );
    loop {
        let is_last = control.rows(&entering).await?.is_empty();
        end_sessions(control, &clients, spared).await?;
        if is_last {
            return Ok(());
        }
        control.call().pause(LOOK, "logins in progress").await?;
    }
}

pub(super) async fn see_same(control: &mut Lease<'_>, note: &Note) -> Result<(), EngineError> {
    if control.row("SELECT system_identifier::text AS id FROM pg_control_system()").await?.text("id") == note.system_id {
        return Ok(());
    }
    Err(control.call().error(Fault::Foreign, "a different server now answers at the source's address: correct `move_in.from`"))
}

/// A condition on `datname`.
pub(super) fn moved(note: &Note) -> String {
    format!("datname = ANY (ARRAY[{}]::text[])", note.copies.keys().map(|name| literal(name)).collect::<Vec<_>>().join(", "))
}

/// All in one transaction.
async fn allow(control: &mut Lease<'_>, note: &Note, open: bool) -> Result<(), EngineError> {
    let steps = format!(
        "SELECT format('ALTER DATABASE %I ALLOW_CONNECTIONS {open}', datname) AS name FROM pg_database WHERE {}",
        moved(note)
    );
    let steps = names(control, &steps).await?;
    // The server's own standbys are to know it, should one of them take its place.
    control.run(&format!("SET LOCAL synchronous_commit = on; {}", steps.join("; "))).await
}

/// Returns when none is left that fulfils `condition`.
pub(super) async fn end_sessions(control: &mut Lease<'_>, condition: &str, spared: &[u32]) -> Result<(), EngineError> {
    let those =
        format!("FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND pid <> ALL (ARRAY{spared:?}::int[]) AND {condition}");
    loop {
        let left = names(control, &format!("SELECT DISTINCT usename::text AS name {those}")).await?.join(", ");
        if left.is_empty() {
            return Ok(());
        }
        let ended = control.run(&format!("SELECT pg_terminate_backend(pid) {those}")).await;
        ended.map_err(|error| EngineError { detail: format!("sessions of {left}: {}", error.detail), ..error })?;
        control.call().pause(LOOK, &format!("the sessions of {left} to end")).await?;
    }
}
