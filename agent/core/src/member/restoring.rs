//! Tracks this member's data incarnation during a restore: current, restored or obsolete.
//!
//! ```text
//!   its restore is committed, it has stepped down ──► recorded ──► swap in the backup, retain the old data
//!   the restore was cancelled meanwhile           ──► recorded ──► swap the old data back
//!   another member has restored                   ──► reclone
//! ```

use super::{Exchange, Goal, Member, Op, OpOutcome, Server, What};
use crate::Epoch;
use crate::time::Clocks;

/// A restored server that did not start so often never will.
const STARTS: u32 = 3;

/// Whether data must be exchanged before anything else is done with the server.
pub(super) enum SwapStep {
    /// They are those that they are taken for.
    Nothing,
    /// Nobody can say yet.
    Waits,
    /// Do this.
    Now(Op),
}

// === impl Member ===

impl Member {
    /// The exchange that has begun, whatever was agreed on since; else the one that is to begin.
    pub(super) fn exchange_due(&mut self, now: Clocks) -> SwapStep {
        let rests = match &self.server {
            Server::Down { .. } => true,
            Server::Up(what) => matches!(what, What::Found | What::Detached | What::Frozen(..)),
            Server::Unknown => false,
        };
        if !rests {
            return SwapStep::Nothing;
        }
        let exchange = match self.record.exchange {
            Some(begun) => begun,
            None => {
                self.decline_for_swap();
                let Some(wanted) = self.wanted_exchange() else { return SwapStep::Nothing };
                // On disk before the first file moves: else nobody knew afterwards which data these are.
                self.exchange_seq = self.persist(|record| record.exchange = Some(wanted));
                wanted
            }
        };
        let waits = self.starts.not_before.is_some_and(|at| now.raw < at.raw) || self.leaving.is_some();
        if waits || !self.is_durable(self.exchange_seq) {
            return SwapStep::Waits;
        }
        SwapStep::Now(Op::TakeIn { now: self.record.life, life: exchange.life, new: exchange.new })
    }

    /// Whether its data directory is the one that counts in `epoch`. The coordinator may have chosen it by a report from before a swap.
    pub(super) fn has_data_of(&self, epoch: Epoch) -> bool {
        self.record.life == self.state.life && (self.state.epoch >= epoch || self.state.lives >= self.record.lives)
    }

    /// A swap waits until the epoch is vacated. No demotion does that for a promotion that has not begun.
    fn decline_for_swap(&mut self) {
        let (me, epoch) = (self.config.id, self.state.epoch);
        if !self.state.names(me, epoch) || self.record.vacated >= epoch {
            return;
        }
        let is_ordered = self.record.appointed.is_some_and(|(appointed, _)| appointed >= epoch);
        let restores = self.state.restoring.as_ref().is_some_and(|restoring| restoring.member == me);
        let has_other_data = matches!(self.goal, Goal::Serve { epoch: goal, .. } if goal == epoch) && !self.has_data_of(epoch);
        if has_other_data || (restores && !is_ordered) {
            self.decline(epoch, "its data directory must be swapped first");
        }
    }

    fn wanted_exchange(&self) -> Option<Exchange> {
        let (me, state, record) = (self.config.id, &self.state, &self.record);
        // What it writes in this epoch goes with its data; and what it holds it may have promised to somebody.
        let over = self.vacated_durable >= state.epoch || !state.names(me, state.epoch);
        // Whoever was appointed meanwhile was so with the data that it told of.
        let appointed = matches!(self.goal, Goal::Serve { .. });
        if !over || appointed || record.forbids(state.epoch) || self.leaving.is_some() {
            return None;
        }
        match &state.restoring {
            Some(restoring) => {
                let mine = restoring.member == me && record.life != restoring.life && self.not_restored != Some(restoring.number);
                mine.then_some(Exchange { life: restoring.life, new: !restoring.back })
            }
            None => self.is_called_off().then_some(Exchange { life: state.life, new: false }),
        }
    }

    /// Whether it has restored data, and those that it keeps count.
    pub(super) fn is_called_off(&self) -> bool {
        let (state, record) = (&self.state, &self.record);
        let known = state.restoring.is_none() && state.lives >= record.lives;
        known && record.life != state.life && record.kept.contains(&state.life)
    }

    pub(super) fn took_in(&mut self, now: Clocks, outcome: OpOutcome) {
        self.started_at = None;
        let number = self.state.restoring.as_ref().map(|restoring| (restoring.life, restoring.number));
        let lives = self.state.lives;
        match (outcome, self.record.exchange) {
            (OpOutcome::Done, Some(exchange)) => {
                self.empty_dir = false;
                self.reclone = super::Reclone::default();
                self.starts = super::StartLimiter::default();
                self.persist(|record| {
                    if record.life != exchange.life {
                        record.kept.insert(record.life);
                    }
                    record.kept.remove(&exchange.life);
                    record.life = exchange.life;
                    record.lives = record.lives.max(lives);
                    record.exchange = None;
                    record.has_data = true;
                });
            }
            // There was nothing to take in, and nothing has changed.
            (OpOutcome::Failed { refused: true, .. }, Some(exchange)) => {
                self.not_restored = number.filter(|(life, _)| *life == exchange.life).map(|(_, number)| number);
                self.persist(|record| {
                    record.kept.remove(&exchange.life);
                    record.exchange = None;
                });
            }
            // It may be done in part: it is done again, until it is.
            _ => self.starts.failed(now),
        }
        self.server = Server::Down { empty: self.empty_dir };
    }

    /// The restore under way that cannot succeed here.
    pub(super) fn not_restored(&self) -> Option<u64> {
        let restoring = self.state.restoring.as_ref().filter(|restoring| restoring.member == self.config.id)?;
        let lame = self.record.life == restoring.life && self.starts.failures >= STARTS;
        (lame || self.not_restored == Some(restoring.number)).then_some(restoring.number)
    }

    /// Whoever serves the newest epoch has the data that count; whoever follows with others is copied anew.
    pub(super) fn note_life(&mut self) {
        let known = self.state.lives >= self.record.lives && self.state.restoring.is_none() && self.record.exchange.is_none();
        // A rollback reuses an incarnation's number, and a replica may hold restored rows without having recorded it. Its agent may
        // have died as a reclone ended, or MariaDB's reused GTIDs may hide them.
        let is_suspect = self.record.lives < self.state.rolled_back;
        if (self.record.life == self.state.life && !is_suspect) || !known || self.record.kept.contains(&self.state.life) {
            return;
        }
        if let Goal::Follow { epoch, .. } = &self.goal
            && *epoch == self.state.epoch
            && self.record.has_data
            && self.reclone.wanted.is_none()
            && !matches!(self.op.as_ref().map(|running| &running.op), Some(Op::Reclone { .. }))
        {
            self.wants_copy("its data predate a restore", false);
        }
    }
}
