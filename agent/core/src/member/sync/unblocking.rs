//! Lets commits return in `strict` mode when the sync set has failed, but another replica is healthy.
//!
//! Every other change of the set is confirmed by an acknowledgement, which only this change can provide. It is safe without one:
//! each member that is added raises the number of answers that a failover needs by one, so the old members' answers still count.

use super::{Member, Progress, SyncOp};
use crate::ids::Epoch;
use crate::settings::Durability;
use crate::state::SyncMode;
use crate::time::Clocks;

impl Member {
    /// Returns whether it has started a change.
    pub(super) fn unblock_commits(&mut self, now: Clocks, epoch: Epoch) -> bool {
        let sync = &self.state.sync;
        let is_strict = self.state.settings.durability == Durability::Strict && sync.mode == SyncMode::Sync;
        let lacks_acks = !self.has_enough_acks(&sync.members, sync.required_acks) || self.are_acks_stalled(now);
        if !is_strict || sync.required_acks == 0 || !lacks_acks {
            return false;
        }
        // The limit on the size of the set does not apply.
        let joiners = self.join_candidates(now, epoch, 0, Progress::Behind);
        // A restarted agent must void its predecessor's proposals first: one of them may complete an eviction.
        if !joiners.is_empty() || self.sync.needs_barrier_commit {
            let (members, acks, floor) =
                (sync.members.iter().copied().chain(joiners).collect(), sync.required_acks, sync.floor.clone());
            // The minimum promotion position stays, and with it the losses that it covers.
            self.sync.reboot_losses.clone_from(&sync.recalled);
            self.propose_sync(now, SyncMode::Sync, members, acks, floor, false);
            return true;
        }
        // An eviction cannot be completed now, so call it off.
        let mut locked = self.sync.excluded.keys().chain(&self.sync.maybe_locked);
        let member = locked.find(|member| sync.members.contains(member)).copied();
        let member = member.filter(|_| self.sync.accounts_not_before.is_none_or(|at| now.raw >= at.raw));
        member.map(|member| self.start_sync_op(SyncOp::Include(member))).is_some()
    }
}
