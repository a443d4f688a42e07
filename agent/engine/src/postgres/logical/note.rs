//! The migration state (the note), stored as a role's comment. All databases see it, and it changes in one transaction with the
//! session defaults.

use regent_core::logical::{Note, Stage};

use super::super::session::{Call, Lease, literal};
use super::{HOME, Logical, SHORT, names};
use crate::error::{EngineError, Fault};

/// Nobody logs in by it.
pub(super) const ROLE: &str = "regent_move_in";
/// The note as text; NULL where there is none.
pub(super) const NOTE: &str = "shobj_description(to_regrole('regent_move_in'), 'pg_authid')";

/// Drivers that are given several hosts go by it; the fence are the triggers ([`super::guard`]).
const READ_ONLY: &str = "ALTER ROLE ALL SET default_transaction_read_only = on";
const WRITABLE: &str = "ALTER ROLE ALL RESET default_transaction_read_only";

// === impl Logical ===

impl Logical {
    /// None before the move has begun.
    ///
    /// # Errors
    /// The own server cannot be asked.
    pub async fn note(&self) -> Result<Option<Note>, EngineError> {
        let target = self.here(HOME);
        read(&mut target.connect(Call::new("read the migration state", SHORT)).await?).await
    }

    /// Makes the first one, which tells which roles there were before.
    ///
    /// # Errors
    /// There is one, or it is not known whether it was written.
    pub async fn begin(&self, note: Note) -> Result<(), EngineError> {
        let target = self.here(HOME);
        let mut session = target.connect(Call::new("start the migration", SHORT)).await?;
        let own_roles =
            names(&mut session, "SELECT rolname::text AS name FROM pg_roles WHERE rolname !~ '^(pg_|regent(_|$))'").await?;
        let note = Note { own_roles: own_roles.into_iter().collect(), ..note };
        session.run(&format!("CREATE ROLE {ROLE}; {}; {READ_ONLY}", write(&note))).await
    }

    /// Puts `new` in the place of `old`. When this returns, it was acknowledged as any write is: the own server was the primary.
    ///
    /// # Errors
    /// The note is another one by now, or it is not known whether it was written.
    pub async fn swap(&self, old: &Note, new: Note) -> Result<Note, EngineError> {
        let (target, call) = (self.here(HOME), Call::new("record the migration state", SHORT));
        let mut session = target.connect(call).await?;
        // Behind one that was given up, and still waits for a replica.
        session.run("BEGIN; LOCK TABLE pg_shdescription IN EXCLUSIVE MODE").await?;
        if read(&mut session).await?.as_ref() != Some(old) {
            return Err(call.error(Fault::Refused, "it has changed meanwhile"));
        }
        let opens = if new.stage == Stage::Taken { WRITABLE } else { "" };
        session.run(&format!("{}; {opens}; COMMIT", write(&new))).await?;
        Ok(new)
    }
}

async fn read(session: &mut Lease<'_>) -> Result<Option<Note>, EngineError> {
    let row = session.row(&format!("SELECT {NOTE} AS note")).await?;
    let note = row.optional("note").map(serde_json::from_str).transpose();
    note.map_err(|error| session.call().error(Fault::Refused, format!("the comment on the role {ROLE} is not Regent's: {error}")))
}

fn write(note: &Note) -> String {
    format!("COMMENT ON ROLE {ROLE} IS {}", literal(&serde_json::json!(note).to_string()))
}
