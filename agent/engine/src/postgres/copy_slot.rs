//! The replication slot that retains WAL on the primary until a new clone streams.
//!
//! ```text
//!   pg_basebackup creates the slot ──► the clone starts and replays ──► it streams: the slot is dropped
//!                     └── the slot retains more than the primary's free space: dropped, as a full volume stops the primary
//! ```
//!
//! A large, busy database can write more during a clone than any fixed limit allows, and a retry would do no better. So the
//! slot's limit is the free disk space.

use std::time::Duration;

use super::Postgres;
use super::session::{Call, SessionGuard, Target, literal};
use crate::error::EngineError;

/// The slot's name is the member's account name plus this suffix. The slot must last until the clone has replayed and streams.
pub(super) const CLONE_SLOT_SUFFIX: &str = "_copy";

/// The error that a stream gets when its slot is removed.
const TERMINATED_MESSAGE: &str = "terminating connection due to administrator command";

/// SQL for the bytes of WAL that a slot retains.
const RETAINED_WAL_SQL: &str = "pg_wal_lsn_diff(pg_current_wal_flush_lsn(), restart_lsn)";

impl Postgres {
    /// On the primary: drops clone slots that are obsolete or retain too much WAL.
    pub(super) async fn prune_copy_slots(&self, session: &mut SessionGuard<'_>) {
        // A streaming member no longer needs its slot, and an invalidated slot retains nothing.
        let obsolete = format!(
            "wal_status = 'lost' OR EXISTS (SELECT FROM pg_stat_replication WHERE state = 'streaming' \
             AND slot_name = substring(application_name from '^regent_m[0-9]+') || '{CLONE_SLOT_SUFFIX}')"
        );
        drop_slots(session, &obsolete).await;
        let Some(free_space) = self.state().free_space else { return };
        let sql = format!(
            "SELECT slot_name, {RETAINED_WAL_SQL}::text AS kept FROM pg_replication_slots WHERE {}",
            oversized_slot_condition(free_space)
        );
        let Ok(slots) = session.rows(&sql).await else { return };
        for slot in &slots {
            let (slot, retained) = (slot.text("slot_name"), slot.text("kept"));
            tracing::error!(slot, retained, free_space, "aborting a clone: the WAL retained for it would fill this volume");
        }
        if !slots.is_empty() {
            let terminate = format!(
                "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE active AND {}",
                oversized_slot_condition(free_space)
            );
            if let Err(error) = session.run(&terminate).await {
                tracing::debug!(%error, "cannot end the WAL stream of a clone");
            }
            drop_slots(session, &oversized_slot_condition(free_space)).await;
        }
    }
}

/// An SQL condition for clone slots that retain more than `free_space` bytes.
fn oversized_slot_condition(free_space: u64) -> String {
    format!("slot_name ~ '^regent_m[0-9]+{CLONE_SLOT_SUFFIX}$' AND {RETAINED_WAL_SQL} > {free_space}")
}

/// Drops the inactive clone slots that meet `condition`. A failure is retried at the next call.
pub(super) async fn drop_slots(session: &mut SessionGuard<'_>, condition: &str) {
    let sql = format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
         WHERE NOT active AND slot_name ~ '^regent_m[0-9]+{CLONE_SLOT_SUFFIX}$' AND ({condition})"
    );
    if let Err(error) = session.run(&sql).await {
        tracing::debug!(%error, "cannot drop the replication slot of a clone");
    }
}

/// If the primary terminated the clone, replaces the error with the cause and a remedy.
pub(super) async fn explain_abort(primary: &Target, account: &str, error: EngineError) -> EngineError {
    if !error.detail.contains(TERMINATED_MESSAGE) {
        return error;
    }
    let sql = format!(
        "SELECT current_setting('max_slot_wal_keep_size') AS most, (SELECT wal_status FROM pg_replication_slots \
         WHERE slot_name = {}) AS status",
        literal(&format!("{account}{CLONE_SLOT_SUFFIX}"))
    );
    let query = async { primary.connect(Call::new(error.doing, Duration::from_secs(5))).await?.row(&sql).await };
    let reason = match query.await {
        Ok(row) => match row.optional("status") {
            Some("lost" | "unreserved") => {
                format!("more was written meanwhile than its max_slot_wal_keep_size ({}) allows: raise it", row.text("most"))
            }
            None => "the WAL written meanwhile would have filled its volume: enlarge the volume, or reduce writes".to_owned(),
            Some(_) => return error,
        },
        Err(_) => return error,
    };
    EngineError { detail: format!("the primary aborted the copy: {reason}"), ..error }
}
