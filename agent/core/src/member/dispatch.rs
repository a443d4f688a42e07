//! Dispatches each input to its handler.

use super::{Input, Member, Server};
use crate::message::NoticeKind;
use crate::time::Clocks;

impl Member {
    /// Whether this event means that the server has exited, which ends all operations on it.
    #[must_use]
    pub fn is_server_exit(&self, input: &Input) -> bool {
        match input {
            // If the server died with its supervisor, the next supervisor finds it stopped.
            Input::Exited { .. } | Input::SupervisorUp { running: false, .. } => true,
            Input::NotRunning { .. } => matches!(self.server, Server::Up(_)),
            _ => false,
        }
    }

    pub(super) fn dispatch(&mut self, now: Clocks, input: Input) {
        match input {
            Input::Tick => {}
            Input::State(state) => self.on_state(state),
            Input::DeadManSwitch { can_suspend, suspended, ignores_deadline } => {
                self.fencing.on_switch_state(can_suspend, suspended, ignores_deadline)
            }
            Input::SupervisorUp { nonce, running, armed, empty } => self.on_supervisor_up(now, nonce, running, armed, empty),
            Input::SupervisorDown => self.on_supervisor_down(),
            Input::Dying => self.report_dying(NoticeKind::Exited { reason: "the server is exiting".to_owned() }),
            Input::NotRunning { .. } if !self.is_server_exit(&input) => {}
            Input::Exited { reason } | Input::NotRunning { reason } => self.on_exit(now, &reason),
            Input::Order { token, order } => self.on_order(now, token, order),
            Input::OpDone { id, outcome } => self.on_op_done(now, id, outcome),
            Input::Serves(successor) => self.on_successor_serving(successor),
            Input::SyncOpDone { id, outcome } => self.on_sync_op_done(now, id, outcome),
            Input::Armed { epoch, deadline, ok } => self.on_armed(epoch, deadline, ok),
            Input::Status(facts) => {
                self.on_status(now, *facts);
                self.renew_after_poll(now);
            }
            Input::Probed { kind, took, error } => self.on_probe(now, kind, took, error),
            Input::Crowded => self.health.mark_overloaded(now, self.health_budget()),
            Input::Stalled => self.health.mark_stalled(now),
            Input::DiskProbed { stalled } => self.on_disk_probe(stalled),
            Input::AgentResumed => {
                self.restart_timers(now);
                self.silent_primary.on_host_resumed(now);
            }
            Input::Attached(replicas) => self.sync.set_attached(now, replicas),
            Input::Persisted { seq } => {
                self.durable_seq = self.durable_seq.max(seq);
                if self.durable_seq >= self.last_persist_seq {
                    self.stepped_down_epoch = self.record.vacated;
                }
            }
            Input::PrimaryProbed { primary, responder } => self.on_primary_probe(now, primary, responder),
            Input::FollowAnew => self.reset_receiver = true,
            Input::Renewed(reply) => self.on_renew_reply(now, reply),
            Input::Leader => self.last_renew = None,
            Input::Proposed { id, applied } => self.on_proposed(now, id, applied),
            Input::Reinit => {
                self.reclone.not_before = None;
                self.reclone.limiter = super::backoff::CloneLimiter::default();
                self.request_reclone("requested", false);
            }
            Input::Unusable { reason, may_wait } => self.request_reclone_after_failed_start(&reason, may_wait),
            Input::Differs { table } => self.record_mismatch(table),
            Input::Leave { patience } => self.request_shutdown(now, patience),
        }
    }
}
