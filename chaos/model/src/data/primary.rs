//! Actions of the primary: writes and sync set changes. The *sync rule* is the server's wait for replica acknowledgements.
//!
//! ```text
//!   loosening:   commit to Raft ──► release the waiting commits on the server
//!   tightening:  set sync rule, lock replicas out ──► in effect ──► commit to Raft, with the minimum promotion position
//! ```

use super::state::{Data, MEMBERS_MAX, Member, Server, Set, SetSync, SyncStep, bit};
use super::{DataModel, Steps};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl DataModel {
    pub(super) fn primary_steps(&self, state: &Data, member: usize, steps: &mut Steps) {
        self.allow_writes(state, member, steps);
        let Server::Writable { epoch, waits } = state.members[member].server else { return };
        self.write(state, member, steps);
        if state.raft.epoch != epoch || state.raft.version >= self.bounds.versions {
            self.release(state, member, epoch, steps);
            return;
        }
        let none_pending =
            !state.proposals.iter().flatten().any(|change| usize::from(change.proposer) == member && change.awaited);
        let may_act = none_pending || !self.safeguards.has(Safeguard::OneChangeAtATime);
        if may_act {
            self.degrade(state, member, epoch, steps);
            self.release(state, member, epoch, steps);
            self.evict(state, member, epoch, waits, steps);
            self.readmit(state, member, steps);
            self.tighten(state, member, epoch, waits, steps);
            self.propose_sync(state, member, epoch, waits, steps);
            self.pass_barrier(state, member, epoch, steps);
        }
    }

    /// The sync rule takes effect before the server becomes writable.
    fn allow_writes(&self, state: &Data, member: usize, steps: &mut Steps) {
        let Server::Granted { epoch, waits } = state.members[member].server else { return };
        let mut next = *state;
        let waits = waits && self.safeguards.has(Safeguard::RuleBeforeWrites);
        let updated = &mut next.members[member];
        (updated.server, updated.step, updated.excluded) = (Server::Writable { epoch, waits }, SyncStep::Idle, 0);
        self.flush(updated);
        steps.push(Step { label: Label::new("{m} opens for writes in epoch {n}", member, epoch), fault: false, next });
    }

    fn write(&self, state: &Data, member: usize, steps: &mut Steps) {
        let number = state.written;
        if number >= self.bounds.writes {
            return;
        }
        let mut next = *state;
        next.members[member].history |= 1 << number;
        self.flush(&mut next.members[member]);
        next.written += 1;
        steps.push(Step { label: Label::new("a client writes {n} on {m}", member, number + 1), fault: true, next });
    }

    /// Too few replicas can acknowledge: `Degraded` is committed first, then the wait is released.
    fn degrade(&self, state: &Data, member: usize, epoch: u8, steps: &mut Steps) {
        let current = &state.members[member];
        if !state.raft.sync
            || !matches!(current.step, SyncStep::Idle | SyncStep::Barrier)
            || current.server == (Server::Writable { epoch, waits: false })
        {
            return;
        }
        let change = self.change(state, member, epoch, false, state.raft.set, None, true);
        let mut next = *state;
        if propose(&mut next, change) {
            if !self.safeguards.has(Safeguard::CommitThenRelease) {
                next.members[member].server = Server::Writable { epoch, waits: false };
            }
            steps.push(Step { label: Label::new("{m} proposes Degraded", member, 0), fault: false, next });
        }
    }

    /// Releases waiting commits, but only after a `Degraded` that was this agent's own latest proposal.
    fn release(&self, state: &Data, member: usize, epoch: u8, steps: &mut Steps) {
        let current = &state.members[member];
        let is_degraded = !state.raft.sync && !self.safeguards.has(Safeguard::OwnDegradedCommit);
        if current.server != (Server::Writable { epoch, waits: true }) || !(current.step == SyncStep::Release || is_degraded) {
            return;
        }
        let mut next = *state;
        let updated = &mut next.members[member];
        (updated.server, updated.step) = (Server::Writable { epoch, waits: false }, SyncStep::Idle);
        steps.push(Step { label: Label::new("{m} releases its commits", member, 0), fault: false, next });
    }

    /// Locks an unreachable sync set member out of the server.
    fn evict(&self, state: &Data, member: usize, epoch: u8, waits: bool, steps: &mut Steps) {
        let current = &state.members[member];
        if !waits || !state.raft.sync || current.step != SyncStep::Idle || state.raft.set.count_ones() < 2 {
            return;
        }
        for other in self.others(member).filter(|other| state.raft.set & !current.excluded & bit(*other) != 0) {
            let rest = state.raft.set & !bit(other);
            let mut next = *state;
            if self.safeguards.has(Safeguard::TightenServerFirst) {
                next.members[member].excluded |= bit(other);
                steps.push(Step { label: Label::new("{m} locks {o} out", member, other as u8), fault: true, next });
            } else {
                let change = self.change(state, member, epoch, true, rest, Some(current.history), false);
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

    /// Readmits a locked-out replica that is in the sync set, or knows that it is not and does not acknowledge.
    fn readmit(&self, state: &Data, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        for other in self.others(member).filter(|other| current.excluded & bit(*other) != 0) {
            let in_set = state.raft.set & bit(other) != 0;
            if current.step == SyncStep::Idle && (in_set || has_left_set(state, other)) {
                let mut next = *state;
                next.members[member].excluded &= !bit(other);
                steps.push(Step { label: Label::new("{m} lets {o} in again", member, other as u8), fault: false, next });
            }
        }
    }

    /// Returns to `Sync`. The sync rule is set while the whole sync set is streaming and no other replica could acknowledge.
    fn tighten(&self, state: &Data, member: usize, epoch: u8, waits: bool, steps: &mut Steps) {
        let current = &state.members[member];
        let idle = matches!(current.step, SyncStep::Idle | SyncStep::EarlyPosition(_));
        let set = state.raft.set;
        let streaming = self.others(member).filter(|other| set & bit(*other) != 0).all(|other| state.acknowledges(other, member));
        let may_ack =
            |other: &usize| set & bit(*other) == 0 && current.excluded & bit(*other) == 0 && !has_left_set(state, *other);
        let opened_early = state.raft.sync && !self.safeguards.has(Safeguard::RuleBeforeWrites);
        if waits || !idle || set == 0 || !(opened_early || !state.raft.sync && streaming) {
            return;
        }
        if !self.safeguards.has(Safeguard::MinPositionAfterRule) && current.step == SyncStep::Idle {
            let mut next = *state;
            next.members[member].step = SyncStep::EarlyPosition(current.history);
            steps.push(Step { label: Label::new("{m} reads the floor, before the rule", member, 0), fault: false, next });
            return;
        }
        if let Some(other) = self.others(member).find(may_ack) {
            let mut next = *state;
            next.members[member].excluded |= bit(other);
            steps.push(Step {
                label: Label::new("{m} locks {o} out, which is not in the set", member, other as u8),
                fault: false,
                next,
            });
            return;
        }
        let mut next = *state;
        let in_force = self.safeguards.has(Safeguard::SyncRuleVerified);
        next.members[member].server = Server::Writable { epoch, waits: in_force };
        if in_force {
            steps.push(Step { label: Label::new("{m} waits for the set again", member, 0), fault: false, next });
        } else if propose(&mut next, self.change(state, member, epoch, true, set, Some(current.history), false)) {
            steps.push(Step { label: Label::new("{m} proposes Sync, its rule is not in force", member, 0), fault: false, next });
        }
    }

    /// Reads the minimum promotion position and proposes the sync set. The sync rule is in effect, so every later write waits.
    /// MySQL also needs an acknowledged marker write. The model omits it, because it would mask the effect of the position.
    fn propose_sync(&self, state: &Data, member: usize, epoch: u8, waits: bool, steps: &mut Steps) {
        let current = &state.members[member];
        let (raft, history) = (&state.raft, current.history);
        if !waits || current.step == SyncStep::Release {
            return;
        }
        let min_position = if let SyncStep::EarlyPosition(early) = current.step { early } else { history };
        let narrower = raft.set & !current.excluded;
        let mut sets = Vec::new();
        if !raft.sync || current.step == SyncStep::Barrier || raft.set & rebooted(state) != 0 {
            sets.push(raft.set);
        } else if narrower != raft.set && narrower != 0 {
            sets.push(narrower);
        }
        let can_join = |other: &usize| {
            raft.set & bit(*other) == 0 && current.excluded & bit(*other) == 0 && state.is_attached(*other, member)
        };
        let wider = self.others(member).filter(can_join).map(|other| raft.set | bit(other));
        if raft.sync && current.step == SyncStep::Idle {
            sets.extend(wider);
        }
        for set in sets {
            let mut next = *state;
            let change = self.change(state, member, epoch, true, set, Some(min_position), false);
            if next.members[member].step != SyncStep::Barrier {
                next.members[member].step = SyncStep::Idle;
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

    /// A restarted agent of a writable server first commits a proposal of its own, and leaves the sync rule unchanged.
    fn pass_barrier(&self, state: &Data, member: usize, epoch: u8, steps: &mut Steps) {
        let current = &state.members[member];
        if state.raft.sync || !matches!(current.step, SyncStep::Barrier | SyncStep::Idle) {
            return;
        }
        let unreleased = current.server == (Server::Writable { epoch, waits: true });
        if current.step == SyncStep::Idle && !unreleased {
            return;
        }
        let release = current.step == SyncStep::Idle;
        let mut next = *state;
        if propose(&mut next, self.change(state, member, epoch, false, state.raft.set, None, release)) {
            steps.push(Step { label: Label::new("{m} commits Degraded again, as its own", member, 0), fault: false, next });
        }
    }

    /// A primary's initial data and all its writes are on disk before any client or replica sees them.
    fn flush(&self, member: &mut Member) {
        if self.bounds.memory {
            member.synced = member.history;
        }
    }

    fn others(&self, member: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.bounds.databases()).filter(move |other| *other != member)
    }

    #[allow(clippy::too_many_arguments)]
    fn change(
        &self,
        state: &Data,
        member: usize,
        epoch: u8,
        sync: bool,
        set: Set,
        min_position: Option<u8>,
        release: bool,
    ) -> SetSync {
        let min_position = min_position.filter(|_| self.safeguards.has(Safeguard::MinPositionAtSetSync));
        let covers = if min_position.is_some() { rebooted(state) } else { 0 };
        SetSync {
            proposer: member as u8,
            epoch,
            version: state.raft.version,
            set,
            sync,
            min_position,
            covers,
            release,
            awaited: true,
        }
    }
}

/// The members that have reported losing unsynced writes in a reboot.
fn rebooted(state: &Data) -> Set {
    let members = (0..MEMBERS_MAX).filter(|member| state.members[*member].lost_writes);
    members.fold(0, |set, member| set | bit(member))
}

/// Whether `member` knows that it is not in the newest sync set, and does not acknowledge.
fn has_left_set(state: &Data, member: usize) -> bool {
    let member = &state.members[member];
    let can_ack = matches!(member.server, Server::Following { acknowledges: true, .. });
    member.view.version >= state.raft.version && !member.view.in_set && !can_ack
}

/// Sends a proposal. Returns `false` if it is already in flight, or too many others are.
fn propose(state: &mut Data, change: SetSync) -> bool {
    if state.proposals.contains(&Some(change)) {
        return false;
    }
    let Some(slot) = state.proposals.iter_mut().find(|slot| slot.is_none()) else { return false };
    *slot = Some(change);
    true
}
