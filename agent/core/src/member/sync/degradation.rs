//! Decides when to degrade synchronous replication, and how to restore it. The sync set is the replicas that may acknowledge
//! commits. The "rule" is the number of acknowledgements that the server's commits wait for. The "minimum promotion position" is
//! a position of the primary that any later primary must have reached.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Member, Progress, Step, SyncOp};
use crate::ids::{Epoch, MemberId};
use crate::position::Position;
use crate::settings::Durability;
use crate::state::SyncMode;
use crate::time::Clocks;

/// The longest wait for a replica that reports that it is receiving a transaction. It is bounded because the replica's disk may
/// hang.
const MAX_RECEIVE_WAIT: Duration = Duration::from_secs(60);
/// How long a new primary waits before it updates the minimum promotion position.
const MIN_POSITION_UPDATE_DELAY: Duration = Duration::from_secs(1);

impl Member {
    /// Lets a primary degrade at once, because the other of two members is confirmed to be powered off.
    pub fn on_peer_powered_off(&mut self) {
        self.sync.replica_off_at = Some(self.state.sync.version);
    }

    fn is_replica_off(&self) -> bool {
        self.sync.replica_off_at == Some(self.state.sync.version) && self.state.settings.durability == Durability::Sync
    }

    pub(super) fn has_enough_acks(&self, set: &BTreeSet<MemberId>, acks: u32) -> bool {
        let live = set.iter().filter(|member| self.sync.streams(**member, true)).count();
        live as u64 >= u64::from(acks)
    }

    pub(in crate::member) fn commits_need_no_acks(&self) -> bool {
        self.sync.running_op.is_none() && self.sync.server_required_acks.unwrap_or(self.state.sync.required_acks) == 0
    }

    /// Whether commits depend on a replica that needs a reclone, and no other replica can join the set. Such a replica
    /// acknowledges writes that it cannot apply, so it is useless in a failover, and it must leave the set to be recloned.
    fn depends_on_diverged_replica(&self, now: Clocks, set: &BTreeSet<MemberId>, acks: u32) -> bool {
        let diverged = |member: &MemberId| self.sync.peer(*member, now).is_some_and(|peer| peer.wants_reclone);
        let live: Vec<&MemberId> = set.iter().filter(|member| self.sync.streams(**member, true)).collect();
        let has_spare = self.other_databases().difference(set).any(|member| self.sync.peer(*member, now).is_some());
        live.len() as u64 <= u64::from(acks) && live.into_iter().any(diverged) && !has_spare
    }

    /// Whether attached replicas have stopped acknowledging. A dead connection looks healthy for a long time. A replica that is
    /// receiving a large transaction gets longer, because it acknowledges only at the end.
    pub(super) fn are_acks_stalled(&self, now: Clocks) -> bool {
        let timeout = Duration::from_millis(self.state.settings.sync.degrade_after_ms);
        let set = &self.state.sync;
        let receiving = set.members.iter().filter(|member| self.sync.peer(**member, now).is_some_and(|peer| peer.receives));
        let stalled = self.sync.stalled_since.map_or(Duration::ZERO, |since| now.at_least_since(since));
        self.is_replica_off()
            || stalled >= MAX_RECEIVE_WAIT
            || (stalled >= timeout && (receiving.count() as u64) < u64::from(set.required_acks))
    }

    /// Once too few replicas have acknowledged for too long, commits `Degraded` mode to Raft, and then lets waiting client
    /// commits return.
    pub(super) fn degrade_after_timeout(&mut self, now: Clocks, set: BTreeSet<MemberId>, required: u32) {
        let stalled = self.sync.stalled_since;
        let since = self.sync.too_few_acks_since.get_or_insert_with(|| stalled.unwrap_or(now)).max_with(self.sync.timer_reset_at);
        let never_had_replica = !self.sync.had_acks && self.state.primary.as_ref().is_some_and(|primary| primary.alone);
        let timeout = Duration::from_millis(if never_had_replica || self.is_replica_off() {
            0
        } else {
            self.state.settings.sync.degrade_after_ms
        });
        if now.at_least_since(since) >= timeout && self.state.settings.durability == Durability::Sync && required > 0 {
            self.sync.to_disconnect = set.iter().filter(|member| self.sync.streams(**member, true)).copied().collect();
            self.propose_sync(now, SyncMode::Degraded, set, required, None, true);
        }
    }

