//! The replication slot that retains unarchived WAL on the primary and on every failover candidate.
//!
//! ```text
//!   archived up to here ──────┐            ┌── written
//!   recycled by the server    │ retained ··│
//!                             └ the slot: the agent advances it, and drops it if the retained WAL takes too much disk space
//! ```

use regent_core::Position;
use regent_core::position::{Lsn, WalPosition};

use super::Postgres;
use super::session::{Call, literal};
use crate::error::EngineError;
use crate::log_retention::ArchivedLog;

/// The name of the slot that retains unarchived WAL. A cloned server does not inherit the slot from its donor.
pub(super) const SLOT: &str = "regent_archive";

/// Reads the slot's position, the end of the WAL, and whether `max_slot_wal_keep_size` has invalidated the slot.
const SLOT_STATE: &str = "SELECT slot.restart_lsn::text AS kept, (slot.slot_name IS NOT NULL)::text AS there, \
     (slot.wal_status = 'lost')::text AS lost, (CASE WHEN pg_is_in_recovery() \
     THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) ELSE pg_current_wal_flush_lsn() END)::text AS written \
     FROM (SELECT) AS one LEFT JOIN pg_replication_slots AS slot ON slot.slot_name = 'regent_archive'";

const DROP_SLOT_SQL: &str = "SELECT pg_drop_replication_slot('regent_archive')";

#[derive(Debug, PartialEq, Eq)]
enum SlotAction {
    Nothing,
    Create,
    Advance(Lsn),
    Drop,
}

impl Postgres {
    pub(super) async fn physical_readers(&self, call: Call) -> Result<Vec<(String, Option<Position>)>, EngineError> {
        // A slot keeps its reader's WAL by itself, and a base backup does not come back.
        let sql = "SELECT application_name AS name, flush_lsn::text AS lsn FROM pg_stat_replication \
             WHERE state <> 'backup' AND application_name <> 'pg_basebackup' AND (application_name ~ '^regent_m[0-9]' \
             OR pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active))";
        let rows = self.status.lock(call).await?.rows(sql).await?;
        let position = |lsn| Position::Postgres(WalPosition { lsn, ..WalPosition::default() });
        Ok(rows.iter().map(|row| (row.text("name").to_owned(), row.parse("lsn").map(position))).collect())
    }

    pub(super) async fn release_wal(&self, wal_bytes: u64, call: Call) -> Result<(), EngineError> {
        let mut session = self.status.target().connect(call).await?;
        let sql = format!(
            "SELECT (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END - redo_lsn \
             > {wal_bytes})::text AS is_due FROM pg_control_checkpoint()"
        );
        if session.row(&sql).await?.flag("is_due") { session.run("CHECKPOINT").await } else { Ok(()) }
    }

    pub(super) async fn retain_wal(&self, archived: Option<&ArchivedLog>, call: Call) -> Result<(), EngineError> {
        // Open a new connection, so that slot maintenance does not delay the health probes on the status connection.
        let mut session = self.status.target().connect(call).await?;
        let row = session.row(SLOT_STATE).await?;
        let Some(written) = row.parse::<Lsn>("written") else { return Ok(()) };
        let slot = row.flag("there").then(|| row.parse::<Lsn>("kept").filter(|_| !row.flag("lost")));
        match next_action(archived, written, slot) {
            SlotAction::Nothing => Ok(()),
            SlotAction::Create => {
                session.run(&format!("SELECT pg_create_physical_replication_slot({}, true)", literal(SLOT))).await
            }
            SlotAction::Advance(to) => {
                session.run(&format!("SELECT pg_replication_slot_advance({}, '{to}')", literal(SLOT))).await
            }
            SlotAction::Drop => {
                if archived.is_some() {
                    tracing::error!(%written, "releasing WAL that is not archived: it would fill the volume");
                }
                session.run(DROP_SLOT_SQL).await
            }
        }
    }
}

/// Decides how to change the slot so that it retains the unarchived WAL. `slot` is the slot's `restart_lsn`: `None` without a
/// slot, and `Some(None)` if it is invalidated.
fn next_action(archived: Option<&ArchivedLog>, written: Lsn, slot: Option<Option<Lsn>>) -> SlotAction {
    let retain_from = archived.and_then(|archived| match &archived.position {
        Position::Postgres(position) => Some(position.lsn).filter(|lsn| archived.can_retain(written.0.saturating_sub(lsn.0))),
        _ => None,
    });
    match (retain_from, slot) {
        (None, None) => SlotAction::Nothing,
        (None, Some(_)) | (Some(_), Some(None)) => SlotAction::Drop,
        (Some(_), None) => SlotAction::Create,
        // Advance no further than the local WAL, because a replica may not have reached the archived position.
        (Some(archived), Some(Some(restart))) if restart < archived.min(written) => SlotAction::Advance(archived.min(written)),
        (Some(_), Some(Some(_))) => SlotAction::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn slot_advances_to_the_archived_lsn_and_is_dropped_if_it_retains_too_much_wal() {
        let at = |lsn, free_space| ArchivedLog {
            position: Position::Postgres(WalPosition { timeline: 1, lsn: Lsn(lsn), ancestors: Vec::new() }),
            age: Duration::ZERO,
            room: Some(free_space),
        };
        let action = |archived: Option<ArchivedLog>, slot| next_action(archived.as_ref(), Lsn(1000), slot);
        assert_eq!(action(Some(at(900, 500)), None), SlotAction::Create);
        assert_eq!(action(Some(at(900, 500)), Some(Some(Lsn(800)))), SlotAction::Advance(Lsn(900)));
        assert_eq!(action(Some(at(1200, 500)), Some(Some(Lsn(800)))), SlotAction::Advance(Lsn(1000)), "a replica lags");
        assert_eq!(action(Some(at(900, 500)), Some(Some(Lsn(900)))), SlotAction::Nothing);
        assert_eq!(action(Some(at(700, 500)), Some(Some(Lsn(700)))), SlotAction::Drop, "300 of 800 are more than a third");
        assert_eq!(
            action(Some(at(900, 500)), Some(None)),
            SlotAction::Drop,
            "the slot is dropped, to be recreated on the next poll"
        );
        assert_eq!((action(None, Some(Some(Lsn(1)))), action(None, None)), (SlotAction::Drop, SlotAction::Nothing));
    }
}
