//! Decides when to degrade synchronous replication, and how to restore it.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Member, Progress, Step, SyncOp};
use crate::ids::{Epoch, MemberId};
use crate::position::Position;
use crate::settings::Durability;
use crate::state::SyncMode;
use crate::time::Clocks;

/// Longest wait for a replica that says that it is receiving a transaction: its disk may hang.
const RECEIVE_MAX: Duration = Duration::from_secs(60);
/// A new primary is left alone for so long.
const SETTLE: Duration = Duration::from_secs(1);

// === impl Member ===

impl Member {
    pub(super) fn has_enough(&self, set: &BTreeSet<MemberId>, acks: u32) -> bool {
        let live = set.iter().filter(|member| self.sync.streams(**member, true)).count();
        live as u64 >= u64::from(acks)
    }

    pub(in crate::member) fn commits_wait_for_nobody(&self) -> bool {
        self.sync.running.is_none() && self.sync.rule.unwrap_or(self.state.sync.required_acks) == 0
    }

    /// What a replica cannot apply it acknowledges all the same, and no failover can count on it. It is copied anew once it has left
    /// the set; here nobody could go on without it, and nobody comes.
    fn depends_on_parted(&self, now: Clocks, set: &BTreeSet<MemberId>, acks: u32) -> bool {
        let parted = |member: &MemberId| self.sync.peer(*member, now).is_some_and(|peer| peer.wants_reclone);
        let live: Vec<&MemberId> = set.iter().filter(|member| self.sync.streams(**member, true)).collect();
        let comes = self.others().difference(set).any(|member| self.sync.peer(*member, now).is_some());
        live.len() as u64 <= u64::from(acks) && live.into_iter().any(parted) && !comes
    }

    /// Attached replicas that do not answer are as good as none (a connection into the void looks well for long). One that is in
    /// the middle of a large transaction answers when it has all of it.
    pub(super) fn is_stalled(&self, now: Clocks) -> bool {
        let patience = Duration::from_millis(self.state.settings.sync.degrade_after_ms);
        let set = &self.state.sync;
        let receive = set.members.iter().filter(|member| self.sync.peer(**member, now).is_some_and(|peer| peer.receives));
        let stood = self.sync.stalled_since.map_or(Duration::ZERO, |since| now.at_least_since(since));
        stood >= RECEIVE_MAX || (stood >= patience && (receive.count() as u64) < u64::from(set.required_acks))
    }

    /// Too few replicas could acknowledge for too long: commit `Degraded`, then release.
    pub(super) fn degrade_in_time(&mut self, now: Clocks, set: BTreeSet<MemberId>, required: u32) {
        let stalled = self.sync.stalled_since;
        let since = self.sync.too_few_since.get_or_insert_with(|| stalled.unwrap_or(now)).or_later(self.sync.excused);
        let alone = !self.sync.accompanied && self.state.primary.as_ref().is_some_and(|primary| primary.alone);
        let patience = Duration::from_millis(if alone { 0 } else { self.state.settings.sync.degrade_after_ms });
        if now.at_least_since(since) >= patience && self.state.settings.durability == Durability::Sync && required > 0 {
            self.sync.to_cut = set.iter().filter(|member| self.sync.streams(**member, true)).copied().collect();
            self.propose_sync(now, SyncMode::Degraded, set, required, None, true);
        }
    }

    /// Nothing may rest on accounts that cannot be changed now; but writes must not hang for them.
    pub(super) fn degrade_at_least(&mut self, now: Clocks) {
        let (set, required) = (self.state.sync.members.clone(), self.state.sync.required_acks);
        let released = self.sync.rule == Some(0) || self.state.settings.durability != Durability::Sync;
        match self.state.sync.mode {
            SyncMode::Sync if !self.has_enough(&set, required) || self.is_stalled(now) => {
                self.degrade_in_time(now, set, required);
            }
            // A predecessor may have died between the commit and the release.
            SyncMode::Degraded if !released => self.propose_sync(now, SyncMode::Degraded, set, required, None, true),
            _ => self.sync.too_few_since = None,
        }
    }

