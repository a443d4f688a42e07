//! Drives a replica's receiver, and tracks the sync set under which it acknowledges.

use super::backoff::BACK_OFF_MAX;
use super::silent_primary::ReceiverStep;
use super::{Goal, Member, Op, RunningOp, Server, What};
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::time::Clocks;

/// A replica that lags by more goes on receiving until it does not.
const PAUSE_MAX_MS: u64 = 2000;

// === impl Member ===

impl Member {
    pub(super) fn next_op_of_replica(&mut self, epoch: Epoch, primary: MemberId, what: &What, now: Clocks) -> Option<Op> {
        if !self.is_durable(self.goal_seq) || !self.knows_sync_set() {
            return None;
        }
        // Whose data count in that epoch stands in the state: it may be those that this member keeps.
        if !self.record.kept.is_empty() && self.state.epoch < epoch {
            return None;
        }
        if self.reclone.wanted.is_some() {
            return self.may_reclone(now).then(|| self.reclone_from(primary));
        }
        let acknowledges = self.in_sync_set(epoch);
        let unsynced = self.may_be_unsynced()?;
        let wanted = What::Following { epoch, primary, acknowledges, unsynced };
        if *what != wanted {
            let waits = self.follow_not_before.is_some_and(|at| now.raw < at.raw);
            // A receiver that followed this epoch before is only set up anew: there is nothing to compare.
            let followed = matches!(what, What::Following { epoch: of, primary: whom, .. } if *of == epoch && *whom == primary);
            if !followed && !self.is_of_this_history(epoch, what) {
                return None;
            }
            let floor = || self.state.sync.floor.clone().filter(|_| self.state.epoch == epoch);
            let primary_holds = if followed { None } else { self.primary_holds.clone().or_else(floor) };
            let mine = match what {
                What::Frozen(_, held) => Some(held.position.clone()),
                _ => None,
            };
            return (!waits).then_some(Op::Follow { primary, acknowledges, unsynced, primary_holds, mine });
        }
        let again = Op::Follow { primary, acknowledges, unsynced, primary_holds: None, mine: None };
        match self.receiver_step(now) {
            Some(ReceiverStep::Pause) => return Some(Op::PauseReceiver),
            Some(ReceiverStep::StayPaused) => return None,
            Some(ReceiverStep::Resume) => return Some(again),
            None => {}
        }
        // Before its receiver is set up anew, all that came is applied: one that lags would receive nothing meanwhile.
        let may_pause = self.status.as_ref().is_none_or(|(_, facts)| !facts.streams() || facts.lag_ms < PAUSE_MAX_MS);
        // A stopped applier never catches up.
        let has_error = self.facts().is_some_and(|facts| !facts.error.is_empty());
        if (may_pause || (has_error && self.config.engine == EngineKind::Mariadb)) && std::mem::take(&mut self.follow_anew) {
            return Some(again);
        }
        let facts = &self.status.as_ref()?.1;
        let (streams, closed, diverged) = (facts.streams(), !facts.open, facts.diverged);
        // It receives and does not apply: what stopped it (a full disk) may have passed, and nobody else starts it again. Or its primary is
        // known by another certificate by now.
        let stands = (facts.outdated && may_pause) || (streams && !facts.error.is_empty() && !diverged);
        let stopped = facts.receiver.is_none();
        if stands && self.follow_not_before.is_none_or(|at| now.raw >= at.raw) {
            self.follow_not_before = Some(now.plus(BACK_OFF_MAX));
            return Some(again);
        }
        // A dead agent's delayed command can turn acknowledgements back on. The primary locks such a replica out at every connect.
        if facts.acknowledges && !acknowledges && self.disable_acks_not_before.is_none_or(|at| now.raw >= at.raw) {
            self.disable_acks_not_before = Some(now.plus(BACK_OFF_MAX));
            return Some(again);
        }
        if !stopped || diverged {
            self.unheard_since = None;
        } else if now.at_least_since(*self.unheard_since.get_or_insert(now)) >= BACK_OFF_MAX {
            // Somebody stopped it: a person, or a dead agent whose last words the server was slow to obey.
            return Some(again);
        }
        let waits = self.admit_not_before.is_some_and(|at| now.raw < at.raw);
        (streams && closed && !waits && !self.refuses_logins()).then_some(Op::Admit)
    }

    /// Whether what this server holds was kept by all primaries that it has missed. Where it has not, it is to be copied; `false` as
    /// well while that is not known.
    ///
    /// The one after the newest that it knows it need not have missed: histories that part there are told apart by their positions.
    fn is_of_this_history(&mut self, epoch: Epoch, what: &What) -> bool {
        let received = self.record.received.unwrap_or_default();
        if self.config.engine != EngineKind::Mariadb || !self.record.has_data || epoch <= received.next() {
            return true;
        }
        let held = match what {
            What::Frozen(_, held) => Some(&held.position),
            _ => self.facts().map(|facts| &facts.position),
        };
        let Some(held) = held.filter(|_| self.state.epoch >= epoch) else { return false };
        if self.state.beginnings.kept(received, held) {
            // Before anything of this epoch comes: afterwards nobody could tell.
            self.goal_seq = self.persist(|record| record.received = Some(epoch));
        } else {
            let reason = format!("its position {held} has diverged from at least one primary since {received}");
            self.has_parted(reason);
        }
        false
    }

    /// A newer sync set is durable before anything rests on it. (Who serves makes the sets itself; its next agent commits one of
    /// its own before it goes by any.)
    pub(super) fn note_version(&mut self) {
        let known = self.known_sync_version();
        if !matches!(self.goal, Goal::Serve { .. }) && known > self.record.sync_version {
            self.version_seq = self.persist(|record| record.sync_version = known);
        }
    }

    /// Whether the sync set may be gone by: not after a restart, before the state is as new again as what was gone by, and not
    /// before the disk has its version.
    pub(super) fn knows_sync_set(&self) -> bool {
        self.known_sync_version() >= self.record.sync_version && self.is_durable(self.version_seq)
    }

    /// The receiver is set up by the newest sync set only once no operation is left to do it.
    pub(super) fn note_receiver(&mut self) {
        let settled = match (&self.server, &self.op) {
            // Whatever a start, a copy or a rewind receives, it acknowledges nothing. A primary that has shut this member out meanwhile
            // waits for that word, and they wait for the primary.
            (Server::Down { .. }, Some(RunningOp { op: Op::Start | Op::Reclone { .. }, .. })) => true,
            (_, Some(_)) => false,
            (Server::Down { .. } | Server::Up(What::Detached | What::Frozen(..)), None) => true,
            (Server::Up(What::Following { epoch, acknowledges, .. }), None) => {
                *acknowledges == self.in_sync_set(*epoch) && self.status.is_some()
            }
            _ => false,
        };
        if settled && self.knows_sync_set() {
            self.receiver_version = self.known_sync_version();
        }
    }

    /// Whether this member may acknowledge in `epoch`: by the state, or by an order that knows a newer sync set.
    pub(super) fn in_sync_set(&self, epoch: Epoch) -> bool {
        match self.sync_hint {
            Some((hinted, version, flag))
                if hinted == epoch && (self.state.epoch < epoch || version > self.state.sync.version) =>
            {
                flag
            }
            _ => self.state.epoch == epoch && self.state.sync.members.contains(&self.config.id),
        }
    }
}
