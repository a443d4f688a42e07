//! Raft commits, and actions of the coordinator (the Raft leader, which runs failovers). A *ballot* numbers each election or
//! failover attempt. A *frozen* member has stopped receiving, so that the position it reports is final.

use super::state::{
    BALLOTS_MAX, Condition, DataState, MEMBERS_MAX, MemberSet, NO_MEMBER, Orders, Promotion, Server, SetSync, bit,
};
use super::{DataModel, Steps};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl DataModel {
    pub(super) fn coordinator_steps(&self, state: &DataState, steps: &mut Steps) {
        self.elect(state, steps);
        self.start_failover(state, steps);
        self.cancel_failover(state, steps);
        self.propose_promotion(state, steps);
        self.propose_current_primary_again(state, steps);
        self.commit_promotion(state, steps);
        self.commit_sync_change(state, steps);
        self.remove_member(state, steps);
    }

    fn try_advance_ballot(&self, state: &mut DataState) -> bool {
        let in_bounds = state.coordinator.ballot < self.bounds.ballots.min(BALLOTS_MAX as u8 - 1);
        state.coordinator.ballot += u8::from(in_bounds);
        in_bounds
    }

    /// Elects a new coordinator, which orders all members to follow the newest epoch under a new ballot. It first commits an
    /// entry of its own term, so its predecessor's pending promotion is either committed or lost for good.
    fn elect(&self, state: &DataState, steps: &mut Steps) {
        let mut next = *state;
        if state.elections >= self.bounds.elections || !self.try_advance_ballot(&mut next) {
            return;
        }
        next.elections += 1;
        reset_failover_attempt(&mut next);
        if self.safeguards.has(Safeguard::OwnTermEntryFirst) {
            next.coordinator.pending_promotion = None;
        }
        order_to_follow(&mut next);
        steps.push(Step {
            label: Label::new("another coordinator is elected, ballot {n}", 0, next.coordinator.ballot),
            fault: true,
            next,
        });
    }

    /// Starts a failover at any time, because the coordinator may wrongly suspect a healthy primary.
    fn start_failover(&self, state: &DataState, steps: &mut Steps) {
        let mut next = *state;
        if state.coordinator.in_failover || state.raft.epoch >= self.bounds.epochs || !self.try_advance_ballot(&mut next) {
            return;
        }
        reset_failover_attempt(&mut next);
        next.coordinator.in_failover = true;
        next.orders[usize::from(next.coordinator.ballot)].freeze_epoch = state.raft.epoch;
        let label = Label::new("the coordinator begins to replace epoch {n}", 0, state.raft.epoch);
        // Commits that wait in `strict` mode are no reason for a failover, so they must be able to return without one.
        steps.push(Step { label, fault: self.bounds.strict && state.is_serving(), next });
    }

    /// The primary has renewed its lease, so the coordinator unfreezes all members under a newer ballot.
    fn cancel_failover(&self, state: &DataState, steps: &mut Steps) {
        let mut next = *state;
        let decided = state.coordinator.pending_promotion.is_none() || !self.safeguards.has(Safeguard::AwaitPendingPromotion);
        if !state.coordinator.in_failover || !decided || !state.is_serving() || !self.try_advance_ballot(&mut next) {
            return;
        }
        reset_failover_attempt(&mut next);
        order_to_follow(&mut next);
        steps.push(Step {
            label: Label::new("the replacement is called off, ballot {n}", 0, next.coordinator.ballot),
            fault: true,
            next,
        });
    }

    /// Proposes each eligible candidate, for every sufficient subset of the frozen members' replies.
    fn propose_promotion(&self, state: &DataState, steps: &mut Steps) {
        let (coordinator, raft) = (&state.coordinator, &state.raft);
        let refuses = !raft.is_synchronous && self.safeguards.has(Safeguard::DegradedRefusesFailover);
        if !coordinator.in_failover || coordinator.pending_promotion.is_some() || refuses {
            return;
        }
        let replied =
            (0..MEMBERS_MAX).filter(|member| coordinator.replies[*member].is_some()).fold(0, |set, member| set | bit(member));
        for arrived in 1..=replied {
            if arrived & !replied != 0 || !self.enough_replies(raft.sync_set, arrived) {
                continue;
            }
            for member in 0..self.bounds.database_count() {
                if arrived & bit(member) != 0 && self.is_candidate(state, member, arrived) {
                    self.push_promotion(state, member, arrived & raft.sync_set, steps);
                }
            }
        }
    }

    fn push_promotion(&self, state: &DataState, member: usize, counted: MemberSet, steps: &mut Steps) {
        let reported = state.coordinator.replies[member].filter(|_| usize::from(state.raft.primary) != member);
        let min_position = reported.unwrap_or(state.members[member].history);
        let mut next = *state;
        let (epoch, version) = (state.raft.epoch, state.raft.sync_version);
        next.coordinator.pending_promotion =
            Some(Promotion { member: member as u8, epoch, sync_version: version, min_position, counted_members: counted });
        steps.push(Step { label: Label::new("it proposes to appoint {m} after epoch {n}", member, epoch), fault: false, next });
    }

    /// Whether enough members of the sync set (the replicas that may acknowledge commits) have replied. With `s` members in the
    /// set and `k` acknowledgements per commit, more than `s - k` must reply. Every acknowledged write is then on at least one
    /// member that replied.
    fn enough_replies(&self, set: MemberSet, arrived: MemberSet) -> bool {
        let required = if self.safeguards.has(Safeguard::CommittedAcksCount) { 1 } else { 2 };
        let counted = (set & arrived).count_ones();
        if self.safeguards.has(Safeguard::RepliesOverlapAckQuorum) {
            counted + required > set.count_ones()
        } else {
            counted * 2 > set.count_ones()
        }
    }

    fn is_candidate(&self, state: &DataState, member: usize, arrived: MemberSet) -> bool {
        let history_of = |id: usize| state.coordinator.replies[id].unwrap_or_default();
        let history = history_of(member);
        let counted = (0..self.bounds.database_count()).filter(|id| arrived & state.raft.sync_set & bit(*id) != 0);
        let in_union =
            |id: &usize| self.safeguards.has(Safeguard::NofailoverRepliesCount) || self.bounds.nofailover & bit(*id) == 0;
        let union = counted.filter(in_union).fold(0, |union, id| union | history_of(id));
        let min_position = if self.safeguards.has(Safeguard::MinPositionRequired) { state.raft.min_position } else { 0 };
        let is_healthy = state.members[member].condition == Condition::Healthy;
        is_healthy && self.bounds.nofailover & bit(member) == 0 && (union | min_position) & !history == 0
    }

    /// Proposes the current primary again. No replica has to report its position. The primary's lease must have ended, and its
    /// server must have reached `min_position`, the writes that every candidate for promotion must have.
    fn propose_current_primary_again(&self, state: &DataState, steps: &mut Steps) {
        let (coordinator, former) = (&state.coordinator, usize::from(state.raft.primary));
        let member = &state.members[former];
        let is_running = matches!(member.server, Server::Detached | Server::Following { .. });
        // A freeze for an older epoch must not block this promotion.
        let ignores_old = self.safeguards.has(Safeguard::OldEpochFreezeIgnored);
        let unfrozen = member.record.frozen_epoch == 0 || (ignores_old && member.record.frozen_epoch < state.raft.epoch);
        let min_position = if self.safeguards.has(Safeguard::MinPositionRequired) { state.raft.min_position } else { 0 };
        if !coordinator.in_failover
            || coordinator.pending_promotion.is_some()
            || !is_running
            || !unfrozen
            || min_position & !member.history != 0
        {
            return;
        }
        let replied = (0..MEMBERS_MAX).filter(|id| coordinator.replies[*id].is_some()).fold(0, |set, id| set | bit(id));
        for arrived in 0..=replied {
            if arrived & !replied == 0 {
                self.push_promotion(state, former, arrived & state.raft.sync_set, steps);
            }
        }
    }

    /// Commits the pending promotion, or rejects it if the epoch or sync version has changed (compare-and-swap).
    fn commit_promotion(&self, state: &DataState, steps: &mut Steps) {
        let Some(promotion) = state.coordinator.pending_promotion else { return };
        let mut next = *state;
        next.coordinator.pending_promotion = None;
        let member = usize::from(promotion.member);
        let label = Label::new("the appointment of {m} is committed: epoch {n}", member, promotion.epoch + 1);
        let same_set =
            promotion.sync_version == state.raft.sync_version || !self.safeguards.has(Safeguard::PromotionChecksVersion);
        if promotion.epoch != state.raft.epoch || !same_set {
            self.retry_freeze(&mut next);
            steps.push(Step { label: Label::new("the appointment of {m} is refused", member, 0), fault: false, next });
            return;
        }
        self.apply_promotion(&mut next, promotion);
        reset_failover_attempt(&mut next);
        order_to_follow(&mut next);
        steps.push(Step { label, fault: false, next });
    }

    /// Restarts the failover under a newer ballot after a rejected promotion, because the reported positions are outdated.
    fn retry_freeze(&self, next: &mut DataState) {
        let in_failover = next.coordinator.in_failover && self.try_advance_ballot(next);
        reset_failover_attempt(next);
        next.coordinator.in_failover = in_failover;
        if in_failover {
            next.orders[usize::from(next.coordinator.ballot)].freeze_epoch = next.raft.epoch;
        }
    }

    fn apply_promotion(&self, next: &mut DataState, promotion: Promotion) {
        let member = bit(usize::from(promotion.member));
        let others: MemberSet = (0..self.bounds.database_count()).fold(0, |set, id| set | bit(id)) & !member;
        let was_primary = next.raft.ever_primary & member != 0 && self.safeguards.has(Safeguard::RepromotionUsesFullSyncSet);
        let counted = promotion.counted_members & !member;
        let raft = &mut next.raft;
        raft.epoch += 1;
        raft.sync_version += 1;
        raft.primary = promotion.member;
        raft.ever_primary |= member;
        raft.sync_set = if counted == 0 || was_primary { others } else { counted };
        raft.min_position =
            if self.safeguards.has(Safeguard::MinPositionAtPromotion) { promotion.min_position } else { raft.min_position };
    }

    fn commit_sync_change(&self, state: &DataState, steps: &mut Steps) {
        for (slot, proposal) in state.proposals.iter().enumerate() {
            let Some(change) = *proposal else { continue };
            let mut next = *state;
            next.proposals[slot] = None;
            let is_current = change.proposer == state.raft.primary
                && change.epoch == state.raft.epoch
                && change.sync_version == state.raft.sync_version;
            let proposer = usize::from(change.proposer);
            if is_current {
                apply_sync_change(&mut next, change);
                self.record_members_with_catch_up_target(&mut next, change);
                let template = if change.is_synchronous {
                    "SetSync(Sync) of {m} is committed, version {n}"
                } else {
                    "Degraded of {m} is committed, version {n}"
                };
                steps.push(Step { label: Label::new(template, proposer, next.raft.sync_version), fault: false, next });
            } else {
                steps.push(Step { label: Label::new("a sync change of {m} is refused", proposer, 0), fault: false, next });
            }
        }
    }

    /// Records the rebooted members that will have regained their lost writes once they reach the new `min_position`.
    fn record_members_with_catch_up_target(&self, next: &mut DataState, change: SetSync) {
        let rebooted =
            (0..MEMBERS_MAX).filter(|member| next.members[*member].lost_writes).fold(0, |set, member| set | bit(member));
        if change.min_position.is_some() {
            next.raft.covered_members =
                if self.safeguards.has(Safeguard::PositionAfterReboot) { change.covered_members } else { rebooted };
        }
    }

    /// Only if the safeguard `RemovalKeepsSyncSet` is disabled: removing a member also shrinks the sync set.
    fn remove_member(&self, state: &DataState, steps: &mut Steps) {
        if self.safeguards.has(Safeguard::RemovalKeepsSyncSet) || state.raft.sync_set.count_ones() < 2 {
            return;
        }
        for member in (1..self.bounds.database_count()).filter(|member| state.raft.sync_set & bit(*member) != 0) {
            let mut next = *state;
            next.raft.sync_set &= !bit(member);
            next.raft.sync_version += 1;
            steps.push(Step { label: Label::new("{m} is removed from the set with its place", member, 0), fault: true, next });
        }
    }
}

