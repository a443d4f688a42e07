//! The replication slot that retains unarchived WAL on the primary and on every failover candidate.
//!
//! ```text
//!   in the store up to here ──┐            ┌── written
//!   recycled by the server    │ kept ······│
//!                             └ the slot: moved on by the agent; dropped where all this would take too much disk space
//! ```

use regent_core::Position;
use regent_core::position::Lsn;

use super::Postgres;
use super::session::{Call, literal};
use crate::error::EngineError;
use crate::log_retention::Stored;

/// Its name. A copy of the server has none.
pub(super) const SLOT: &str = "regent_archive";

/// A slot that the server has given up (`max_slot_wal_keep_size`) keeps nothing.
const LOOK: &str = "SELECT slot.restart_lsn::text AS kept, (slot.slot_name IS NOT NULL)::text AS there, \
     (slot.wal_status = 'lost')::text AS lost, (CASE WHEN pg_is_in_recovery() \
     THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) ELSE pg_current_wal_flush_lsn() END)::text AS written \
     FROM (SELECT) AS one LEFT JOIN pg_replication_slots AS slot ON slot.slot_name = 'regent_archive'";

const DROP: &str = "SELECT pg_drop_replication_slot('regent_archive')";

/// What is done about the slot.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Nothing,
    Make,
    Move(Lsn),
    Drop,
}

// === impl Postgres ===

impl Postgres {
    pub(super) async fn keep_log_now(&self, stored: Option<&Stored>, call: Call) -> Result<(), EngineError> {
        // A connection of its own: the probe of the server's health must not wait behind this.
        let mut session = self.status.target().connect(call).await?;
        let row = session.row(LOOK).await?;
        let Some(written) = row.parse::<Lsn>("written") else { return Ok(()) };
        let slot = row.flag("there").then(|| row.parse::<Lsn>("kept").filter(|_| !row.flag("lost")));
        match step(stored, written, slot) {
            Step::Nothing => Ok(()),
            Step::Make => session.run(&format!("SELECT pg_create_physical_replication_slot({}, true)", literal(SLOT))).await,
            Step::Move(to) => session.run(&format!("SELECT pg_replication_slot_advance({}, '{to}')", literal(SLOT))).await,
            Step::Drop => {
                if stored.is_some() {
                    tracing::error!(%written, "releasing WAL that is not archived: it would fill the volume");
                }
                session.run(DROP).await
            }
        }
    }
}

/// `slot`: from where on it keeps the WAL, if there is one; nowhere, if that is lost.
fn step(stored: Option<&Stored>, written: Lsn, slot: Option<Option<Lsn>>) -> Step {
    let wanted = stored.and_then(|stored| match &stored.position {
        Position::Postgres(position) => Some(position.lsn).filter(|lsn| stored.affords(written.0.saturating_sub(lsn.0))),
        _ => None,
    });
    match (wanted, slot) {
        (None, None) => Step::Nothing,
        (None, Some(_)) | (Some(_), Some(None)) => Step::Drop,
        (Some(_), None) => Step::Make,
        // A replica may not have come so far.
        (Some(stored), Some(Some(kept))) if kept < stored.min(written) => Step::Move(stored.min(written)),
        (Some(_), Some(Some(_))) => Step::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use regent_core::position::WalPosition;

    use super::*;

    #[test]
    fn the_slot_follows_the_store_until_the_rest_takes_too_much_room() {
        let at = |lsn, room| Stored {
            position: Position::Postgres(WalPosition { timeline: 1, lsn: Lsn(lsn), ancestors: Vec::new() }),
            age: Duration::ZERO,
            room: Some(room),
        };
        let step = |stored: Option<Stored>, slot| step(stored.as_ref(), Lsn(1000), slot);
        assert_eq!(step(Some(at(900, 500)), None), Step::Make);
        assert_eq!(step(Some(at(900, 500)), Some(Some(Lsn(800)))), Step::Move(Lsn(900)));
        assert_eq!(step(Some(at(1200, 500)), Some(Some(Lsn(800)))), Step::Move(Lsn(1000)), "a replica lags");
        assert_eq!(step(Some(at(900, 500)), Some(Some(Lsn(900)))), Step::Nothing);
        assert_eq!(step(Some(at(700, 500)), Some(Some(Lsn(700)))), Step::Drop, "300 of 800 are more than a third");
        assert_eq!(step(Some(at(900, 500)), Some(None)), Step::Drop, "the next look makes it anew");
        assert_eq!((step(None, Some(Some(Lsn(1)))), step(None, None)), (Step::Drop, Step::Nothing));
    }
}
