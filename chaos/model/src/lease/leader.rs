//! Actions of the Raft leader: quorum rounds (a majority confirms that it still leads), lease grants, elections and promotions. A
//! primary *vacates* its epoch when it permanently stops writing.

use super::state::{DRIFT_MARGIN, LeaseState, RaftState, Request, SHORT_LEASE, Stage};
use super::{LeaseModel, Steps};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl LeaseModel {
    pub(super) fn leader_steps(&self, state: &LeaseState, steps: &mut Steps) {
        for member in 0..2 {
            for slot in 0..2 {
                if let Some(request) = state.members[member].requests[slot] {
                    self.confirm_leadership(state, (member, slot), request, steps);
                    self.grant_lease(state, (member, slot), request, steps);
                }
            }
        }
        self.start_early_round(state, steps);
        // Skip elections and failure detection for a sole voter: it always leads, and fails over only after it has vacated its
        // epoch.
        if state.raft.others_vote {
            self.elect(state, steps);
            start_failover(state, steps);
        }
        self.cancel_failover(state, steps);
        self.shorten_lease(state, steps);
        self.propose_promotion(state, steps);
        commit_promotion(state, steps);
    }

    /// A majority confirms the leader after the request has arrived. Only the newest leader can be confirmed.
    fn confirm_leadership(&self, state: &LeaseState, request_slot: (usize, usize), request: Request, steps: &mut Steps) {
        if request.stage != Stage::Sent || !self.may_grant(state, request_slot.0, request) {
            return;
        }
        let label = Label::new("a majority confirms the leader, for the request of {m}", request_slot.0, 0);
        update_request(state, request_slot, Request { stage: Stage::Confirmed(state.leader.current), ..request }, label, steps);
    }

    /// Whether the newest leader's state allows the grant. Checked before and after the quorum round.
    fn may_grant(&self, state: &LeaseState, member: usize, request: Request) -> bool {
        let allowed = !state.leader.in_failover || !self.safeguards.has(Safeguard::NoGrantInFailover);
        usize::from(state.raft.primary) == member && state.raft.epoch == request.epoch && !state.leader.primary_vacated && allowed
    }

    /// The leader replies and records the grant in one step. A leader that was deposed after its round still replies.
    fn grant_lease(&self, state: &LeaseState, request_slot: (usize, usize), request: Request, steps: &mut Steps) {
        for id in 0..2_u8 {
            let is_current = state.leader.current == id;
            let round = state.leader.early_round[usize::from(id)];
            let confirmed = match request.stage {
                Stage::Confirmed(by) => by == id,
                Stage::Sent => {
                    round || (!self.safeguards.has(Safeguard::MajorityConfirms) && state.leader.ever_led & 1 << id != 0)
                }
                Stage::Granted(_) => false,
            };
            if !confirmed || (is_current && !self.may_grant(state, request_slot.0, request)) {
                continue;
            }
            let mut next = *state;
            let ticks_left = &mut next.leader.grant_ticks_left[usize::from(id)];
            *ticks_left = (*ticks_left).max(state.raft.lease_ticks + DRIFT_MARGIN);
            if request.stage == Stage::Sent {
                next.leader.early_round[usize::from(id)] = false;
            }
            let template = if is_current { "the leader grants it to {m}" } else { "a deposed leader grants it to {m}" };
            let granted = Request { stage: Stage::Granted(state.raft.lease_ticks), ..request };
            update_request(&next, request_slot, granted, Label::new(template, request_slot.0, 0), steps);
        }
    }

    /// Only if the safeguard `RoundAfterRequest` is disabled: a quorum round finishes early, and is used for a later lease
    /// request.
    fn start_early_round(&self, state: &LeaseState, steps: &mut Steps) {
        let id = usize::from(state.leader.current);
        if self.safeguards.has(Safeguard::RoundAfterRequest) || state.leader.early_round[id] {
            return;
        }
        let mut next = *state;
        next.leader.early_round[id] = true;
        steps.push(Step { label: Label::new("a majority confirms the leader, for no request", 0, 0), fault: false, next });
    }

    /// Elects the other agent. It waits out any lease that its predecessors may have granted, counted from now.
    fn elect(&self, state: &LeaseState, steps: &mut Steps) {
        if state.elections >= self.bounds.elections {
            return;
        }
        let wait = |longest: u8| longest + DRIFT_MARGIN;
        if !self.safeguards.has(Safeguard::LeaseWaitFromElection) && state.leader.early_wait.is_none() {
            let mut next = *state;
            next.leader.early_wait = Some(wait(state.raft.max_lease_ticks));
            steps.push(Step { label: Label::new("another agent stands for election", 0, 0), fault: true, next });
            return;
        }
        let longest =
            if self.safeguards.has(Safeguard::LongestLeaseCounts) { state.raft.max_lease_ticks } else { state.raft.lease_ticks };
        let mut next = *state;
        next.elections += 1;
        let leader = &mut next.leader;
        leader.current = 1 - leader.current;
        let id = usize::from(leader.current);
        let led_before = leader.ever_led & 1 << leader.current != 0;
        leader.ever_led |= 1 << leader.current;
        leader.inherited_ticks_left = leader.early_wait.take().unwrap_or_else(|| wait(longest));
        if !self.safeguards.has(Safeguard::NewLeaderWaits) || (led_before && !self.safeguards.has(Safeguard::ReelectionResets)) {
            leader.inherited_ticks_left = 0;
        }
        if self.safeguards.has(Safeguard::ReelectionResets) {
            leader.grant_ticks_left[id] = 0;
        }
        (leader.in_failover, leader.primary_vacated, leader.pending_promotion) = (false, false, None);
        steps.push(Step { label: Label::new("another leader is elected", 0, 0), fault: true, next });
    }

    /// An operator shortens the lease while grants of the old length are still outstanding.
    fn shorten_lease(&self, state: &LeaseState, steps: &mut Steps) {
        if self.bounds.may_shorten_lease && state.raft.lease_ticks > SHORT_LEASE {
            let mut next = *state;
            next.raft.lease_ticks = SHORT_LEASE;
            steps.push(Step { label: Label::new("the lease is shortened to {n}", 0, SHORT_LEASE), fault: true, next });
        }
    }

    /// Proposes a promotion once the epoch is vacated or all its grants have expired.
    fn propose_promotion(&self, state: &LeaseState, steps: &mut Steps) {
        let leader = &state.leader;
        let expired = leader.inherited_ticks_left == 0 && leader.grant_ticks_left[usize::from(leader.current)] == 0;
        if !leader.in_failover
            || leader.pending_promotion.is_some()
            || !(expired || leader.primary_vacated)
            || state.raft.epoch >= self.bounds.epochs
        {
            return;
        }
        for member in 0..=u8::from(state.raft.others_vote) {
            let mut next = *state;
            next.leader.pending_promotion = Some(member);
            let label = Label::new("the leader proposes to appoint {m}", usize::from(member), 0);
            steps.push(Step { label, fault: false, next });
        }
    }
}

