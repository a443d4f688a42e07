//! Lets commits return without degrading when the sync set has failed, but another replica is healthy.
//!
//! Every other change of the set is confirmed by an acknowledgement, which only this change can provide. It is safe without one:
//! each member that is added raises the number of answers that a failover needs by one, so the old members' answers still count.

use super::{Member, Progress, Step, SyncOp};
use crate::ids::Epoch;
use crate::settings::Durability;
use crate::state::SyncMode;
use crate::time::Clocks;

impl Member {
    /// Returns whether it has started a change.
    pub(super) fn unblock_commits(&mut self, now: Clocks, epoch: Epoch) -> bool {
        self.add_unconfirmed(now, epoch) || self.call_off_eviction(now)
    }

    /// Adds the replicas that stream to a set that has failed. Returns whether it has proposed a change.
    pub(super) fn add_unconfirmed(&mut self, now: Clocks, epoch: Epoch) -> bool {
        let sync = &self.state.sync;
        if !self.has_set_failed(now) || sync.floor.is_none() || sync.version < self.sync.committed_version {
            return false;
        }
        let is_strict = self.state.settings.durability == Durability::Strict;
        // A primary that may degrade neither waits for a backlog nor exceeds the limit on the size of the set.
        let (size, min_progress) = if is_strict { (0, Progress::Behind) } else { (sync.members.len(), Progress::Received) };
        let joiners = self.join_candidates(now, epoch, size, min_progress);
        // A restarted agent must void its predecessor's proposals first: one of them may complete an eviction.
        if joiners.is_empty() && !(is_strict && self.sync.needs_barrier_commit) {
            return false;
        }
        let (members, acks, floor) =
            (sync.members.iter().copied().chain(joiners).collect(), sync.required_acks, sync.floor.clone());
        // The minimum promotion position stays, and with it the losses that it covers.
        self.sync.reboot_losses.clone_from(&sync.recalled);
        // A confirmation that still runs is for a set without the new members.
        self.sync.step = Step::Idle;
        self.sync.restart_timers(now);
        self.propose_sync(now, SyncMode::Sync, members, acks, floor, false);
        true
    }

    /// In `strict` mode, an eviction cannot be completed without an acknowledgement.
    fn call_off_eviction(&mut self, now: Clocks) -> bool {
        if self.state.settings.durability != Durability::Strict || !self.has_set_failed(now) {
            return false;
        }
        let mut locked = self.sync.excluded.keys().chain(&self.sync.maybe_locked);
        let member = locked.find(|member| self.state.sync.members.contains(member)).copied();
        let member = member.filter(|_| self.sync.accounts_not_before.is_none_or(|at| now.raw >= at.raw));
        member.map(|member| self.start_sync_op(SyncOp::Include(member))).is_some()
    }

    /// Whether commits need acknowledgements that the set does not give.
    fn has_set_failed(&self, now: Clocks) -> bool {
        let sync = &self.state.sync;
        let must_wait = self.state.settings.durability != Durability::Async && sync.mode == SyncMode::Sync;
        let lacks_acks = !self.has_enough_acks(&sync.members, sync.required_acks) || self.are_acks_stalled(now);
        must_wait && sync.required_acks > 0 && lacks_acks
    }
}
