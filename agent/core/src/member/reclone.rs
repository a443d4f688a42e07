//! Decides when to reclone, and chooses the donor.

use super::backoff::CloneLimiter;
use super::{Goal, Member, Op};
use crate::Reason;
use crate::compat::DATA_MISMATCH;
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::time::Clocks;

/// The state of a pending or running reclone.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Reclone {
    /// The epoch that this member was following when the running clone began.
    pub(crate) epoch: Epoch,
    /// The version of the donor's data. Each in-place restore creates a new version.
    pub(crate) donor_data_version: u64,
    /// Set while a reclone is needed.
    pub(crate) reason: Option<String>,
    /// The epoch in which a table was found to differ from the primary's, and the table's name. The mismatch is handled when the
    /// running operation ends.
    pub(crate) mismatch: Option<(Epoch, String)>,
    /// The reclone can wait, for example because only some rows are incorrect. The member keeps taking part in failovers while it
    /// is a synchronous replica.
    pub(crate) deferrable: bool,
    /// The cause is a row mismatch, which no restart repairs.
    pub(crate) for_mismatch: bool,
    /// How much of this member's history the reclone discards: see `Report::discards`.
    pub(crate) discarded_amount: Option<u64>,
    /// The history has diverged from the primary's, as opposed to the data being unusable.
    pub(crate) diverged: bool,
    /// The server has not streamed since the last clone or rewind attempt, so a rewind would not help.
    pub(crate) skip_rewind: bool,
    /// Full clones since the server last streamed.
    pub(crate) clones_since_streaming: u32,
    pub(crate) failures: u32,
    pub(crate) last_error: String,
    pub(crate) not_before: Option<Clocks>,
    pub(crate) limiter: CloneLimiter,
}

impl Member {
    /// Requests a reclone. If `deferrable`, the request is cancelled when a failover may need writes that this member
    /// acknowledged.
    pub(super) fn request_reclone(&mut self, reason: &str, deferrable: bool) {
        if self.writable_epoch().is_none() {
            self.reclone.deferrable = deferrable && (self.reclone.reason.is_none() || self.reclone.deferrable);
            self.reclone.reason.get_or_insert_with(|| reason.to_owned());
            // If the server is starting, clear `diverged` to force a full clone. A full clone aborts a hung start, whereas a
            // rewind would wait for the start to finish.
            self.reclone.diverged &= self.running_op.as_ref().is_none_or(|running| running.op != Op::Start);
        }
    }

    /// Cancels a reclone that can wait, unless the history has diverged. Cancelling is safe: if the reclone's cause persists, it
    /// is detected again.
    pub(super) fn cancel_deferrable_reclone(&mut self) {
        if self.reclone.deferrable && !self.reclone.diverged {
            (self.reclone.reason, self.reclone.deferrable, self.reclone.for_mismatch) = (None, false, false);
        }
    }

    /// Records that rows of `table` differ from the primary's.
    pub(super) fn record_mismatch(&mut self, table: String) {
        // Ignore the mismatch unless the member is replicating. A later check finds it again.
        if let Goal::Follow { epoch, .. } = self.goal {
            self.reclone.mismatch = Some((epoch, table));
        }
    }

    /// Requests a reclone for a recorded mismatch, as soon as no operation runs.
    pub(super) fn handle_mismatch(&mut self) {
        if self.running_op.is_some() {
            return;
        }
        let Some((found_in, table)) = self.reclone.mismatch.take() else { return };
        if matches!(self.goal, Goal::Follow { epoch, .. } if epoch == found_in) {
            self.request_reclone(&Reason::DataMismatch.tag(format!("{table} {DATA_MISMATCH}")), true);
            self.reclone.for_mismatch = true;
        }
    }

    /// Whether a reclone may start now. A reclone discards received writes, so it never runs during a failover or while the
    /// member is a synchronous replica.
    pub(super) fn may_reclone(&self, now: Clocks) -> bool {
        let Goal::Follow { epoch, .. } = self.goal else { return false };
        let serving = matches!(self.state.phase_of(epoch), Some(crate::state::Phase::Serving));
        let waits = self.reclone.not_before.is_some_and(|at| now.raw < at.raw) || !self.reclone.limiter.allows(epoch, now);
        let acks_count = self.in_sync_set(epoch) && self.record.has_data;
        let known = self.is_durable(self.goal_seq) && self.knows_sync_set();
        serving && !waits && !acks_count && self.record.frozen.is_none() && known
    }

    /// Why a clone that is needed does not start.
    pub(super) fn clone_refusal(&self) -> Option<String> {
        let is_needed = self.running_op.is_none() && (self.reclone.reason.is_some() || self.empty_dir);
        self.reclone.limiter.limit_message(self.record.newest).filter(|_| is_needed)
    }

    pub(super) fn reclone_from(&self, primary: MemberId) -> Op {
        let can_rewind = self.reclone.diverged && !self.reclone.skip_rewind && !self.empty_dir;
        let rewind = self.config.engine == EngineKind::Postgres && can_rewind;
        Op::Reclone { donor: self.donor.filter(|_| !rewind).unwrap_or(primary), rewind }
    }
}
