//! Actions of the primary: writes and sync set changes. The *sync rule* is the server's wait for replica acknowledgements. The
//! *minimum promotion position* is the set of writes that every candidate for promotion must have.
//!
//! ```text
//!   loosening:   commit to Raft ──► release the waiting commits on the server
//!   tightening:  set sync rule, lock replicas out ──► in effect ──► commit to Raft, with the minimum promotion position
//! ```

use super::state::{DataState, MEMBERS_MAX, Member, MemberSet, Server, SetSync, SyncStep, bit};
use super::{DataModel, Steps};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl DataModel {
    pub(super) fn primary_steps(&self, state: &DataState, member: usize, steps: &mut Steps) {
        self.allow_writes(state, member, steps);
        let Server::Writable { epoch, commits_wait } = state.members[member].server else { return };
        self.write(state, member, steps);
        if state.raft.epoch != epoch || state.raft.sync_version >= self.bounds.sync_versions {
            self.release_commits(state, member, epoch, steps);
            return;
        }
        let none_pending =
            !state.proposals.iter().flatten().any(|change| usize::from(change.proposer) == member && change.proposer_waits);
        let may_act = none_pending || !self.safeguards.has(Safeguard::OneChangeAtATime);
        if may_act {
            self.degrade(state, member, epoch, steps);
            self.release_commits(state, member, epoch, steps);
            self.evict_replica(state, member, epoch, commits_wait, steps);
            self.readmit_replica(state, member, steps);
            self.enable_sync_rule(state, member, epoch, commits_wait, steps);
            self.propose_sync(state, member, epoch, commits_wait, steps);
            self.repropose_degraded(state, member, epoch, steps);
            self.unblock_commits(state, member, epoch, steps);
        }
    }

    /// Makes a server that has the lease writable. The sync rule takes effect first.
    fn allow_writes(&self, state: &DataState, member: usize, steps: &mut Steps) {
        let Server::LeaseGranted { epoch, commits_wait } = state.members[member].server else { return };
        let mut next = *state;
        let commits_wait = commits_wait && self.safeguards.has(Safeguard::SyncWaitBeforeWrites);
        let updated = &mut next.members[member];
        (updated.server, updated.sync_step, updated.excluded_replicas) =
            (Server::Writable { epoch, commits_wait }, SyncStep::Idle, 0);
        self.flush(updated);
        steps.push(Step { label: Label::new("{m} opens for writes in epoch {n}", member, epoch), fault: false, next });
    }

    fn write(&self, state: &DataState, member: usize, steps: &mut Steps) {
        let number = state.write_count;
        if number >= self.bounds.writes {
            return;
        }
        let mut next = *state;
        next.members[member].history |= 1 << number;
        self.flush(&mut next.members[member]);
        next.write_count += 1;
        steps.push(Step { label: Label::new("a client writes {n} on {m}", member, number + 1), fault: true, next });
    }

    /// Proposes `Degraded` (asynchronous) mode for lack of replicas. Client commits keep waiting until Raft has committed the
    /// proposal.
    fn degrade(&self, state: &DataState, member: usize, epoch: u8, steps: &mut Steps) {
        let current = &state.members[member];
        if !state.raft.is_synchronous
            || self.bounds.strict
            || !matches!(current.sync_step, SyncStep::Idle | SyncStep::AgentRestarted)
            || current.server == (Server::Writable { epoch, commits_wait: false })
        {
            return;
        }
        let change = self.sync_proposal(state, member, epoch, false, state.raft.sync_set, None, true);
        let mut next = *state;
        if propose(&mut next, change) {
            if !self.safeguards.has(Safeguard::CommitThenRelease) {
                next.members[member].server = Server::Writable { epoch, commits_wait: false };
            }
            steps.push(Step { label: Label::new("{m} proposes Degraded", member, 0), fault: false, next });
        }
    }

    /// Releases waiting commits, but only once Raft has committed `Degraded` as this agent's own latest proposal.
    fn release_commits(&self, state: &DataState, member: usize, epoch: u8, steps: &mut Steps) {
        let current = &state.members[member];
        let is_degraded = !state.raft.is_synchronous && !self.safeguards.has(Safeguard::OwnDegradedCommit);
        if current.server != (Server::Writable { epoch, commits_wait: true })
            || !(current.sync_step == SyncStep::ReleaseCommits || is_degraded)
        {
            return;
        }
        let mut next = *state;
        let updated = &mut next.members[member];
        (updated.server, updated.sync_step) = (Server::Writable { epoch, commits_wait: false }, SyncStep::Idle);
        steps.push(Step { label: Label::new("{m} releases its commits", member, 0), fault: false, next });
    }

    /// Blocks an unreachable sync set member from replicating from the primary.
    fn evict_replica(&self, state: &DataState, member: usize, epoch: u8, commits_wait: bool, steps: &mut Steps) {
        let current = &state.members[member];
        if !commits_wait
            || !state.raft.is_synchronous
            || current.sync_step != SyncStep::Idle
            || state.raft.sync_set.count_ones() < 2
        {
            return;
        }
        for other in
            self.other_members(member).filter(|other| state.raft.sync_set & !current.excluded_replicas & bit(*other) != 0)
        {
            let rest = state.raft.sync_set & !bit(other);
            let mut next = *state;
            if self.safeguards.has(Safeguard::ShrinkOnServerFirst) {
                next.members[member].excluded_replicas |= bit(other);
                steps.push(Step { label: Label::new("{m} locks {o} out", member, other as u8), fault: true, next });
            } else {
                let change = self.sync_proposal(state, member, epoch, true, rest, Some(current.history), false);
                if propose(&mut next, change) {
                    steps.push(Step {
                        label: Label::new("{m} proposes a set without {o}, which is attached", member, other as u8),
                        fault: true,
                        next,
                    });
                }
            }
        }
    }

    /// Unblocks a replica if it is in the sync set, or knows that it has left the set and no longer acknowledges.
    fn readmit_replica(&self, state: &DataState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        for other in self.other_members(member).filter(|other| current.excluded_replicas & bit(*other) != 0) {
            let in_set = state.raft.sync_set & bit(other) != 0;
            let is_idle = current.sync_step == SyncStep::Idle || !self.safeguards.has(Safeguard::BarrierBeforeReadmission);
            if is_idle && (in_set || has_left_sync_set(state, other)) {
                let mut next = *state;
                next.members[member].excluded_replicas &= !bit(other);
                steps.push(Step { label: Label::new("{m} lets {o} in again", member, other as u8), fault: false, next });
            }
        }
    }

    /// Makes commits wait for replicas again, once the whole sync set streams and no other replica could acknowledge.
    fn enable_sync_rule(&self, state: &DataState, member: usize, epoch: u8, commits_wait: bool, steps: &mut Steps) {
        let current = &state.members[member];
        let idle = matches!(current.sync_step, SyncStep::Idle | SyncStep::EarlyPosition(_));
        let set = state.raft.sync_set;
        let streaming =
            self.other_members(member).filter(|other| set & bit(*other) != 0).all(|other| state.acknowledges(other, member));
        let may_ack = |other: &usize| {
            set & bit(*other) == 0 && current.excluded_replicas & bit(*other) == 0 && !has_left_sync_set(state, *other)
        };
        let became_writable_early = state.raft.is_synchronous && !self.safeguards.has(Safeguard::SyncWaitBeforeWrites);
        if commits_wait || !idle || set == 0 || !(became_writable_early || !state.raft.is_synchronous && streaming) {
            return;
        }
        if !self.safeguards.has(Safeguard::MinPositionAfterSyncWait) && current.sync_step == SyncStep::Idle {
            let mut next = *state;
            next.members[member].sync_step = SyncStep::EarlyPosition(current.history);
            steps.push(Step { label: Label::new("{m} reads the floor, before the rule", member, 0), fault: false, next });
            return;
        }
        if let Some(other) = self.other_members(member).find(may_ack) {
            let mut next = *state;
            next.members[member].excluded_replicas |= bit(other);
            steps.push(Step {
                label: Label::new("{m} locks {o} out, which is not in the set", member, other as u8),
                fault: false,
                next,
            });
            return;
        }
        let mut next = *state;
        let in_force = self.safeguards.has(Safeguard::SyncWaitVerified);
        next.members[member].server = Server::Writable { epoch, commits_wait: in_force };
        if in_force {
            steps.push(Step { label: Label::new("{m} waits for the set again", member, 0), fault: false, next });
        } else if propose(&mut next, self.sync_proposal(state, member, epoch, true, set, Some(current.history), false)) {
            steps.push(Step { label: Label::new("{m} proposes Sync, its rule is not in force", member, 0), fault: false, next });
        }
    }

    /// Reads the minimum promotion position and proposes the sync set. The sync rule is in effect, so every later write waits for
    /// a replica. On real MySQL, the agent also makes a test write and waits for a replica to acknowledge it. The model omits
    /// that write, because it would hide a wrong minimum promotion position. In `strict` mode it still needs a replica that could
    /// acknowledge it.
    fn propose_sync(&self, state: &DataState, member: usize, epoch: u8, commits_wait: bool, steps: &mut Steps) {
        let current = &state.members[member];
        let (raft, history) = (&state.raft, current.history);
        let confirms = |other: usize| state.acknowledges(other, member) && state.members[other].history == history;
        let is_confirmed = !self.bounds.strict || self.other_members(member).any(confirms);
        if !commits_wait || current.sync_step == SyncStep::ReleaseCommits || !is_confirmed {
            return;
        }
        let min_position = if let SyncStep::EarlyPosition(early) = current.sync_step { early } else { history };
        let narrower = raft.sync_set & !current.excluded_replicas;
        let mut sets = Vec::new();
        if !raft.is_synchronous || current.sync_step == SyncStep::AgentRestarted || raft.sync_set & rebooted_members(state) != 0 {
            sets.push(raft.sync_set);
        } else if narrower != raft.sync_set && narrower != 0 {
            sets.push(narrower);
        }
        let can_join = |other: &usize| {
            raft.sync_set & bit(*other) == 0 && current.excluded_replicas & bit(*other) == 0 && state.is_attached(*other, member)
        };
        let wider = self.other_members(member).filter(can_join).map(|other| raft.sync_set | bit(other));
        if raft.is_synchronous && current.sync_step == SyncStep::Idle {
            sets.extend(wider);
        }
        for set in sets {
            let mut next = *state;
            let change = self.sync_proposal(state, member, epoch, true, set, Some(min_position), false);
            if next.members[member].sync_step != SyncStep::AgentRestarted {
                next.members[member].sync_step = SyncStep::Idle;
            }
            if propose(&mut next, change) {
                steps.push(Step {
                    label: Label::new("{m} proposes SetSync(Sync) with its floor", member, 0),
                    fault: false,
                    next,
                });
            }
        }
    }

    /// In `strict` mode, while no replica acknowledges: proposes the set with all attached replicas, and keeps the minimum promotion
    /// position.
    fn unblock_commits(&self, state: &DataState, member: usize, epoch: u8, steps: &mut Steps) {
        let attached = self.other_members(member).filter(|other| state.is_attached(*other, member));
        let set = attached.fold(state.raft.sync_set, |set, other| set | bit(other));
        let is_needed = set != state.raft.sync_set || state.members[member].sync_step == SyncStep::AgentRestarted;
        let is_blocked = self.bounds.strict && !state.gets_acks(member);
        let mut next = *state;
        if is_needed
            && is_blocked
            && self.safeguards.has(Safeguard::JoinsWithoutAck)
            && propose(&mut next, self.sync_proposal(state, member, epoch, true, set, None, false))
        {
            steps.push(Step {
                label: Label::new("{m} proposes a set without an acknowledgement", member, 0),
                fault: false,
                next,
            });
        }
    }

    /// Proposes `Degraded` again, because a restarted agent must commit its own proposal before it changes the sync rule.
    fn repropose_degraded(&self, state: &DataState, member: usize, epoch: u8, steps: &mut Steps) {
        let current = &state.members[member];
        if state.raft.is_synchronous || !matches!(current.sync_step, SyncStep::AgentRestarted | SyncStep::Idle) {
            return;
        }
        let unreleased = current.server == (Server::Writable { epoch, commits_wait: true });
        if current.sync_step == SyncStep::Idle && !unreleased {
            return;
        }
        let release = current.sync_step == SyncStep::Idle;
        let mut next = *state;
        if propose(&mut next, self.sync_proposal(state, member, epoch, false, state.raft.sync_set, None, release)) {
            steps.push(Step { label: Label::new("{m} commits Degraded again, as its own", member, 0), fault: false, next });
        }
    }

    /// Marks all of a primary's writes as on disk. A primary flushes each write before any client or replica sees it.
    fn flush(&self, member: &mut Member) {
        if self.bounds.memory_acks {
            member.flushed_writes = member.history;
        }
    }

    fn other_members(&self, member: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.bounds.database_count()).filter(move |other| *other != member)
    }

    #[allow(clippy::too_many_arguments)]
    fn sync_proposal(
        &self,
        state: &DataState,
        member: usize,
        epoch: u8,
        sync: bool,
        set: MemberSet,
        min_position: Option<u8>,
        release: bool,
    ) -> SetSync {
        let min_position = min_position.filter(|_| self.safeguards.has(Safeguard::MinPositionAtSetSync));
        let covered_members = if min_position.is_some() { rebooted_members(state) } else { 0 };
        SetSync {
            proposer: member as u8,
            epoch,
            sync_version: state.raft.sync_version,
            sync_set: set,
            is_synchronous: sync,
            min_position,
            covered_members,
            releases_commits: release,
            proposer_waits: true,
        }
    }
}

/// The members that have reported losing unsynced writes in a reboot.
fn rebooted_members(state: &DataState) -> MemberSet {
    let members = (0..MEMBERS_MAX).filter(|member| state.members[*member].lost_writes);
    members.fold(0, |set, member| set | bit(member))
}

/// Whether `member` knows that it is not in the newest sync set, and does not acknowledge.
fn has_left_sync_set(state: &DataState, member: usize) -> bool {
    let member = &state.members[member];
    let can_ack = matches!(member.server, Server::Following { acknowledges: true, .. });
    member.sync_view.version >= state.raft.sync_version && !member.sync_view.in_set && !can_ack
}

/// Sends a proposal. Returns `false` if it is already in flight, or too many others are.
fn propose(state: &mut DataState, change: SetSync) -> bool {
    if state.proposals.contains(&Some(change)) {
        return false;
    }
    let Some(slot) = state.proposals.iter_mut().find(|slot| slot.is_none()) else { return false };
    *slot = Some(change);
    true
}
