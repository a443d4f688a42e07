//! Decides when to reclone, and chooses the donor.

use super::backoff::CloneLimiter;
use super::{Goal, Member, Op, Server, ServerFacts};
use crate::Reason;
use crate::compat::DATA_MISMATCH;
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::settings::Durability;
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
    /// The cause is a failed start, so a successful one cancels the reclone.
    pub(crate) for_failed_start: bool,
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
    /// Since when this member has waited to leave the sync set, without replicating.
    pub(crate) blocked_since: Option<Clocks>,
    /// It has stopped waiting: see [`Member::watch_blocked_reclone`].
    pub(crate) stays_in_sync_set: bool,
}

impl Member {
    /// Requests a reclone. If `deferrable`, the request is cancelled when a failover may need writes that this member
    /// acknowledged.
    pub(super) fn request_reclone(&mut self, reason: &str, deferrable: bool) {
        if self.writable_epoch().is_none() {
            self.reclone.deferrable = deferrable && (self.reclone.reason.is_none() || self.reclone.deferrable);
            self.reclone.for_failed_start = false;
            self.reclone.reason.get_or_insert_with(|| reason.to_owned());
            // If the server is starting, clear `diverged` to force a full clone. A full clone aborts a hung start, whereas a
            // rewind would wait for the start to finish.
            self.reclone.diverged &= self.running_op.as_ref().is_none_or(|running| running.op != Op::Start);
        }
    }

    pub(super) fn request_reclone_after_failed_start(&mut self, reason: &str, deferrable: bool) {
        let is_only_cause = self.reclone.reason.is_none() || self.reclone.for_failed_start;
        self.request_reclone(reason, deferrable);
        self.reclone.for_failed_start = is_only_cause;
    }

    /// Cancels a reclone that a server on these data has proven needless, or that can wait. For example, an operator may have
    /// reinstalled the server version that the data need.
    pub(super) fn cancel_reclone_after_start(&mut self) {
        self.reclone.deferrable |= std::mem::take(&mut self.reclone.for_failed_start);
        self.cancel_deferrable_reclone();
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

    /// Tells a new member in which epoch its data were last cloned. Without that, a member that has followed a primary with a
    /// skipped transaction would forget its reclone when its agent restarts.
    pub fn set_cloned_in(&mut self, epoch: Epoch) {
        self.skips_checked = self.skips_checked.min(epoch.max(self.record.promoted.unwrap_or_default()));
    }

    /// Requests a reclone if a member was promoted without a transaction that these data may have. Both count it as executed, so
    /// their positions do not show the difference.
    pub(super) fn watch_skipped_transactions(&mut self) {
        if self.skips_checked >= self.state.epoch || self.writable_epoch().is_some() {
            return;
        }
        let checked = std::mem::replace(&mut self.skips_checked, self.state.epoch);
        let mut missed = self.state.history.iter().filter(|entry| entry.epoch > checked && entry.member != self.config.id);
        if let Some(entry) = missed.find(|entry| self.record.has_data && entry.causes().has(Reason::TransactionSkipped)) {
            let reason = Reason::TransactionSkipped.tag(format!("it may have a transaction that {} has skipped", entry.member));
            self.request_reclone(&reason, false);
        }
    }

    /// Lets a member be recloned inside the sync set. In `strict` mode it can leave only while another replica acknowledges, so
    /// writes would stop for good once all need a reclone. It reports its acknowledged writes as lost instead, as after a reboot,
    /// and no failover relies on it until it has them again.
    pub(super) fn watch_blocked_reclone(&mut self, now: Clocks) {
        let settings = &self.state.settings;
        let is_needed =
            (self.reclone.reason.is_some() && !self.reclone.deferrable) || self.server == Server::Down { empty: true };
        let is_blocked = is_needed
            && settings.durability == Durability::Strict
            && matches!(self.goal, Goal::Follow { epoch, .. } if self.in_sync_set(epoch))
            && self.record.has_data
            && !self.facts().is_some_and(ServerFacts::streams);
        self.reclone.blocked_since = is_blocked.then(|| self.reclone.blocked_since.unwrap_or(now));
        // A primary that can evict this member does so at once.
        let is_due = self.reclone.blocked_since.is_some_and(|since| now.at_least_since(since) > settings.quorum_timeout());
        if is_due && !(self.reclone.stays_in_sync_set && self.record.lost.is_some()) {
            let loss = self.config.incarnation.wrapping_add(self.last_persist_seq + 1);
            self.goal_seq = self.persist(|record| record.lost = Some(loss));
        }
        self.reclone.stays_in_sync_set = is_due;
    }

    /// Whether a reclone may start now. A reclone discards received writes, so it never runs during a failover or while the
    /// member is a synchronous replica.
    pub(super) fn may_reclone(&self, now: Clocks) -> bool {
        let Goal::Follow { epoch, .. } = self.goal else { return false };
        let serving = matches!(self.state.phase_of(epoch), Some(crate::state::Phase::Serving));
        let waits = self.reclone.not_before.is_some_and(|at| now.raw < at.raw) || !self.reclone.limiter.allows(epoch, now);
        let acks_count = self.in_sync_set(epoch) && self.record.has_data && !self.reclone.stays_in_sync_set;
        let known = self.is_durable(self.goal_seq) && self.knows_sync_set();
        // A clone of a lost primary fails, and meanwhile stops the server that a forced failover may need.
        let in_failover = self.freeze_ordered_at.is_some_and(|at| now.at_least_since(at) < self.state.settings.patience());
        serving && !in_failover && !waits && !acks_count && self.record.frozen.is_none() && known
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