    /// Degrades if too few replicas acknowledge, so that writes do not hang. This is the only change allowed in the pause
    /// after a failed confirmation or account change.
    pub(super) fn degrade_if_needed(&mut self, now: Clocks) {
        let (set, required) = (self.state.sync.members.clone(), self.state.sync.required_acks);
        let released = self.sync.server_required_acks == Some(0) || self.state.settings.durability != Durability::Sync;
        match self.state.sync.mode {
            SyncMode::Sync if !self.has_enough_acks(&set, required) || self.are_acks_stalled(now) => {
                self.degrade_after_timeout(now, set, required);
            }
            // The previous agent may have committed `Degraded` and died before it released waiting commits, so propose it again.
            SyncMode::Degraded if !released => self.propose_sync(now, SyncMode::Degraded, set, required, None, true),
            _ => self.sync.too_few_acks_since = None,
        }
    }

    /// In `Sync` mode: degrades, evicts or adds members as needed.
    pub(super) fn maintain_sync(&mut self, now: Clocks, epoch: Epoch) {
        let required = self.state.sync.required_acks;
        let set = self.state.sync.members.clone();
        let stuck = self.state.settings.durability == Durability::Sync && self.depends_on_diverged_replica(now, &set, required);
        if !self.has_enough_acks(&set, required) || self.are_acks_stalled(now) || stuck {
            self.degrade_after_timeout(now, set, required);
            return;
        }
        self.sync.too_few_acks_since = None;
        self.sync.had_acks |= required > 0;
        if required == 0 {
            self.enable_sync(now, epoch, set);
            return;
        }
        if self.state.wanted_acks() == 0 && self.state.settings.durability == Durability::Sync {
            // No replica remains in the cluster.
            self.propose_sync(now, SyncMode::Degraded, set, required, None, true);
            return;
        }
        // A lower acknowledgement count is committed to Raft first, and set on the server here. Also set it if the server's value
        // is unknown after an agent restart.
        if self.sync.server_required_acks.is_none_or(|rule| rule > required) {
            self.start_sync_op(SyncOp::SetRule { required_acks: required });
            return;
        }
        if let Some(member) = self.member_to_evict(now, epoch, &set, required) {
            self.exclude(member);
            return;
        }
        if !self.sync.configured_replicas.is_empty() && self.sync.configured_replicas != self.other_databases() {
            // The membership changed, so update the server's replica list. Listing members outside the set is safe: they cannot
            // acknowledge.
            self.start_sync_op(SyncOp::SetRule { required_acks: required });
            return;
        }
        let narrower: BTreeSet<MemberId> =
            set.iter().filter(|member| !self.sync.excluded.contains_key(member)).copied().collect();
        let desired = self.state.wanted_acks().max(1);
        if narrower != set && narrower.len() as u64 >= u64::from(required) {
            self.sync.step = Step::Confirm { members: narrower, acks: required };
            return;
        }
        // In `strict` mode even a lagging replica joins, because commits would wait for its joining once the others have failed.
        let strict = self.state.settings.durability == Durability::Strict;
        let min_progress = if strict { Progress::Behind } else { Progress::Applied };
        let mut wider = set.clone();
        wider.extend(self.join_candidates(now, epoch, set.len(), min_progress));
        // Raise the acknowledgement count only if the committed set can satisfy it. A joining replica does not acknowledge yet,
        // so waiting for it would block all commits.
        let acks = if self.has_enough_acks(&set, desired) { desired } else { required };
        if acks > required {
            self.sync.step = Step::Confirm { members: wider, acks };
            self.start_sync_op(SyncOp::SetRule { required_acks: acks });
        } else if wider != set || acks < required || self.min_position_is_stale(now) || self.has_unrecorded_reboot_loss(&set) {
            // Adding members or lowering the acknowledgement count is committed to Raft before the server is changed. The minimum
            // promotion position is read under the current rule.
            self.sync.step = Step::Confirm { members: wider, acks };
        }
    }

