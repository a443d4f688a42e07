//! Actions of the coordinator, and Raft commits.

use super::state::{BALLOTS_MAX, Data, MEMBERS_MAX, NO_MEMBER, Orders, Promotion, Server, Set, SetSync, bit};
use super::{DataModel, Steps};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl DataModel {
    pub(super) fn coordinator_steps(&self, state: &Data, steps: &mut Steps) {
        self.elect(state, steps);
        self.start_failover(state, steps);
        self.cancel_failover(state, steps);
        self.propose_promotion(state, steps);
        self.restart_in_place(state, steps);
        self.commit_promotion(state, steps);
        self.commit_sync_change(state, steps);
        self.remove_member(state, steps);
    }

    fn next_ballot(&self, state: &mut Data) -> bool {
        let in_bounds = state.coordinator.ballot < self.bounds.ballots.min(BALLOTS_MAX as u8 - 1);
        state.coordinator.ballot += u8::from(in_bounds);
        in_bounds
    }

    /// A new coordinator starts with no memory, and orders all members to follow the newest epoch under its own ballot. It first
    /// waits for an entry of its own term, so its predecessor's proposal is either committed or lost for good.
    fn elect(&self, state: &Data, steps: &mut Steps) {
        let mut next = *state;
        if state.elections >= self.bounds.elections || !self.next_ballot(&mut next) {
            return;
        }
        next.elections += 1;
        reset_attempt(&mut next);
        if self.safeguards.has(Safeguard::OwnTermEntryFirst) {
            next.coordinator.pending = None;
        }
        order_to_follow(&mut next);
        steps.push(Step {
            label: Label::new("another coordinator is elected, ballot {n}", 0, next.coordinator.ballot),
            fault: true,
            next,
        });
    }

    /// The coordinator suspects that the primary has failed. It may be wrong.
    fn start_failover(&self, state: &Data, steps: &mut Steps) {
        let mut next = *state;
        if state.coordinator.in_failover || state.raft.epoch >= self.bounds.epochs || !self.next_ballot(&mut next) {
            return;
        }
        reset_attempt(&mut next);
        next.coordinator.in_failover = true;
        next.orders[usize::from(next.coordinator.ballot)].freeze = state.raft.epoch;
        let label = Label::new("the coordinator begins to replace epoch {n}", 0, state.raft.epoch);
        steps.push(Step { label, fault: false, next });
    }

    /// The primary has renewed its lease, so the coordinator unfreezes all members under a newer ballot.
    fn cancel_failover(&self, state: &Data, steps: &mut Steps) {
        let mut next = *state;
        let decided = state.coordinator.pending.is_none() || !self.safeguards.has(Safeguard::AwaitPendingPromotion);
        let renews = matches!(state.members[usize::from(state.raft.primary)].server, Server::Writable { epoch, .. } if epoch == state.raft.epoch);
        if !state.coordinator.in_failover || !decided || !renews || !self.next_ballot(&mut next) {
            return;
        }
        reset_attempt(&mut next);
        order_to_follow(&mut next);
        steps.push(Step {
            label: Label::new("the replacement is called off, ballot {n}", 0, next.coordinator.ballot),
            fault: true,
            next,
        });
    }

    /// Compares the frozen members' positions. Any subset of their replies may have arrived.
    fn propose_promotion(&self, state: &Data, steps: &mut Steps) {
        let (coordinator, raft) = (&state.coordinator, &state.raft);
        let refuses = !raft.sync && self.safeguards.has(Safeguard::DegradedRefusesFailover);
        if !coordinator.in_failover || coordinator.pending.is_some() || refuses {
            return;
        }
        let replied =
            (0..MEMBERS_MAX).filter(|member| coordinator.replies[*member].is_some()).fold(0, |set, member| set | bit(member));
        for arrived in 1..=replied {
            if arrived & !replied != 0 || !self.enough_replies(raft.set, arrived) {
                continue;
            }
            for member in 0..self.bounds.databases() {
                if arrived & bit(member) != 0 && self.is_candidate(state, member, arrived) {
                    self.push_promotion(state, member, arrived & raft.set, steps);
                }
            }
        }
    }

    fn push_promotion(&self, state: &Data, member: usize, counted: Set, steps: &mut Steps) {
        let reported = state.coordinator.replies[member].filter(|_| usize::from(state.raft.primary) != member);
        let min_position = reported.unwrap_or(state.members[member].history);
        let mut next = *state;
        let (epoch, version) = (state.raft.epoch, state.raft.version);
        next.coordinator.pending = Some(Promotion { member: member as u8, epoch, version, min_position, counted });
        steps.push(Step { label: Label::new("it proposes to appoint {m} after epoch {n}", member, epoch), fault: false, next });
    }

    /// Requires replies from more than `s - k` of the `s` sync set members, so that one of any `k` acknowledging replicas is
    /// included.
    fn enough_replies(&self, set: Set, arrived: Set) -> bool {
        let required = if self.safeguards.has(Safeguard::CommittedAcksCount) { 1 } else { 2 };
        let counted = (set & arrived).count_ones();
        if self.safeguards.has(Safeguard::AnswersExceedSetMinusAcks) {
            counted + required > set.count_ones()
        } else {
            counted * 2 > set.count_ones()
        }
    }

    fn is_candidate(&self, state: &Data, member: usize, arrived: Set) -> bool {
        let history_of = |id: usize| state.coordinator.replies[id].unwrap_or_default();
        let history = history_of(member);
        let counted = (0..self.bounds.databases()).filter(|id| arrived & state.raft.set & bit(*id) != 0);
        let in_union = |id: &usize| self.safeguards.has(Safeguard::UnionOfAllAnswers) || self.bounds.nofailover & bit(*id) == 0;
        let union = counted.filter(in_union).fold(0, |union, id| union | history_of(id));
        let min_position = if self.safeguards.has(Safeguard::MinPositionRequired) { state.raft.min_position } else { 0 };
        self.bounds.nofailover & bit(member) == 0 && (union | min_position) & !history == 0
    }

    /// Promoting the current primary again needs no replies, only the end of its lease and the minimum promotion position.
    fn restart_in_place(&self, state: &Data, steps: &mut Steps) {
        let (coordinator, former) = (&state.coordinator, usize::from(state.raft.primary));
        let member = &state.members[former];
        let is_running = matches!(member.server, Server::Detached | Server::Following { .. });
        // A freeze for an older epoch does not apply to the next one.
        let ignores_old = self.safeguards.has(Safeguard::OldFreezeIsVoid);
        let unfrozen = member.record.frozen == 0 || (ignores_old && member.record.frozen < state.raft.epoch);
        let min_position = if self.safeguards.has(Safeguard::MinPositionRequired) { state.raft.min_position } else { 0 };
        if !coordinator.in_failover
            || coordinator.pending.is_some()
            || !is_running
            || !unfrozen
            || min_position & !member.history != 0
        {
            return;
        }
        let replied = (0..MEMBERS_MAX).filter(|id| coordinator.replies[*id].is_some()).fold(0, |set, id| set | bit(id));
        for arrived in 0..=replied {
            if arrived & !replied == 0 {
                self.push_promotion(state, former, arrived & state.raft.set, steps);
            }
        }
    }

    /// A compare-and-swap on the epoch and the sync version.
    fn commit_promotion(&self, state: &Data, steps: &mut Steps) {
        let Some(promotion) = state.coordinator.pending else { return };
        let mut next = *state;
        next.coordinator.pending = None;
        let member = usize::from(promotion.member);
        let label = Label::new("the appointment of {m} is committed: epoch {n}", member, promotion.epoch + 1);
        let same_set = promotion.version == state.raft.version || !self.safeguards.has(Safeguard::PromotionChecksVersion);
        if promotion.epoch != state.raft.epoch || !same_set {
            self.retry_freeze(&mut next);
            steps.push(Step { label: Label::new("the appointment of {m} is refused", member, 0), fault: false, next });
            return;
        }
        self.apply_promotion(&mut next, promotion);
        reset_attempt(&mut next);
        order_to_follow(&mut next);
        steps.push(Step { label, fault: false, next });
    }

    /// The replies are outdated, so the coordinator collects them again under a newer ballot.
    fn retry_freeze(&self, next: &mut Data) {
        let replacing = next.coordinator.in_failover && self.next_ballot(next);
        reset_attempt(next);
        next.coordinator.in_failover = replacing;
        if replacing {
            next.orders[usize::from(next.coordinator.ballot)].freeze = next.raft.epoch;
        }
    }

    fn apply_promotion(&self, next: &mut Data, promotion: Promotion) {
        let member = bit(usize::from(promotion.member));
        let others: Set = (0..self.bounds.databases()).fold(0, |set, id| set | bit(id)) & !member;
        let was_primary = next.raft.ever_primary & member != 0 && self.safeguards.has(Safeguard::ReturningPrimaryCountsAll);
        let counted = promotion.counted & !member;
        let raft = &mut next.raft;
        raft.epoch += 1;
        raft.version += 1;
        raft.primary = promotion.member;
        raft.ever_primary |= member;
        raft.set = if counted == 0 || was_primary { others } else { counted };
        raft.min_position =
            if self.safeguards.has(Safeguard::MinPositionAtPromotion) { promotion.min_position } else { raft.min_position };
    }

    fn commit_sync_change(&self, state: &Data, steps: &mut Steps) {
        for (slot, proposal) in state.proposals.iter().enumerate() {
            let Some(change) = *proposal else { continue };
            let mut next = *state;
            next.proposals[slot] = None;
            let is_current =
                change.proposer == state.raft.primary && change.epoch == state.raft.epoch && change.version == state.raft.version;
            let proposer = usize::from(change.proposer);
            if is_current {
                apply_sync_change(&mut next, change);
                self.cover_lost_writes(&mut next, change);
                let template = if change.sync {
                    "SetSync(Sync) of {m} is committed, version {n}"
                } else {
                    "Degraded of {m} is committed, version {n}"
                };
                steps.push(Step { label: Label::new(template, proposer, next.raft.version), fault: false, next });
            } else {
                steps.push(Step { label: Label::new("a sync change of {m} is refused", proposer, 0), fault: false, next });
            }
        }
    }

    /// Records the rebooted members whose lost writes the new minimum promotion position covers.
    fn cover_lost_writes(&self, next: &mut Data, change: SetSync) {
        let rebooted =
            (0..MEMBERS_MAX).filter(|member| next.members[*member].lost_writes).fold(0, |set, member| set | bit(member));
        if change.min_position.is_some() {
            next.raft.covered = if self.safeguards.has(Safeguard::PositionAfterReboot) { change.covers } else { rebooted };
        }
    }

    /// Without the safeguard, removing a member also shrinks the sync set.
    fn remove_member(&self, state: &Data, steps: &mut Steps) {
        if self.safeguards.has(Safeguard::RemovalKeepsTheSet) || state.raft.set.count_ones() < 2 {
            return;
        }
        for member in (1..self.bounds.databases()).filter(|member| state.raft.set & bit(*member) != 0) {
            let mut next = *state;
            next.raft.set &= !bit(member);
            next.raft.version += 1;
            steps.push(Step { label: Label::new("{m} is removed from the set with its place", member, 0), fault: true, next });
        }
    }
}

fn apply_sync_change(next: &mut Data, change: SetSync) {
    let raft = &mut next.raft;
    raft.version += 1;
    (raft.set, raft.sync) = (change.set, change.sync);
    raft.min_position = change.min_position.unwrap_or(raft.min_position);
    let primary = &mut next.members[usize::from(change.proposer)];
    let is_serving = matches!(primary.server, Server::Writable { epoch, .. } if epoch == change.epoch);
    if change.awaited && is_serving {
        primary.step = if change.release { super::state::SyncStep::Release } else { super::state::SyncStep::Idle };
    }
}

/// Clears the state of the current failover attempt.
fn reset_attempt(state: &mut Data) {
    state.coordinator.in_failover = false;
    state.coordinator.replies = [None; MEMBERS_MAX];
}

fn order_to_follow(state: &mut Data) {
    let raft = state.raft;
    let orders = &mut state.orders[usize::from(state.coordinator.ballot)];
    let freeze = orders.freeze;
    debug_assert!(raft.primary != NO_MEMBER, "somebody is appointed from the beginning");
    *orders = Orders { freeze, epoch: raft.epoch, primary: raft.primary, version: raft.version, set: raft.set, sync: raft.sync };
}
