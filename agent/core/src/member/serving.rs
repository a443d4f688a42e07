//! Monitors a writable server, and announces it to the cluster.

use std::time::Duration;

use super::{Goal, Member, Output, ProbeKind, Server, What};
use crate::Reason;
use crate::compat::{STALLED, UNHEALTHY};
use crate::ids::EngineKind;
use crate::state::{Applied, Command, Phase};
use crate::time::Clocks;

/// A proposal without an answer is made again after this.
const PROPOSE_AGAIN: Duration = Duration::from_millis(500);
/// A replica may be sick for this many health budgets before it is restarted.
const REPLICA_PATIENCE: u32 = 4;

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

    pub(super) fn probed(&mut self, now: Clocks, kind: ProbeKind, took: Duration, error: Option<String>) {
        // While a change of accounts waits for its acknowledgement nobody can log in (MySQL); the replicas are to blame.
        let excused = kind == ProbeKind::Connect && self.sync.is_standing();
        self.health.note(kind, now, took, error.filter(|_| !excused));
    }

    /// How long this member has been primary; for ever, if its agent has started since.
    pub(super) fn age(&self, now: Clocks) -> Duration {
        let newest = self.record.appointed.as_ref().is_some_and(|(epoch, _)| *epoch == self.state.epoch);
        self.appointed_at.filter(|_| newest).map_or(Duration::MAX, |at| now.at_least_since(at))
    }

    /// A primary that is sick for longer than the health budget gives its epoch up at once instead of waiting for the lease
    /// to run out; a sick replica is restarted, later.
    pub(super) fn watch_health(&mut self, now: Clocks) {
        let budget = Duration::from_millis(self.state.settings.health_budget_ms);
        // What has parted and is to be copied may never have let anybody in.
        let closed = self.reclone.parted && self.status.is_none();
        if self.state.paused || self.supervisor.is_none() || closed {
            return;
        }
        let is_stalled = self.health.is_stalled(now, budget);
        let patience = match &self.server {
            Server::Up(What::Serving(_)) if is_stalled => self.state.stall_patience(),
            Server::Up(What::Serving(_)) => self.state.health_patience(self.age(now)),
            Server::Up(What::Following { .. } | What::Found | What::Detached | What::Frozen(..)) if self.op.is_none() => {
                (budget * REPLICA_PATIENCE).max(self.state.health_patience(Duration::ZERO))
            }
            _ => return,
        };
        if let Some(reason) = self.health.overdue(now, patience) {
            let why = if is_stalled {
                Reason::ServerStalled.tag(format!("{STALLED}: {reason}"))
            } else {
                format!("{UNHEALTHY}: {reason}")
            };
            self.doom(&Reason::ServerUnhealthy.tag(why));
        }
    }
}