    /// Whether a replica of the set may have lost writes in a reboot. Failovers rely on that replica's position again only after
    /// a new minimum promotion position, which includes the lost writes, is committed.
    fn has_unrecorded_reboot_loss(&self, set: &BTreeSet<MemberId>) -> bool {
        let covered = &self.state.sync.recalled;
        self.sync.reported_losses().iter().any(|(member, loss)| set.contains(member) && covered.get(member) != Some(loss))
    }

    /// PostgreSQL: whether the minimum promotion position is on an old timeline. A position on the new timeline lets a former
    /// primary detect at once that it has diverged. `false` while replicas and clients still reconnect after a promotion.
    fn min_position_is_stale(&self, now: Clocks) -> bool {
        let settled = self.serving_since.is_some_and(|since| now.at_least_since(since) > MIN_POSITION_UPDATE_DELAY);
        let timeline = self.state.sync.floor.as_ref().and_then(Position::timeline);
        settled && timeline.is_some_and(|timeline| self.state.timeline().is_some_and(|newest| timeline < newest))
    }

    /// Enables synchronous replication after replicas join a single-member cluster. Goes through `Degraded`, so that they
    /// acknowledge before commits wait for them.
    fn enable_sync(&mut self, now: Clocks, epoch: Epoch, mut members: BTreeSet<MemberId>) {
        let acks = self.state.wanted_acks();
        members.extend(self.join_candidates(now, epoch, members.len(), Progress::Received));
        if acks > 0 && members.len() as u64 >= u64::from(acks) {
            self.propose_sync(now, SyncMode::Degraded, members, acks, None, false);
        }
    }

    /// Returns to `Sync`: commits the new sync set to Raft, waits until its replicas can acknowledge, sets and confirms the rule,
    /// and commits `Sync` mode to Raft.
    pub(super) fn recover_sync(&mut self, now: Clocks, epoch: Epoch) {
        let acks = self.state.wanted_acks();
        self.sync.too_few_acks_since = None;
        if let Some(member) = self.sync.to_disconnect.pop_first() {
            self.sync.connected_replicas.remove(&member);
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
        members.retain(|member| !self.must_leave(*member, now) && !self.peer_is_starting(*member, now));
        let joiners = self.join_candidates(now, epoch, members.len(), Progress::Received);
        members.extend(joiners);
        if self.sync.lacks_positions() {
            // No report comes while the only other member is down, so waiting commits must not depend on one.
            if members.is_empty() || self.are_acks_stalled(now) {
                self.degrade_if_needed(now);
            }
            return;
        }
        // A replica that is far behind would block every commit, so count only replicas that have received their backlog.
        let ready = members.iter().filter(|member| self.sync.progress(**member, now) >= Some(Progress::Received)).count();
        if (ready as u64) < u64::from(acks) {
            let leavers: BTreeSet<MemberId> = set.iter().filter(|member| self.must_leave(**member, now)).copied().collect();
            // The previous agent may have committed `Degraded` and died before it released waiting commits, so propose it again.
            let unreleased = self.sync.server_required_acks != Some(0) && self.state.settings.durability == Durability::Sync;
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
        if let Some(member) = self.possible_unlisted_acker(now) {
            self.exclude(member);
            return;
        }
        if members.iter().all(|member| self.sync.streams(*member, true)) {
            self.sync.step = Step::Confirm { members, acks };
            self.start_sync_op(SyncOp::SetRule { required_acks: acks });
        }
    }
}
