//! Announces a writable server to the cluster.

use std::time::Duration;

use super::{Goal, Member, Output, Server, ServerMode};
use crate::ids::EngineKind;
use crate::state::{Applied, Command, Phase};
use crate::time::Clocks;

const PROPOSE_RETRY: Duration = Duration::from_millis(500);

impl Member {
    pub(super) fn on_promoted(&mut self, now: Clocks) {
        let Server::Up(ServerMode::Promoting(epoch)) = self.server else { return };
        if self.goal_epoch() != Some(epoch) || self.lease.left(epoch, now).is_zero() {
            self.kill("its epoch ended before the promotion");
            return;
        }
        self.server = Server::Up(ServerMode::Serving(epoch));
        self.serving_since = Some(now);
        self.status = None;
        self.health.reset();
        self.sync.on_promoted(self.goal_acks());
        // Routers hold clients back until a replica connects. Only MySQL needs this: its logins are expensive and its replicas
        // connect late.
        self.awaits_replica = (self.config.engine == EngineKind::Mysql && self.goal_acks() > 0).then_some(epoch);
        self.announce_to_routers(epoch, true);
        self.persist(|record| {
            record.promoted = Some(epoch);
            record.wrote_last = true;
            // Stop tracking writes that a reboot could lose or has lost. The server has applied all that it received, and the
            // position that was required for its promotion includes what other replicas acknowledged.
            (record.unsynced, record.lost) = (None, None);
        });
        self.serving_proposal = None;
        if let (Some(started), Some(promote)) = (self.promoted_at, self.phases_ms.get_mut("promote")) {
            *promote += now.at_least_since(started).as_secs_f64() * 1000.0;
        }
    }

    /// Tells the routers to admit all clients once enough replicas acknowledge the new primary's commits.
    pub(super) fn admit_all_clients(&mut self, now: Clocks) {
        let Some(epoch) = self.awaits_replica.take_if(|_| self.running_op.is_none() && self.sync.has_enough_acks()) else {
            return;
        };
        if self.writable_epoch() == Some(epoch) && self.may_write(now) {
            self.announce_to_routers(epoch, true);
        }
    }

    fn goal_epoch(&self) -> Option<crate::ids::Epoch> {
        match &self.goal {
            Goal::Serve { epoch, .. } => Some(*epoch),
            _ => None,
        }
    }

    fn goal_acks(&self) -> u32 {
        match &self.goal {
            Goal::Serve { required_acks, .. } => *required_acks,
            _ => 0,
        }
    }

    /// Proposes `Serving` until Raft commits it. Only the Kubernetes Service, labels and events wait for this; routers were
    /// already told.
    pub(super) fn propose_serving(&mut self, now: Clocks) {
        let Server::Up(ServerMode::Serving(epoch)) = self.server else { return };
        if self.state.epoch > epoch || matches!(self.state.phase_of(epoch), Some(Phase::Serving)) {
            return;
        }
        let just_sent = self
            .serving_proposal
            .is_some_and(|(proposed_in, _, at)| proposed_in == epoch && now.at_most_since(at) < PROPOSE_RETRY);
        if just_sent {
            return;
        }
        self.last_op_id += 1;
        self.serving_proposal = Some((epoch, self.last_op_id, now));
        let proposal = Command::Serving { member: self.config.id, epoch, phases_ms: self.phases_ms.clone() };
        self.outputs.push_back(Output::Propose { id: self.last_op_id, proposal: Box::new(proposal) });
    }

    pub(super) fn on_proposed(&mut self, now: Clocks, id: u64, applied: Option<Applied>) {
        if let Some((epoch, pending, _)) = self.serving_proposal
            && pending == id
        {
            if let Some(Applied::Rejected(rejection)) = applied
                && self.writable_epoch() == Some(epoch)
            {
                self.kill(&format!("cannot be primary in {epoch}: {rejection}"));
            }
            return;
        }
        self.sync.on_proposed(now, id, applied);
    }
}