/// Starts a failover at any time, because the leader may wrongly suspect a healthy primary.
fn start_failover(state: &LeaseState, steps: &mut Steps) {
    if state.leader.in_failover {
        return;
    }
    let mut next = *state;
    next.leader.in_failover = true;
    steps.push(Step { label: Label::new("the leader begins to replace epoch {n}", 0, state.raft.epoch), fault: false, next });
}

fn commit_promotion(state: &LeaseState, steps: &mut Steps) {
    let Some(member) = state.leader.pending_promotion else { return };
    let mut next = *state;
    let (epoch, lease) = (state.raft.epoch + 1, state.raft.lease_ticks);
    next.raft = RaftState { epoch, primary: member, lease_ticks: lease, max_lease_ticks: lease, ..state.raft };
    // Discard the current leader's confirmations of requests for the old epoch. The leader checks the epoch again before it
    // replies, so it would not grant them.
    for request in next.members.iter_mut().flat_map(|member| &mut member.requests).flatten() {
        if request.stage == Stage::Confirmed(state.leader.current) {
            request.stage = Stage::Sent;
        }
    }
    // The grants of the old epoch have expired or were given up.
    next.leader.grant_ticks_left = [0; 2];
    (next.leader.in_failover, next.leader.primary_vacated, next.leader.pending_promotion) = (false, false, None);
    steps.push(Step { label: Label::new("{m} is appointed: epoch {n}", usize::from(member), epoch), fault: false, next });
}

fn update_request(state: &LeaseState, (member, slot): (usize, usize), request: Request, label: Label, steps: &mut Steps) {
    let mut next = *state;
    next.members[member].requests[slot] = Some(request);
    steps.push(Step { label, fault: false, next });
}
