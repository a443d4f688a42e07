//! Drives a replica's receiver, and tracks whether it is in the sync set, the replicas that may acknowledge commits.

use super::backoff::BACK_OFF_MAX;
use super::silent_primary::ReceiverStep;
use super::{Goal, Member, Op, RunningOp, Server, ServerMode};
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::time::Clocks;

/// With more apply lag than this, reconfiguring the receiver is postponed.
const RECONFIGURE_MAX_LAG_MS: u64 = 2000;

impl Member {
    pub(super) fn next_op_of_replica(&mut self, epoch: Epoch, primary: MemberId, mode: &ServerMode, now: Clocks) -> Option<Op> {
        if !self.is_durable(self.goal_seq) || !self.knows_sync_set() {
            return None;
        }
        // Wait until Raft has applied the state of `epoch` here. That epoch may have undone an in-place restore, and this
        // member still has the pre-restore data.
        if !self.record.kept.is_empty() && self.state.epoch < epoch {
            return None;
        }
        if self.reclone.reason.is_some() {
            return self.may_reclone(now).then(|| self.reclone_from(primary));
        }
        let acknowledges = self.in_sync_set(epoch);
        let unsynced = self.may_skip_fsync()?;
        let desired = ServerMode::Following { epoch, primary, acknowledges, unsynced };
        if *mode != desired {
            let backing_off = self.follow_not_before.is_some_and(|at| now.raw < at.raw);
            // A receiver that already followed this epoch is only reconfigured. Its history need not be compared with the
            // primary's again.
            let followed = matches!(mode, ServerMode::Following { epoch: current, primary: upstream, .. } if *current == epoch && *upstream == primary);
            if !followed && !self.verify_history(epoch, mode) {
                return None;
            }
            let min_position = || self.state.sync.floor.clone().filter(|_| self.state.epoch == epoch);
            let primary_holds = if followed { None } else { self.primary_min_position.clone().or_else(min_position) };
            let mine = match mode {
                ServerMode::Frozen(_, frozen) => Some(frozen.position.clone()),
                _ => None,
            };
            return (!backing_off).then_some(Op::Follow { primary, acknowledges, unsynced, primary_holds, mine });
        }
        let restart = Op::Follow { primary, acknowledges, unsynced, primary_holds: None, mine: None };
        match self.receiver_step(now) {
            Some(ReceiverStep::Pause) => return Some(Op::PauseReceiver),
            Some(ReceiverStep::StayPaused) => return None,
            Some(ReceiverStep::Resume) => return Some(restart),
            None => {}
        }
        // Reconfiguring first applies the backlog and receives nothing meanwhile, so postpone it while the replica lags.
        let may_pause = self.status.as_ref().is_none_or(|(_, facts)| !facts.streams() || facts.lag_ms < RECONFIGURE_MAX_LAG_MS);
        // An applier stopped by an error never catches up, so on MariaDB do not wait for it.
        let has_error = self.facts().is_some_and(|facts| !facts.error.is_empty());
        if (may_pause || (has_error && self.config.engine == EngineKind::Mariadb)) && std::mem::take(&mut self.reset_receiver) {
            return Some(restart);
        }
        let facts = &self.status.as_ref()?.1;
        let (streams, closed, diverged) = (facts.streams(), !facts.open, facts.diverged);
        // Restart a stopped applier, because the cause (a full disk) may be gone and nothing else restarts it. Also restart after
        // the primary's certificate has changed.
        let needs_restart = (facts.outdated && may_pause) || (streams && !facts.error.is_empty() && !diverged);
        let stopped = facts.receiver.is_none();
        if needs_restart && self.follow_not_before.is_none_or(|at| now.raw >= at.raw) {
            self.follow_not_before = Some(now.plus(BACK_OFF_MAX));
            return Some(restart);
        }
        // A command that the previous agent process sent before it died can take effect late, and turn acknowledgements back on.
        // Turn them off, or the primary would lock this replica out at every connect.
        if facts.acknowledges && !acknowledges && self.disable_acks_not_before.is_none_or(|at| now.raw >= at.raw) {
            self.disable_acks_not_before = Some(now.plus(BACK_OFF_MAX));
            return Some(restart);
        }
        if !stopped || diverged {
            self.receiver_stopped_at = None;
        } else if now.at_least_since(*self.receiver_stopped_at.get_or_insert(now)) >= BACK_OFF_MAX {
            // An operator stopped the receiver, or a delayed command of the previous agent process did.
            return Some(restart);
        }
        let backing_off = self.admit_not_before.is_some_and(|at| now.raw < at.raw);
        (streams && closed && !backing_off && !self.refuses_logins()).then_some(Op::Admit)
    }

