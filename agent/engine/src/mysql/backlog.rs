//! What a frozen replica has received, and not applied yet.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use regent_core::message::Unfit;

use super::state::{State, gtids};
use crate::error::EngineError;
use crate::my_session::{APPLY, Call, Session, literal};

/// An applier is waited for no longer, and its member is asked again. Another one may be done: that one is appointed only after
/// this answer, and its commits wait until this replica has ended its freeze and follows.
const GLANCE: Duration = Duration::from_millis(20);

const HELD_UP: &str = "SELECT (SELECT COUNT(*) FROM performance_schema.processlist \
     WHERE USER = 'system user' AND STATE LIKE 'Waiting for % lock') + (SELECT COUNT(*) \
     FROM performance_schema.data_lock_waits w JOIN performance_schema.threads t ON t.THREAD_ID = w.BLOCKING_THREAD_ID \
     WHERE t.NAME = 'thread/sql/one_connection') AS held_up";

/// When it was first found to be there, or locks were looked for last.
#[derive(Default)]
pub(super) struct Backlog(Mutex<Option<Instant>>);

// === impl Backlog ===

impl Backlog {
    /// Why the replica cannot take over yet. If locks of clients keep it from applying, their sessions are ended.
    pub(super) async fn apply(&self, state: &State, session: &mut Session, call: &Call) -> Result<Option<Unfit>, EngineError> {
        let Some(channel) = state.channel.as_ref().filter(|channel| !channel.drained(&state.executed)) else { return Ok(None) };
        if !channel.applier_on
            && let Err(failed) = session.run(call, "START REPLICA SQL_THREAD").await
        {
            tracing::warn!(error = %failed, "what was received is not applied yet");
        }
        let wait = match state.is_by_position() {
            // It is asked again, and tells its place then.
            true => format!("SLEEP({})", GLANCE.as_secs_f64()),
            false => format!("WAIT_FOR_EXECUTED_GTID_SET({}, {})", literal(&channel.received.to_string()), GLANCE.as_secs_f64()),
        };
        let row = session.row(call, &format!("DO {wait}; SELECT @@GLOBAL.gtid_executed AS executed")).await?.unwrap_or_default();
        let executed = gtids(row.text("executed"), call)?;
        if channel.drained(&executed) {
            return Ok(None);
        }
        if self.has_lasted() && session.row(call, HELD_UP).await?.unwrap_or_default().number("held_up") != Some(0) {
            tracing::warn!("Locks of clients keep this replica from applying what it holds: their sessions are ended");
            session.run(call, "SET GLOBAL offline_mode = ON").await?;
        }
        // The whole state takes milliseconds from an applier that is at work.
        let stopped = if executed == state.executed { State::read(session, call).await?.applier_stopped() } else { None };
        Ok(Some(stopped.map_or(Unfit::Applies, Unfit::For)))
    }

    /// The freeze is over.
    pub(super) fn forget(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// True once in each [`APPLY`]: a client's lock of a moment is no reason to end it.
    fn has_lasted(&self) -> bool {
        let mut since = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        since.get_or_insert_with(Instant::now);
        since.take_if(|since| since.elapsed() >= APPLY).is_some()
    }
}
