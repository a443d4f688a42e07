//! Decides which replicas join and leave the sync set, the replicas that may acknowledge commits.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{MARIADB_SYNC_SET_MAX, Member, Progress, SyncOp};
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::settings::Durability;
use crate::state::SyncMode;
use crate::time::Clocks;

impl Member {
    /// Whether a member must leave the set, to be recloned or removed from the cluster.
    pub(super) fn must_leave(&self, member: MemberId, now: Clocks) -> bool {
        self.state.retiring.contains(&member) || self.sync.peer(member, now).is_some_and(|peer| peer.wants_reclone)
    }

    /// Whether the member has known incorrect rows, so that a failover should not depend on it. Always `false` in `strict` mode,
    /// where commits would otherwise wait when the other members fail.
    fn is_last_resort(&self, member: MemberId, now: Clocks) -> bool {
        self.state.settings.durability != Durability::Strict && self.sync.peer(member, now).is_some_and(|peer| peer.wrong)
    }

    /// Whether the replica's server is still starting. A starting PostgreSQL server may already stream, but cannot report its
    /// position, so a failover cannot rely on it.
    pub(super) fn peer_is_starting(&self, member: MemberId, now: Clocks) -> bool {
        self.sync.peer(member, now).is_some_and(|peer| peer.position.is_none() && !peer.acknowledges)
    }

    pub(super) fn exclude(&mut self, member: MemberId) {
        // A replica is readmitted once it has seen the next sync set version. Excluding a replica outside the set creates no new
        // version, so record the previous version.
        let version = self.state.sync.version;
        let not_in_set = !self.state.sync.members.contains(&member);
        self.sync.excluded.insert(member, if not_in_set { version.saturating_sub(1) } else { version });
        // Drop the replica from the last poll's result, so that it is not counted as connected after the exclusion.
        self.sync.connected_replicas.remove(&member);
        self.start_sync_op(SyncOp::Exclude(member));
    }

    /// Locks out a replica that can acknowledge but is not in the set, because the server counts any acknowledgement.
    pub(super) fn exclude_unlisted(&mut self) -> bool {
        let is_unlisted = |member: &MemberId| {
            let not_in_set = !self.state.sync.members.contains(member) && !self.sync.excluded.contains_key(member);
            not_in_set && self.sync.connected_replicas.get(member).is_some_and(|(replica, _)| replica.acknowledges)
        };
        let Some(member) = self.sync.connected_replicas.keys().find(|member| is_unlisted(member)).copied() else { return false };
        self.exclude(member);
        true
    }

    /// Permanently locks out a member that was removed from the cluster. Its server may keep running without its agent.
    pub(super) fn exclude_removed(&mut self) -> bool {
        let Some(member) = self.sync.tracked_accounts.iter().find(|member| !self.state.members.contains_key(*member)).copied()
        else {
            return false;
        };
        self.sync.tracked_accounts.remove(&member);
        self.sync.maybe_locked.remove(&member);
        self.exclude(member);
        true
    }

    /// Unlocks a member of the set whose account may be locked, or an excluded member that knows that it has left the set.
    pub(super) fn readmit(&mut self, now: Clocks) -> bool {
        // A member that was removed stays out.
        self.sync.excluded.retain(|member, _| self.state.members.contains_key(member));
        let in_set = |member: &MemberId| self.state.sync.members.contains(member);
        let has_seen = |member: &MemberId, version: u64| {
            self.sync.peer(*member, now).is_some_and(|peer| peer.sync_version >= version && !peer.acknowledges)
        };
        let newest = self.state.sync.version;
        let maybe_locked = self.sync.maybe_locked.iter().find(|member| in_set(member) || has_seen(member, newest));
        let excluded = self.sync.excluded.iter().find(|(member, version)| !in_set(member) && has_seen(member, **version + 1));
        // If the cluster degraded during an eviction, the excluded member is still in the set and may acknowledge, so unlock it.
        let not_sync = self.state.sync.mode != SyncMode::Sync;
        let still_in_set = self.sync.excluded.keys().find(|member| not_sync && in_set(member));
        let Some(member) = maybe_locked.or_else(|| excluded.map(|(member, _)| member)).or(still_in_set).copied() else {
            return false;
        };
        self.start_sync_op(SyncOp::Include(member));
        true
    }

    /// A member outside the set that may still have acknowledgements turned on. It must not reconnect and satisfy a commit.
    pub(super) fn possible_unlisted_acker(&self, now: Clocks) -> Option<MemberId> {
        let newest = self.state.sync.version;
        let is_safe = |id: &MemberId| {
            let acks_off = self.sync.peer(*id, now).is_some_and(|peer| peer.sync_version >= newest && !peer.acknowledges);
            acks_off || self.sync.excluded.contains_key(id)
        };
        let ids = self.state.databases().map(|(id, _)| id);
        ids.filter(|id| *id != self.config.id && !self.state.sync.members.contains(id)).find(|id| !is_safe(id))
    }

