//! Announces a writable server to the cluster.

use std::time::Duration;

use super::{Goal, Member, Output, Server, What};
use crate::ids::EngineKind;
use crate::state::{Applied, Command, Phase};
use crate::time::Clocks;

/// A proposal without an answer is made again after this.
const PROPOSE_AGAIN: Duration = Duration::from_millis(500);

// === impl Member ===

impl Member {
    pub(super) fn promoted(&mut self, now: Clocks) {
        let Server::Up(What::Promoting(epoch)) = self.server else { return };
        if self.goal_epoch() != Some(epoch) || self.holder.left(epoch, now).is_zero() {
            self.doom("its epoch ended before the promotion");
            return;
        }
        self.server = Server::Up(What::Serving(epoch));
        self.serving_since = Some(now);
        self.status = None;
        self.health.reset();
        self.sync.promoted(self.promised_acks());
        // Only MySQL's logins are so dear, and its replica's begins so late, that the order matters.
        self.awaits_replica = (self.config.engine == EngineKind::Mysql && self.promised_acks() > 0).then_some(epoch);
        self.announce(epoch, true);
        self.persist(|record| {
            record.promoted = Some(epoch);
            record.wrote_last = true;
            // It has applied all that it received, and the appointment's floor has what others acknowledged.
            (record.unsynced, record.lost) = (None, None);
        });
        self.served_proposed = None;
        if let (Some(began), Some(promote)) = (self.appointed_at, self.publish_marks.get_mut("promote")) {
            *promote += now.at_least_since(began).as_secs_f64() * 1000.0;
        }
    }

    /// Tells the routers when commits of a new primary go on.
    pub(super) fn let_all_in(&mut self, now: Clocks) {
        let Some(epoch) = self.awaits_replica.take_if(|_| self.op.is_none() && self.sync.has_enough()) else { return };
        if self.live_epoch() == Some(epoch) && self.may_write(now) {
            self.announce(epoch, true);
        }
    }

    fn goal_epoch(&self) -> Option<crate::ids::Epoch> {
        match &self.goal {
            Goal::Serve { epoch, .. } => Some(*epoch),
            _ => None,
        }
    }

    fn promised_acks(&self) -> u32 {
        match &self.goal {
            Goal::Serve { required_acks, .. } => *required_acks,
            _ => 0,
        }
    }

    /// Proposes `Serving` until it is committed. It gates the Service, labels and events only; routers know already.
    pub(super) fn publish(&mut self, now: Clocks) {
        let Server::Up(What::Serving(epoch)) = self.server else { return };
        if self.state.epoch > epoch || matches!(self.state.phase_of(epoch), Some(Phase::Serving)) {
            return;
        }
        let waits = self.served_proposed.is_some_and(|(of, _, at)| of == epoch && now.at_most_since(at) < PROPOSE_AGAIN);
        if waits {
            return;
        }
        self.op_next += 1;
        self.served_proposed = Some((epoch, self.op_next, now));
        let proposal = Command::Serving { member: self.config.id, epoch, phases_ms: self.publish_marks.clone() };
        self.out.push_back(Output::Propose { id: self.op_next, proposal: Box::new(proposal) });
    }

    pub(super) fn proposed(&mut self, now: Clocks, id: u64, applied: Option<Applied>) {
        if let Some((epoch, of, _)) = self.served_proposed
            && of == id
        {
            if let Some(Applied::Rejected(rejection)) = applied
                && self.live_epoch() == Some(epoch)
            {
                self.doom(&format!("cannot serve {epoch}: {rejection}"));
            }
            return;
        }
        self.sync.proposed(now, id, applied);
    }
}
