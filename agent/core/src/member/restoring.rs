//! Tracks which version ("incarnation") of the data this member holds during an in-place restore: current, restored or obsolete.
//!
//! ```text
//!   its restore is committed, it has stepped down ──► recorded ──► swap in the backup, retain the old data
//!   the restore was cancelled meanwhile           ──► recorded ──► swap the old data back
//!   another member has restored                   ──► reclone
//! ```

use super::{DataSwap, Goal, Member, Op, OpOutcome, Server, ServerMode};
use crate::Epoch;
use crate::time::Clocks;

/// A restore fails after this many failed starts of the restored server.
const MAX_START_FAILURES: u32 = 3;

/// Whether the data directory must be swapped before any other operation.
pub(super) enum SwapStep {
    NotNeeded,
    /// A swap is due but cannot start yet.
    Wait,
    Run(Op),
}

impl Member {
    /// Finishes a swap that has begun, whatever Raft has committed since. Otherwise starts one that is due.
    pub(super) fn swap_step(&mut self, now: Clocks) -> SwapStep {
        let is_idle = match &self.server {
            Server::Down { .. } => true,
            Server::Up(mode) => matches!(mode, ServerMode::Found | ServerMode::Detached | ServerMode::Frozen(..)),
            Server::Unknown => false,
        };
        if !is_idle {
            return SwapStep::NotNeeded;
        }
        let swap = match self.record.exchange {
            Some(begun) => begun,
            None => {
                self.decline_for_swap();
                let Some(due) = self.due_swap() else { return SwapStep::NotNeeded };
                // Persist before the first file moves, or a crash would leave the incarnation unknown.
                self.swap_seq = self.persist(|record| record.exchange = Some(due));
                due
            }
        };
        let waits = self.start_limiter.not_before.is_some_and(|at| now.raw < at.raw) || self.shutdown_request.is_some();
        if waits || !self.is_durable(self.swap_seq) {
            return SwapStep::Wait;
        }
        SwapStep::Run(Op::TakeIn { now: self.record.life, life: swap.life, new: swap.new })
    }

    /// Whether the member has the data incarnation of `epoch`. The coordinator may have selected this member as primary based on
    /// a report from before a data directory swap.
    pub(super) fn has_epoch_data(&self, epoch: Epoch) -> bool {
        self.record.life == self.state.life && (self.state.epoch >= epoch || self.state.lives >= self.record.lives)
    }

    /// Declines a promotion that has not begun, if the data directory must be swapped first. The swap waits for the primary to
    /// step down, and the coordinator orders no demotion of a primary that is not serving yet.
    fn decline_for_swap(&mut self) {
        let (me, epoch) = (self.config.id, self.state.epoch);
        if !self.state.is_primary_in(me, epoch) || self.record.vacated >= epoch {
            return;
        }
        let is_ordered = self.record.appointed.is_some_and(|(recorded, _)| recorded >= epoch);
        let restores = self.state.restoring.as_ref().is_some_and(|restoring| restoring.member == me);
        let has_other_data = matches!(self.goal, Goal::Serve { epoch: goal, .. } if goal == epoch) && !self.has_epoch_data(epoch);
        if has_other_data || (restores && !is_ordered) {
            self.decline_promotion(epoch, "its data directory must be swapped first");
        }
    }

    fn due_swap(&self) -> Option<DataSwap> {
        let (me, state, record) = (self.config.id, &self.state, &self.record);
        // A swap before the primary has stepped down would lose writes. A swap during a failover would invalidate this member's
        // position, on which the failover may rely.
        let stepped_down = self.stepped_down_epoch >= state.epoch || !state.is_primary_in(me, state.epoch);
        // No swap after a promotion either: the member was selected for the data that it reported.
        let is_promoted = matches!(self.goal, Goal::Serve { .. });
        if !stepped_down || is_promoted || record.forbids(state.epoch) || self.shutdown_request.is_some() {
            return None;
        }
        match &state.restoring {
            Some(restoring) => {
                let is_due =
                    restoring.member == me && record.life != restoring.life && self.failed_restore != Some(restoring.number);
                is_due.then_some(DataSwap { life: restoring.life, new: !restoring.back })
            }
            None => self.is_restore_cancelled().then_some(DataSwap { life: state.life, new: false }),
        }
    }

    /// Whether the member has swapped in restored data, but the cluster still uses the pre-restore data, which the member retains.
    pub(super) fn is_restore_cancelled(&self) -> bool {
        let (state, record) = (&self.state, &self.record);
        let is_current = state.restoring.is_none() && state.lives >= record.lives;
        is_current && record.life != state.life && record.kept.contains(&state.life)
    }

    pub(super) fn on_swap_done(&mut self, now: Clocks, outcome: OpOutcome) {
        self.started_at = None;
        let number = self.state.restoring.as_ref().map(|restoring| (restoring.life, restoring.number));
        let incarnations = self.state.lives;
        match (outcome, self.record.exchange) {
            (OpOutcome::Done, Some(swap)) => {
                self.empty_dir = false;
                self.reclone = super::Reclone::default();
                self.start_limiter = super::StartLimiter::default();
                self.persist(|record| {
                    if record.life != swap.life {
                        record.kept.insert(record.life);
                    }
                    record.kept.remove(&swap.life);
                    record.life = swap.life;
                    record.lives = record.lives.max(incarnations);
                    record.exchange = None;
                    record.has_data = true;
                });
            }
            // There was nothing to swap in, and nothing has changed.
            (OpOutcome::Failed { refused: true, .. }, Some(swap)) => {
                self.failed_restore = number.filter(|(incarnation, _)| *incarnation == swap.life).map(|(_, number)| number);
                self.persist(|record| {
                    record.kept.remove(&swap.life);
                    record.exchange = None;
                });
            }
            // The swap may be partly done. Retry until it completes.
            _ => self.start_limiter.record_failure(now),
        }
        self.server = Server::Down { empty: self.empty_dir };
    }

    /// The number of the running restore, if it cannot succeed on this member.
    pub(super) fn failed_restore(&self) -> Option<u64> {
        let restoring = self.state.restoring.as_ref().filter(|restoring| restoring.member == self.config.id)?;
        let cannot_start = self.record.life == restoring.life && self.start_limiter.failures >= MAX_START_FAILURES;
        (cannot_start || self.failed_restore == Some(restoring.number)).then_some(restoring.number)
    }

    /// Whether the cluster was restored, or a restore was rolled back, since this member's data were last replaced.
    #[must_use]
    pub fn data_predate_restore(&self) -> bool {
        // A rollback reuses an incarnation's number, so a matching number proves nothing. A replica that was not recloned since
        // the rollback may hold restored rows that its record does not show: its agent may have died as a reclone ended, or
        // MariaDB's reused GTIDs may hide the rows.
        self.record.life != self.state.life || self.record.lives < self.state.rolled_back
    }

    /// Reclones a replica whose data incarnation differs from that of the newest primary.
    pub(super) fn check_incarnation(&mut self) {
        let is_current =
            self.state.lives >= self.record.lives && self.state.restoring.is_none() && self.record.exchange.is_none();
        if !self.data_predate_restore() || !is_current || self.record.kept.contains(&self.state.life) {
            return;
        }
        if let Goal::Follow { epoch, .. } = &self.goal
            && *epoch == self.state.epoch
            && self.record.has_data
            && self.reclone.reason.is_none()
            && !matches!(self.running_op.as_ref().map(|running| &running.op), Some(Op::Reclone { .. }))
        {
            self.request_reclone("its data predate a restore", false);
        }
    }
}