    /// `Sync`: degrade, evict, add.
    pub(super) fn keep_sync(&mut self, now: Clocks, epoch: Epoch) {
        let required = self.state.sync.required_acks;
        let set = self.state.sync.members.clone();
        let stuck = self.state.settings.durability == Durability::Sync && self.depends_on_parted(now, &set, required);
        if !self.has_enough(&set, required) || self.is_stalled(now) || stuck {
            self.degrade_in_time(now, set, required);
            return;
        }
        self.sync.too_few_since = None;
        self.sync.accompanied |= required > 0;
        if required == 0 {
            self.begin_to_wait(now, epoch, set);
            return;
        }
        if self.state.wanted_acks() == 0 && self.state.settings.durability == Durability::Sync {
            // Nobody stays to wait for.
            self.propose_sync(now, SyncMode::Degraded, set, required, None, true);
            return;
        }
        // A lowered wish is committed first, then put on the server; after an adoption what the server waits for is not known.
        if self.sync.rule.is_none_or(|rule| rule > required) {
            self.sync_op(SyncOp::SetRule { required_acks: required });
            return;
        }
        if let Some(member) = self.to_evict(now, epoch, &set, required) {
            self.exclude(member);
            return;
        }
        if !self.sync.named.is_empty() && self.sync.named != self.others() {
            // Members came or went. Who is named and not in the set cannot acknowledge, so naming more is safe.
            self.sync_op(SyncOp::SetRule { required_acks: required });
            return;
        }
        let narrower: BTreeSet<MemberId> =
            set.iter().filter(|member| !self.sync.excluded.contains_key(member)).copied().collect();
        let wanted = self.state.wanted_acks().max(1);
        if narrower != set && narrower.len() as u64 >= u64::from(required) {
            self.sync.step = Step::Prove { members: narrower, acks: required };
            return;
        }
        // In `strict` nobody could join any more once the others are gone.
        let strict = self.state.settings.durability == Durability::Strict;
        let least = if strict { Progress::Behind } else { Progress::Applied };
        let mut wider = set.clone();
        wider.extend(self.joiners(now, epoch, set.len(), least));
        // A replica acknowledges only once it is in the committed set. A rule that counted on a joiner would block all commits.
        let acks = if self.has_enough(&set, wanted) { wanted } else { required };
        if acks > required {
            self.sync.step = Step::Prove { members: wider, acks };
            self.sync_op(SyncOp::SetRule { required_acks: acks });
        } else if wider != set || acks < required || self.lacks_floor(now) || self.has_forgetful(&set) {
            // Wider, or fewer acknowledgements: Raft first. The rule is in force as it is; the floor is read under it.
            self.sync.step = Step::Prove { members: wider, acks };
        }
    }

    /// A replica of the set does not count, for its machine has lost its memory: a new floor makes that good.
    fn has_forgetful(&self, set: &BTreeSet<MemberId>) -> bool {
        let recalled = &self.state.sync.recalled;
        self.sync.told_losses().iter().any(|(member, loss)| set.contains(member) && recalled.get(member) != Some(loss))
    }

    /// PostgreSQL: by a floor on the newest timeline a former primary sees at once that its own history has parted. Not while everybody
    /// comes back.
    fn lacks_floor(&self, now: Clocks) -> bool {
        let settled = self.serving_since.is_some_and(|since| now.at_least_since(since) > SETTLE);
        let floor = self.state.sync.floor.as_ref().and_then(Position::timeline);
        settled && floor.is_some_and(|floor| self.state.timeline().is_some_and(|newest| floor < newest))
    }

    /// The cluster began with this member alone, and others have come. Their receivers must be on before a commit waits for
    /// them: as after `Degraded`, which is what it has been so far.
    fn begin_to_wait(&mut self, now: Clocks, epoch: Epoch, mut members: BTreeSet<MemberId>) {
        let acks = self.state.wanted_acks();
        members.extend(self.joiners(now, epoch, members.len(), Progress::Received));
        if acks > 0 && members.len() as u64 >= u64::from(acks) {
            self.propose_sync(now, SyncMode::Degraded, members, acks, None, false);
        }
    }

    /// Back to `Sync`: members, receivers, rule, marker and floor, commit.
    pub(super) fn recover_sync(&mut self, now: Clocks, epoch: Epoch) {
        let acks = self.state.wanted_acks();
        self.sync.too_few_since = None;
        if let Some(member) = self.sync.to_cut.pop_first() {
            self.sync.attached.remove(&member);
            self.exclude(member);
            return;
        }
        let set = &self.state.sync.members;
        if acks == 0 {
            let rest: BTreeSet<MemberId> = set.difference(&self.state.retiring).copied().collect();
            if rest != *set && self.state.sync.mode == SyncMode::Degraded {
                self.propose_sync(now, SyncMode::Degraded, rest, 0, None, true);
            }
            return;
        }
        let in_set: BTreeSet<MemberId> = set.iter().filter(|member| self.sync.streams(**member, false)).copied().collect();
        let mut members = in_set;
        members.retain(|member| !self.leaves(*member, now) && !self.opens(*member, now));
        let joiners = self.joiners(now, epoch, members.len(), Progress::Received);
        members.extend(joiners);
        if self.sync.knows_little() {
            return;
        }
        // Who lacks much would have every commit wait for all of it.
        let ready = members.iter().filter(|member| self.sync.progress(**member, now) >= Some(Progress::Received)).count();
        if (ready as u64) < u64::from(acks) {
            let leavers: BTreeSet<MemberId> = set.iter().filter(|member| self.leaves(**member, now)).copied().collect();
            // A predecessor may have died between the commit and the release.
            let unreleased = self.sync.rule != Some(0) && self.state.settings.durability == Durability::Sync;
            if (unreleased || !leavers.is_empty()) && self.state.sync.mode == SyncMode::Degraded {
                let rest: BTreeSet<MemberId> = set.difference(&leavers).copied().collect();
                self.propose_sync(now, SyncMode::Degraded, rest, acks, None, true);
            }
            return;
        }
        let strict = self.state.settings.durability == Durability::Strict;
        if members != *set || (self.state.sync.mode == SyncMode::Async && !strict) {
            let mode = if strict { self.state.sync.mode } else { SyncMode::Degraded };
            self.propose_sync(now, mode, members, acks, None, false);
            return;
        }
        if let Some(member) = self.loose_outsider(now) {
            self.exclude(member);
            return;
        }
        if members.iter().all(|member| self.sync.streams(*member, true)) {
            self.sync.step = Step::Prove { members, acks };
            self.sync_op(SyncOp::SetRule { required_acks: acks });
        }
    }
}
