//! Dispatches each input to its handler.

use super::{Input, Member, Server};
use crate::message::NoticeKind;
use crate::time::Clocks;

// === impl Member ===

impl Member {
    /// Whether the run of the server is over by this event: operations on it end.
    #[must_use]
    pub fn is_end(&self, input: &Input) -> bool {
        match input {
            // Whoever ended with its supervisor is found stopped by the next one.
            Input::Exited { .. } | Input::SupervisorUp { running: false, .. } => true,
            Input::NotRunning { .. } => matches!(self.server, Server::Up(_)),
            _ => false,
        }
    }

    pub(super) fn take(&mut self, now: Clocks, input: Input) {
        match input {
            Input::Tick => {}
            Input::State(state) => self.take_state(state),
            Input::Switch { can_suspend, suspended, exempt } => self.fencing.learn(can_suspend, suspended, exempt),
            Input::SupervisorUp { nonce, running, armed, empty } => self.supervisor_up(now, nonce, running, armed, empty),
            Input::SupervisorDown => self.supervisor_down(),
            Input::Dying => self.dying(NoticeKind::Exited { reason: "the server is exiting".to_owned() }),
            Input::NotRunning { .. } if !self.is_end(&input) => {}
            Input::Exited { reason } | Input::NotRunning { reason } => self.exited(now, &reason),
            Input::Order { token, order } => self.order(now, token, order),
            Input::OpDone { id, outcome } => self.op_done(now, id, outcome),
            Input::Serves(successor) => self.serves(successor),
            Input::SyncOpDone { id, outcome } => self.sync_op_done(now, id, outcome),
            Input::Armed { epoch, deadline, ok } => self.armed(epoch, deadline, ok),
            Input::Status(facts) => {
                self.take_status(now, *facts);
                self.renew_with_status(now);
            }
            Input::Probed { kind, took, error } => self.probed(now, kind, took, error),
            Input::Crowded => self.health.crowded(now, self.health_budget()),
            Input::Stalled => self.health.stalled(now),
            Input::DiskProbed { stalled } => self.disk_probed(stalled),
            Input::AgentResumed => {
                self.restart_timers(now);
                self.silent_primary.woke(now);
            }
            Input::Attached(replicas) => self.sync.attached(now, replicas),
            Input::Persisted { seq } => {
                self.persisted = self.persisted.max(seq);
                if self.persisted >= self.persist_next {
                    self.vacated_durable = self.record.vacated;
                }
            }
            Input::PrimaryProbed { primary, responder } => self.primary_probed(now, primary, responder),
            Input::FollowAnew => self.follow_anew = true,
            Input::Renewed(reply) => self.renewed(now, reply),
            Input::Leader => self.last_renew = None,
            Input::Proposed { id, applied } => self.proposed(now, id, applied),
            Input::Reinit => {
                self.reclone.not_before = None;
                self.reclone.limiter = super::backoff::CloneLimiter::default();
                self.wants_copy("requested", false);
            }
            Input::Unusable { reason, may_wait } => self.wants_copy(&reason, may_wait),
            Input::Differs { table } => self.note_difference(table),
            Input::Leave { patience } => self.leave_within(now, patience),
        }
    }
}