    /// Whether this server's transactions survived every primary change that it missed. If not, requests a reclone. Also `false`
    /// while the answer is unknown.
    ///
    /// No check is needed if `epoch` directly follows `record.received`. The member has then missed no primary, so comparing its
    /// position with the new primary's reveals any divergence.
    fn verify_history(&mut self, epoch: Epoch, mode: &ServerMode) -> bool {
        let received = self.record.received.unwrap_or_default();
        if self.config.engine != EngineKind::Mariadb || !self.record.has_data || epoch <= received.next() {
            return true;
        }
        let local = match mode {
            ServerMode::Frozen(_, local) => Some(&local.position),
            _ => self.facts().map(|facts| &facts.position),
        };
        let Some(local) = local.filter(|_| self.state.epoch >= epoch) else { return false };
        if self.state.beginnings.survived_failovers(received, local) {
            // Persist the result before any transaction of `epoch` arrives. Once the position includes one, the check cannot be
            // repeated.
            self.goal_seq = self.persist(|record| record.received = Some(epoch));
        } else {
            let reason = format!("its position {local} has diverged from at least one primary since {received}");
            self.mark_diverged(reason);
        }
        false
    }

    /// Persists a newer sync set version before anything relies on it. A primary need not do so: it proposes every sync set
    /// itself, and after a restart its agent first commits a new version to Raft.
    pub(super) fn persist_sync_version(&mut self) {
        let known = self.known_sync_version();
        if !matches!(self.goal, Goal::Serve { .. }) && known > self.record.sync_version {
            self.sync_version_seq = self.persist(|record| record.sync_version = known);
        }
    }

    /// Whether the known sync set is safe to use. Its version must be durable, and no older than the one used before an agent
    /// restart.
    pub(super) fn knows_sync_set(&self) -> bool {
        self.known_sync_version() >= self.record.sync_version && self.is_durable(self.sync_version_seq)
    }

    /// Records which sync set version the receiver is configured for, once no running operation can change that.
    pub(super) fn update_receiver_sync_version(&mut self) {
        let settled = match (&self.server, &self.running_op) {
            // A server that is starting, cloning or rewinding acknowledges nothing. Report that now to avoid a deadlock: these
            // operations wait for the primary, which unlocks an excluded member's replication account only after this report.
            (Server::Down { .. }, Some(RunningOp { op: Op::Start | Op::Reclone { .. }, .. })) => true,
            (_, Some(_)) => false,
            (Server::Down { .. } | Server::Up(ServerMode::Detached | ServerMode::Frozen(..)), None) => true,
            (Server::Up(ServerMode::Following { epoch, acknowledges, .. }), None) => {
                *acknowledges == self.in_sync_set(*epoch) && self.status.is_some()
            }
            _ => false,
        };
        if settled && self.knows_sync_set() {
            self.receiver_sync_version = self.known_sync_version();
        }
    }

    /// Whether this member may acknowledge in `epoch`, according to the cluster state or to an order with a newer sync set.
    pub(super) fn in_sync_set(&self, epoch: Epoch) -> bool {
        match self.sync_set_from_order {
            Some((order_epoch, version, is_member))
                if order_epoch == epoch && (self.state.epoch < epoch || version > self.state.sync.version) =>
            {
                is_member
            }
            _ => self.state.epoch == epoch && self.state.sync.members.contains(&self.config.id),
        }
    }
}