    /// Healthy replicas of this epoch that have reached `min_progress` and are not in the set yet.
    pub(super) fn join_candidates(&self, now: Clocks, epoch: Epoch, size: usize, min_progress: Progress) -> Vec<MemberId> {
        let limit =
            if self.config.engine == EngineKind::Mariadb { MARIADB_SYNC_SET_MAX.saturating_sub(size) } else { usize::MAX };
        let is_eligible = |id: &MemberId| {
            let follows = self.sync.peer(*id, now).is_some_and(|peer| peer.followed == epoch && !peer.wants_reclone);
            follows
                && !self.peer_is_starting(*id, now)
                && self.sync.progress(*id, now) >= Some(min_progress)
                && !self.sync.excluded.contains_key(id)
        };
        let candidates = self
            .state
            .active_databases()
            .filter(|(id, info)| *id != self.config.id && !info.tags.nosync && !self.state.sync.members.contains(id))
            .map(|(id, _)| id);
        let (fallback, preferred): (Vec<MemberId>, Vec<MemberId>) =
            candidates.filter(is_eligible).partition(|id| self.is_last_resort(*id, now));
        // Add replicas with incorrect rows only if the set would otherwise have no more replicas than commits wait for.
        let lacking = (self.needed_replicas() + 1).saturating_sub(size + preferred.len());
        preferred.into_iter().chain(fallback.into_iter().take(lacking)).take(limit).collect()
    }

    /// A member that has been absent too long or must leave, if enough others remain. A member with incorrect rows is evicted
    /// only if more replicas remain than commits wait for.
    pub(super) fn member_to_evict(&self, now: Clocks, epoch: Epoch, set: &BTreeSet<MemberId>, required: u32) -> Option<MemberId> {
        let timeout = Duration::from_millis(self.state.settings.sync.evict_after_ms);
        let absent =
            |member: &MemberId| self.sync.missing_since.get(member).is_some_and(|since| now.at_least_since(*since) >= timeout);
        let ackers_without =
            |evicted: &MemberId| set.iter().filter(|member| *member != evicted && self.sync.streams(**member, true)).count();
        let replacements = || {
            let joiners = self.join_candidates(now, epoch, set.len() - 1, Progress::Applied);
            joiners.into_iter().filter(|member| !self.is_last_resort(*member, now)).count()
        };
        let should_evict = |member: &MemberId| {
            let must = absent(member) || self.must_leave(*member, now);
            must || (self.is_last_resort(*member, now) && ackers_without(member) + replacements() > self.needed_replicas())
        };
        let suffices = |member: &MemberId| ackers_without(member) as u64 >= u64::from(required);
        set.iter().copied().find(|member| !self.sync.excluded.contains_key(member) && suffices(member) && should_evict(member))
    }

    /// How many replicas must be able to acknowledge, not counting a spare.
    fn needed_replicas(&self) -> usize {
        self.state.wanted_acks().max(1) as usize
    }

    pub(super) fn track_missing_replicas(&mut self, now: Clocks) {
        // A member's earlier absence does not count after it rejoins the set.
        let set = &self.state.sync.members;
        self.sync.missing_since.retain(|member, _| set.contains(member));
        for member in &self.state.sync.members {
            if self.sync.streams(*member, true) {
                self.sync.missing_since.remove(member);
            } else {
                self.sync.missing_since.entry(*member).or_insert(now);
            }
        }
        let new: Vec<MemberId> = self.other_databases().difference(&self.sync.tracked_accounts).copied().collect();
        self.sync.tracked_accounts.extend(new.iter().copied());
        self.sync.maybe_locked.extend(new);
        if self.sync.server_required_acks.is_some_and(|rule| rule > 0) && self.sync.configured_replicas.is_empty() {
            // The promotion has already listed the other members in the server's synchronous replication settings.
            self.sync.configured_replicas = self.other_databases();
        }
    }

    /// How many replicas are running or await a reclone, but are not connected. The primary may be out of connection slots.
    #[must_use]
    pub fn unattached_replicas(&self, now: Clocks) -> usize {
        if !self.is_serving() || self.sync.polled_at.is_none() {
            return 0;
        }
        let is_waiting = |member: MemberId| {
            let known = self.sync.connected_replicas.contains_key(&member) || self.sync.excluded.contains_key(&member);
            !known && self.sync.peer(member, now).is_some_and(|peer| peer.position.is_some() || peer.wants_reclone)
        };
        self.state.databases().filter(|(id, _)| *id != self.config.id && is_waiting(*id)).count()
    }

    pub(in crate::member) fn other_databases(&self) -> BTreeSet<MemberId> {
        self.state.databases().map(|(id, _)| id).filter(|id| *id != self.config.id).collect()
    }
}
