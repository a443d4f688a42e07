//! Compares the server's actual and desired state, and picks the next operation on the server.

use super::restoring::SwapStep;
use super::{Goal, Member, Op, Output, RunningOp, Server, ServerMode};
use crate::time::Clocks;

impl Member {
    pub(super) fn advance(&mut self, now: Clocks) {
        if !self.config.witness {
            self.report_step_down();
            self.watch_lease(now);
            self.watch_health(now);
            self.answer_freeze(now);
            self.persist_sync_version();
            self.watch_start(now);
            self.watch_drain(now);
            self.watch_silent_primary(now);
            self.watch_stream(now);
            self.update_receiver_sync_version();
            self.check_incarnation();
            self.handle_mismatch();
            self.watch_skipped_transactions();
            self.watch_blocked_reclone(now);
            self.drive_planned_restart(now);
            if self.running_op.is_none()
                && self.supervisor.is_some()
                && let Some(op) = self.next_op(now)
                && (!matches!(op, Op::Follow { .. } | Op::Reclone { .. }) || self.clear_wrote_last())
            {
                self.start_op(now, op);
            }
            self.propose_serving(now);
        }
        self.renew(now);
        self.shut_down(now);
    }

    pub(super) fn start_op(&mut self, now: Clocks, op: Op) {
        self.last_op_id += 1;
        match (&op, &self.goal) {
            (Op::Promote { .. }, Goal::Serve { epoch, .. }) => {
                let epoch = *epoch;
                invariant!(
                    self.record.appointed.is_some_and(|(recorded, _)| recorded == epoch),
                    "promotion without a persisted selection as primary"
                );
                invariant!(epoch > self.record.vacated, "promotion after stepping down in {epoch}");
                invariant!(
                    self.armed_deadline.is_some_and(|(armed, _)| armed == epoch),
                    "promotion before the dead-man's switch is armed"
                );
                self.server = Server::Up(ServerMode::Promoting(epoch));
                self.sync.reset();
                self.health.reset();
            }
            (Op::Demote, Goal::Demote { epoch, .. }) => {
                let epoch = *epoch;
                self.server = Server::Up(ServerMode::Demoting(epoch));
                self.announce_to_routers(epoch, false);
            }
            (Op::Start, _) => self.startup_exit_reason = None,
            (Op::Follow { .. }, _) => {
                self.receiver_stopped_at = None;
                self.silent_primary.reset();
            }
            (Op::PauseReceiver, _) => self.silent_primary.pause(),
            (Op::Reclone { .. }, Goal::Follow { epoch, .. }) => {
                (self.reclone.epoch, self.reclone.donor_data_version) = (*epoch, self.state.life)
            }
            _ => {}
        }
        let (id, epoch, accepts_loss) = (self.last_op_id, self.record.newest, self.accepts_loss);
        self.running_op = Some(RunningOp { id, op: op.clone(), started_at: now, epoch, accepts_loss });
        self.outputs.push_back(Output::Op { id: self.last_op_id, op });
    }

    fn next_op(&mut self, now: Clocks) -> Option<Op> {
        if self.is_cluster_stopped() && !matches!(self.goal, Goal::Demote { .. }) {
            return None;
        }
        match self.swap_step(now) {
            SwapStep::NotNeeded => {}
            SwapStep::Wait => return None,
            SwapStep::Run(op) => return Some(op),
        }
        match &self.server {
            Server::Unknown | Server::Up(ServerMode::Doomed) => None,
            Server::Down { empty: true } => match &self.goal {
                Goal::Initialise => Some(Op::Initialise),
                Goal::Follow { primary, .. } => self.may_reclone(now).then(|| self.reclone_from(*primary)),
                _ => None,
            },
            Server::Down { empty: false } => {
                if std::mem::take(&mut self.needs_wal) && self.may_end_recovery() {
                    return Some(Op::EndRecovery);
                }
                if let (Some(_), Goal::Follow { primary, .. }) = (&self.reclone.reason, &self.goal)
                    && self.may_reclone(now)
                {
                    return Some(self.reclone_from(*primary));
                }
                let waits = self.expects_successor(now) || self.start_limiter.not_before.is_some_and(|at| now.raw < at.raw);
                (self.shutdown_request.is_none() && !waits).then_some(Op::Start)
            }
            Server::Up(mode) => self.next_op_while_running(mode.clone(), now),
        }
    }

    fn next_op_while_running(&mut self, mode: ServerMode, now: Clocks) -> Option<Op> {
        match (&self.goal, mode) {
            (Goal::None | Goal::Initialise, _) => None,
            (Goal::Freeze { ballot, .. }, ServerMode::Frozen(frozen, _)) if frozen == *ballot => None,
            // The member has already answered that it is ineligible for promotion. Check again only when the order is repeated.
            (Goal::Freeze { tokens, .. }, _) if tokens.is_empty() => None,
            (Goal::Freeze { reach, .. }, _) => Some(Op::Freeze { reach: reach.clone() }),
            (Goal::Serve { epoch, required_acks }, mode) => {
                if matches!(mode, ServerMode::Serving(live) | ServerMode::Promoting(live) if live == *epoch) {
                    return self.primary_rejects_clients(now).then_some(Op::Admit);
                }
                let armed = self.armed_deadline.is_some_and(|(armed, _)| armed == *epoch);
                let ready =
                    self.is_durable(self.goal_seq) && armed && self.has_lease_margin(*epoch, now) && self.has_epoch_data(*epoch);
                ready.then_some(Op::Promote { required_acks: *required_acks, timeline: self.timeline })
            }
            (Goal::Demote { epoch, prepared, .. }, ServerMode::Serving(live)) if live == *epoch => {
                if *prepared {
                    self.is_durable(self.goal_seq).then_some(Op::Demote)
                } else {
                    Some(Op::PrepareStop)
                }
            }
            (Goal::Demote { .. }, _) => None,
            (Goal::Follow { epoch, primary }, mode) => {
                let (epoch, primary) = (*epoch, *primary);
                self.next_op_of_replica(epoch, primary, &mode, now)
            }
        }
    }
}
