//! Decides which replicas join and leave the sync set.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{MARIADB_SET_MAX, Member, Progress, SyncOp};
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::settings::Durability;
use crate::state::SyncMode;
use crate::time::Clocks;

// === impl Member ===

impl Member {
    /// A member that must not stay in the set: to be copied anew, or to be removed from the cluster.
    pub(super) fn leaves(&self, member: MemberId, now: Clocks) -> bool {
        self.state.retiring.contains(&member) || self.sync.peer(member, now).is_some_and(|peer| peer.wants_reclone)
    }

    /// Whether some of the member's rows are known to be wrong, so that no failover should have to take it. In `strict` it stays all the
    /// same: nobody could join any more once the others are gone.
    fn stands_back(&self, member: MemberId, now: Clocks) -> bool {
        self.state.settings.durability != Durability::Strict && self.sync.peer(member, now).is_some_and(|peer| peer.wrong)
    }

    /// A server that is being started may receive already (PostgreSQL), and nobody can ask it what it holds: no failover could count on
    /// it.
    pub(super) fn opens(&self, member: MemberId, now: Clocks) -> bool {
        self.sync.peer(member, now).is_some_and(|peer| peer.position.is_none() && !peer.acknowledges)
    }

    pub(super) fn exclude(&mut self, member: MemberId) {
        // A member of the set comes back once it has seen the next version; a stranger's exclusion makes no next version.
        let version = self.state.sync.version;
        let outside = !self.state.sync.members.contains(&member);
        self.sync.excluded.insert(member, if outside { version.saturating_sub(1) } else { version });
        // What was polled before the exclusion must not count after it.
        self.sync.attached.remove(&member);
        self.sync_op(SyncOp::Exclude(member));
    }

    /// A replica outside the set that is able to acknowledge is shut out at once: the server counts whoever answers.
    pub(super) fn exclude_stranger(&mut self) -> bool {
        let stranger = |member: &MemberId| {
            let outside = !self.state.sync.members.contains(member) && !self.sync.excluded.contains_key(member);
            outside && self.sync.attached.get(member).is_some_and(|(replica, _)| replica.acknowledges)
        };
        let Some(member) = self.sync.attached.keys().find(|member| stranger(member)).copied() else { return false };
        self.exclude(member);
        true
    }

    /// A member that was removed from the cluster is locked out for good: its server may run on without its agent.
    pub(super) fn exclude_removed(&mut self) -> bool {
        let Some(member) = self.sync.met.iter().find(|member| !self.state.members.contains_key(*member)).copied() else {
            return false;
        };
        self.sync.met.remove(&member);
        self.sync.unknown.remove(&member);
        self.exclude(member);
        true
    }

    /// Lets a member attach again: one of the set whose lock is not known; an excluded one once it is out of the set and has
    /// seen that it is.
    pub(super) fn readmit(&mut self, now: Clocks) -> bool {
        // A member that was removed stays out.
        self.sync.excluded.retain(|member, _| self.state.members.contains_key(member));
        let in_set = |member: &MemberId| self.state.sync.members.contains(member);
        let seen = |member: &MemberId, version: u64| {
            self.sync.peer(*member, now).is_some_and(|peer| peer.sync_version >= version && !peer.acknowledges)
        };
        let newest = self.state.sync.version;
        let doubtful = self.sync.unknown.iter().find(|member| in_set(member) || seen(member, newest));
        let excluded = self.sync.excluded.iter().find(|(member, version)| !in_set(member) && seen(member, **version + 1));
        // Excluded for an eviction that was overtaken by `Degraded`: it still is in the set, so it may acknowledge.
        let kept = self.state.sync.mode != SyncMode::Sync;
        let locked_in = self.sync.excluded.keys().find(|member| kept && in_set(member));
        let Some(member) = doubtful.or_else(|| excluded.map(|(member, _)| member)).or(locked_in).copied() else { return false };
        self.sync_op(SyncOp::Include(member));
        true
    }

    /// A member outside the set whose receiver is not known to be off: it must not come back and acknowledge alone.
    pub(super) fn loose_outsider(&self, now: Clocks) -> Option<MemberId> {
        let newest = self.state.sync.version;
        let tied = |id: &MemberId| {
            let out = self.sync.peer(*id, now).is_some_and(|peer| peer.sync_version >= newest && !peer.acknowledges);
            out || self.sync.excluded.contains_key(id)
        };
        let outside = self.state.databases().map(|(id, _)| id);
        outside.filter(|id| *id != self.config.id && !self.state.sync.members.contains(id)).find(|id| !tied(id))
    }

