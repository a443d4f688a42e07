//! Decides when to reclone, and chooses the donor.

use super::backoff::CloneLimiter;
use super::{Goal, Member, Op};
use crate::Reason;
use crate::compat::DIFFERS;
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::time::Clocks;

/// Where a reclone stands.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Reclone {
    /// The epoch of the running copy's donor.
    pub(crate) epoch: Epoch,
    /// Whose data that one has.
    pub(crate) life: u64,
    pub(crate) wanted: Option<String>,
    /// A table that differs from that epoch's primary's, while an operation runs that is not to be disturbed.
    pub(crate) differs: Option<(Epoch, String)>,
    /// Only some rows are wrong: while its acknowledgements count, it answers a freeze as any other.
    pub(crate) may_wait: bool,
    /// It is wanted for rows that differ: no start mends those.
    pub(crate) for_rows: bool,
    /// See `Report::discards`.
    pub(crate) discards: Option<u64>,
    /// Whether the history has parted from the primary's, rather than the data being of no use.
    pub(crate) parted: bool,
    /// It was copied, or a rewind was tried, and it has not streamed since: no rewind helps.
    pub(crate) renewed: bool,
    /// Whole copies after which it has not streamed.
    pub(crate) in_vain: u32,
    pub(crate) failures: u32,
    /// Why the last copy failed.
    pub(crate) failed: String,
    pub(crate) not_before: Option<Clocks>,
    pub(crate) limiter: CloneLimiter,
}

// === impl Member ===

impl Member {
    /// `may_wait`: what it acknowledged goes first.
    pub(super) fn wants_copy(&mut self, why: &str, may_wait: bool) {
        if self.live_epoch().is_none() {
            self.reclone.may_wait = may_wait && (self.reclone.wanted.is_none() || self.reclone.may_wait);
            self.reclone.wanted.get_or_insert_with(|| why.to_owned());
            // A start that does not end is ended for a copy, and for nothing less.
            self.reclone.parted &= self.op.as_ref().is_none_or(|running| running.op != Op::Start);
        }
    }

    /// Whether what may wait is still so is found again.
    pub(super) fn forget_what_may_wait(&mut self) {
        if self.reclone.may_wait && !self.reclone.parted {
            (self.reclone.wanted, self.reclone.may_wait, self.reclone.for_rows) = (None, false, false);
        }
    }

    /// Some rows are not the primary's.
    pub(super) fn note_difference(&mut self, table: String) {
        // Who follows nobody by now finds it again.
        if let Goal::Follow { epoch, .. } = self.goal {
            self.reclone.differs = Some((epoch, table));
        }
    }

    /// Asks for a copy where rows differ, as soon as no operation runs.
    pub(super) fn heed_difference(&mut self) {
        if self.op.is_some() {
            return;
        }
        let Some((of, table)) = self.reclone.differs.take() else { return };
        if matches!(self.goal, Goal::Follow { epoch, .. } if epoch == of) {
            self.wants_copy(&Reason::DataMismatch.tag(format!("{table} {DIFFERS}")), true);
            self.reclone.for_rows = true;
        }
    }

    /// A copy discards what was received: never under a promise, never while our acknowledgements count.
    pub(super) fn may_reclone(&self, now: Clocks) -> bool {
        let Goal::Follow { epoch, .. } = self.goal else { return false };
        let serving = matches!(self.state.phase_of(epoch), Some(crate::state::Phase::Serving));
        let waits = self.reclone.not_before.is_some_and(|at| now.raw < at.raw) || !self.reclone.limiter.allows(epoch, now);
        let counts = self.in_sync_set(epoch) && self.record.has_data;
        let known = self.is_durable(self.goal_seq) && self.knows_sync_set();
        serving && !waits && !counts && self.record.frozen.is_none() && known
    }

    /// Why a clone that is needed does not start.
    pub(super) fn clone_refusal(&self) -> Option<String> {
        let is_needed = self.op.is_none() && (self.reclone.wanted.is_some() || self.empty_dir);
        self.reclone.limiter.refusal(self.record.newest).filter(|_| is_needed)
    }

    pub(super) fn reclone_from(&self, primary: MemberId) -> Op {
        let useful = self.reclone.parted && !self.reclone.renewed && !self.empty_dir;
        let rewind = self.config.engine == EngineKind::Postgres && useful;
        Op::Reclone { donor: self.donor.filter(|_| !rewind).unwrap_or(primary), rewind }
    }
}