fn apply_sync_change(next: &mut DataState, change: SetSync) {
    let raft = &mut next.raft;
    raft.sync_version += 1;
    (raft.sync_set, raft.is_synchronous) = (change.sync_set, change.is_synchronous);
    raft.min_position = change.min_position.unwrap_or(raft.min_position);
    let primary = &mut next.members[usize::from(change.proposer)];
    let is_serving = matches!(primary.server, Server::Writable { epoch, .. } if epoch == change.epoch);
    if change.proposer_waits && is_serving {
        primary.sync_step =
            if change.releases_commits { super::state::SyncStep::ReleaseCommits } else { super::state::SyncStep::Idle };
    }
}

/// Clears the state of the current failover attempt.
fn reset_failover_attempt(state: &mut DataState) {
    state.coordinator.in_failover = false;
    state.coordinator.replies = [None; MEMBERS_MAX];
}

fn order_to_follow(state: &mut DataState) {
    let raft = state.raft;
    let orders = &mut state.orders[usize::from(state.coordinator.ballot)];
    let freeze_epoch = orders.freeze_epoch;
    assert!(raft.primary != NO_MEMBER, "the initial state has a primary");
    *orders = Orders {
        freeze_epoch,
        epoch: raft.epoch,
        primary: raft.primary,
        sync_version: raft.sync_version,
        sync_set: raft.sync_set,
        is_synchronous: raft.is_synchronous,
    };
}
