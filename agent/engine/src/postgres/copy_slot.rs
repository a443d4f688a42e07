//! The replication slot that retains WAL on the primary until a new clone streams.
//!
//! ```text
//!   pg_basebackup makes it ──► the copy is started, replays ──► streams: dropped
//!                     └── it keeps more than is left on the primary's volume: given up, or the primary would stand still
//! ```
//!
//! A large, busy database writes more during a clone than any fixed limit allows, and a retry would do no better. So the limit is
//! the free disk space.

use std::time::Duration;

use super::Postgres;
use super::session::{Call, Lease, Target, literal};
use crate::error::EngineError;

/// Appended to a member's account: the slot's name. Its copy may have to replay for long before it receives.
pub(super) const COPY_SLOT: &str = "_copy";

/// What the server says to a stream whose slot is taken away.
const SENT_AWAY: &str = "terminating connection due to administrator command";

/// What a slot keeps, bytes.
const KEPT: &str = "pg_wal_lsn_diff(pg_current_wal_flush_lsn(), restart_lsn)";

// === impl Postgres ===

impl Postgres {
    /// On the primary: drops the slots that are of no use any more, or that it cannot afford.
    pub(super) async fn forget_copies(&self, session: &mut Lease<'_>) {
        // Whoever streams needs the slot of its copy no more; and one that the server has given up keeps nothing.
        let ended = format!(
            "wal_status = 'lost' OR EXISTS (SELECT FROM pg_stat_replication WHERE state = 'streaming' \
             AND slot_name = substring(application_name from '^regent_m[0-9]+') || '{COPY_SLOT}')"
        );
        drop_slots(session, &ended).await;
        let Some(room) = self.memory().room else { return };
        let too_much = format!("SELECT slot_name, {KEPT}::text AS kept FROM pg_replication_slots WHERE {}", beyond(room));
        let Ok(slots) = session.rows(&too_much).await else { return };
        for slot in &slots {
            let (slot, kept) = (slot.text("slot_name"), slot.text("kept"));
            tracing::error!(slot, kept, room, "aborting a clone: the WAL retained for it would fill this volume");
        }
        if !slots.is_empty() {
            let end =
                format!("SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE active AND {}", beyond(room));
            if let Err(error) = session.run(&end).await {
                tracing::debug!(%error, "cannot end the WAL stream of a clone");
            }
            drop_slots(session, &beyond(room)).await;
        }
    }
}

/// Copies for which more is kept than there is `room` left, bytes.
fn beyond(room: u64) -> String {
    format!("slot_name ~ '^regent_m[0-9]+{COPY_SLOT}$' AND {KEPT} > {room}")
}

/// Drops the slots of copies that nobody uses and for which `which` is true. One that cannot be dropped is tried again with the next call.
pub(super) async fn drop_slots(session: &mut Lease<'_>, which: &str) {
    let sql = format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
         WHERE NOT active AND slot_name ~ '^regent_m[0-9]+{COPY_SLOT}$' AND ({which})"
    );
    if let Err(error) = session.run(&sql).await {
        tracing::debug!(%error, "cannot drop the replication slot of a clone");
    }
}

/// A copy that was sent away by the primary is told why, and what helps.
pub(super) async fn why_it_ended(primary: &Target, account: &str, error: EngineError) -> EngineError {
    if !error.detail.contains(SENT_AWAY) {
        return error;
    }
    let sql = format!(
        "SELECT current_setting('max_slot_wal_keep_size') AS most, (SELECT wal_status FROM pg_replication_slots \
         WHERE slot_name = {}) AS status",
        literal(&format!("{account}{COPY_SLOT}"))
    );
    let asked = async { primary.connect(Call::new(error.doing, Duration::from_secs(5))).await?.row(&sql).await };
    let why = match asked.await {
        Ok(row) => match row.optional("status") {
            Some("lost" | "unreserved") => {
                format!("more was written meanwhile than its max_slot_wal_keep_size ({}) allows: raise it", row.text("most"))
            }
            None => "the WAL written meanwhile would have filled its volume: enlarge the volume, or reduce writes".to_owned(),
            Some(_) => return error,
        },
        Err(_) => return error,
    };
    EngineError { detail: format!("the primary aborted the copy: {why}"), ..error }
}