    /// Replicas that follow this epoch, are well, have come so far at least, and are not in the set.
    pub(super) fn joiners(&self, now: Clocks, epoch: Epoch, size: usize, least: Progress) -> Vec<MemberId> {
        let limit = if self.config.engine == EngineKind::Mariadb { MARIADB_SET_MAX.saturating_sub(size) } else { usize::MAX };
        let fits = |id: &MemberId| {
            let follows = self.sync.peer(*id, now).is_some_and(|peer| peer.followed == epoch && !peer.wants_reclone);
            follows
                && !self.opens(*id, now)
                && self.sync.progress(*id, now) >= Some(least)
                && !self.sync.excluded.contains_key(id)
        };
        let outside = self
            .state
            .staying_databases()
            .filter(|(id, info)| *id != self.config.id && !info.tags.nosync && !self.state.sync.members.contains(id))
            .map(|(id, _)| id);
        let (wrong, right): (Vec<MemberId>, Vec<MemberId>) = outside.filter(fits).partition(|id| self.stands_back(*id, now));
        // Better a spare that is chosen last than none.
        let lacking = (self.needed() + 1).saturating_sub(size + right.len());
        right.into_iter().chain(wrong.into_iter().take(lacking)).take(limit).collect()
    }

    /// A member that was absent for too long or must be copied anew, if the rest suffices; one with wrong rows, if another is to spare.
    pub(super) fn to_evict(&self, now: Clocks, epoch: Epoch, set: &BTreeSet<MemberId>, required: u32) -> Option<MemberId> {
        let patience = Duration::from_millis(self.state.settings.sync.evict_after_ms);
        let absent =
            |member: &MemberId| self.sync.missing.get(member).is_some_and(|since| now.at_least_since(*since) >= patience);
        let rest = |gone: &MemberId| set.iter().filter(|member| *member != gone && self.sync.streams(**member, true)).count();
        // Who would come into its place.
        let come = || {
            let joiners = self.joiners(now, epoch, set.len() - 1, Progress::Applied);
            joiners.into_iter().filter(|member| !self.stands_back(*member, now)).count()
        };
        let goes = |member: &MemberId| {
            let must = absent(member) || self.leaves(*member, now);
            must || (self.stands_back(*member, now) && rest(member) + come() > self.needed())
        };
        let suffices = |member: &MemberId| rest(member) as u64 >= u64::from(required);
        set.iter().copied().find(|member| !self.sync.excluded.contains_key(member) && suffices(member) && goes(member))
    }

    /// So many replicas must be able to acknowledge; one more is a spare.
    fn needed(&self) -> usize {
        self.state.wanted_acks().max(1) as usize
    }

    pub(super) fn note_missing(&mut self, now: Clocks) {
        // A member that comes back into the set has a new start: what it missed before counts no more.
        let set = &self.state.sync.members;
        self.sync.missing.retain(|member, _| set.contains(member));
        for member in &self.state.sync.members {
            if self.sync.streams(*member, true) {
                self.sync.missing.remove(member);
            } else {
                self.sync.missing.entry(*member).or_insert(now);
            }
        }
        let new: Vec<MemberId> = self.others().difference(&self.sync.met).copied().collect();
        self.sync.met.extend(new.iter().copied());
        self.sync.unknown.extend(new);
        if self.sync.rule.is_some_and(|rule| rule > 0) && self.sync.named.is_empty() {
            // The promotion named them.
            self.sync.named = self.others();
        }
    }

    /// How many replicas that are well, or are to be copied, have no stream from this member's server while it serves: it may have no
    /// place left for them.
    #[must_use]
    pub fn shut_out(&self, now: Clocks) -> usize {
        if !self.is_serving() || self.sync.polled.is_none() {
            return 0;
        }
        let knocks = |member: MemberId| {
            let known = self.sync.attached.contains_key(&member) || self.sync.excluded.contains_key(&member);
            !known && self.sync.peer(member, now).is_some_and(|peer| peer.position.is_some() || peer.wants_reclone)
        };
        self.state.databases().filter(|(id, _)| *id != self.config.id && knocks(*id)).count()
    }

    pub(in crate::member) fn others(&self) -> BTreeSet<MemberId> {
        self.state.databases().map(|(id, _)| id).filter(|id| *id != self.config.id).collect()
    }
}
