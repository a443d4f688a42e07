//! Actions of the Raft leader: quorum rounds, lease grants, elections and promotions.

use super::state::{Lease, MARGIN, RaftState, Request, SHORT_LEASE, Stage};
use super::{LeaseModel, Steps};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl LeaseModel {
    pub(super) fn leader_steps(&self, state: &Lease, steps: &mut Steps) {
        for member in 0..2 {
            for slot in 0..2 {
                if let Some(request) = state.members[member].requests[slot] {
                    self.confirm(state, (member, slot), request, steps);
                    self.grant(state, (member, slot), request, steps);
                }
            }
        }
        self.start_early_round(state, steps);
        // A sole voter is its own leader, and replaces only a primary that has vacated its epoch.
        if state.raft.others_vote {
            self.elect(state, steps);
            start_failover(state, steps);
        }
        self.cancel_failover(state, steps);
        self.shorten(state, steps);
        self.propose(state, steps);
        commit(state, steps);
    }

    /// A majority confirms the leader after the request has arrived. Only the newest leader can be confirmed.
    fn confirm(&self, state: &Lease, at: (usize, usize), request: Request, steps: &mut Steps) {
        if request.stage != Stage::Sent || !self.may_grant(state, at.0, request) {
            return;
        }
        let label = Label::new("a majority confirms the leader, for the request of {m}", at.0, 0);
        update_request(state, at, Request { stage: Stage::Confirmed(state.leader.current), ..request }, label, steps);
    }

    /// Whether the newest leader's state allows the grant. Checked before and after the quorum round.
    fn may_grant(&self, state: &Lease, member: usize, request: Request) -> bool {
        let allowed = !state.leader.in_failover || !self.safeguards.has(Safeguard::NoGrantInFailover);
        usize::from(state.raft.primary) == member && state.raft.epoch == request.epoch && !state.leader.vacated && allowed
    }

    /// The leader replies and records the grant in one step. A leader that was deposed after its round still replies.
    fn grant(&self, state: &Lease, at: (usize, usize), request: Request, steps: &mut Steps) {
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
            if !confirmed || (is_current && !self.may_grant(state, at.0, request)) {
                continue;
            }
            let mut next = *state;
            let ticks_left = &mut next.leader.granted[usize::from(id)];
            *ticks_left = (*ticks_left).max(state.raft.lease + MARGIN);
            if request.stage == Stage::Sent {
                next.leader.early_round[usize::from(id)] = false;
            }
            let template = if is_current { "the leader grants it to {m}" } else { "a deposed leader grants it to {m}" };
            let granted = Request { stage: Stage::Granted(state.raft.lease), ..request };
            update_request(&next, at, granted, Label::new(template, at.0, 0), steps);
        }
    }

    /// Without the safeguard, a finished quorum round is used for a later request.
    fn start_early_round(&self, state: &Lease, steps: &mut Steps) {
        let id = usize::from(state.leader.current);
        if self.safeguards.has(Safeguard::RoundAfterRequest) || state.leader.early_round[id] {
            return;
        }
        let mut next = *state;
        next.leader.early_round[id] = true;
        steps.push(Step { label: Label::new("a majority confirms the leader, for no request", 0, 0), fault: false, next });
    }

    /// Elects the other agent. It waits out any lease that its predecessors may have granted, counted from now.
    fn elect(&self, state: &Lease, steps: &mut Steps) {
        if state.elections >= self.bounds.elections {
            return;
        }
        let wait = |longest: u8| longest + MARGIN;
        if !self.safeguards.has(Safeguard::WaitFromVotes) && state.leader.early_wait.is_none() {
            let mut next = *state;
            next.leader.early_wait = Some(wait(state.raft.max_lease));
            steps.push(Step { label: Label::new("another agent stands for election", 0, 0), fault: true, next });
            return;
        }
        let longest = if self.safeguards.has(Safeguard::LongestLeaseCounts) { state.raft.max_lease } else { state.raft.lease };
        let mut next = *state;
        next.elections += 1;
        let leader = &mut next.leader;
        leader.current = 1 - leader.current;
        let id = usize::from(leader.current);
        let led_before = leader.ever_led & 1 << leader.current != 0;
        leader.ever_led |= 1 << leader.current;
        leader.inherited = leader.early_wait.take().unwrap_or_else(|| wait(longest));
        if !self.safeguards.has(Safeguard::NewLeaderWaits) || (led_before && !self.safeguards.has(Safeguard::LeaderForgets)) {
            leader.inherited = 0;
        }
        if self.safeguards.has(Safeguard::LeaderForgets) {
            leader.granted[id] = 0;
        }
        (leader.in_failover, leader.vacated, leader.pending) = (false, false, None);
        steps.push(Step { label: Label::new("another leader is elected", 0, 0), fault: true, next });
    }

    /// An operator shortens the lease while grants of the old length are still outstanding.
    fn shorten(&self, state: &Lease, steps: &mut Steps) {
        if self.bounds.shorten && state.raft.lease > SHORT_LEASE {
            let mut next = *state;
            next.raft.lease = SHORT_LEASE;
            steps.push(Step { label: Label::new("the lease is shortened to {n}", 0, SHORT_LEASE), fault: true, next });
        }
    }

    /// Proposes a promotion once the epoch is vacated or all its grants have expired.
    fn propose(&self, state: &Lease, steps: &mut Steps) {
        let leader = &state.leader;
        let expired = leader.inherited == 0 && leader.granted[usize::from(leader.current)] == 0;
        if !leader.in_failover
            || leader.pending.is_some()
            || !(expired || leader.vacated)
            || state.raft.epoch >= self.bounds.epochs
        {
            return;
        }
        for member in 0..=u8::from(state.raft.others_vote) {
            let mut next = *state;
            next.leader.pending = Some(member);
            let label = Label::new("the leader proposes to appoint {m}", usize::from(member), 0);
            steps.push(Step { label, fault: false, next });
        }
    }
}

/// The leader suspects that the primary has failed. It may be wrong.
fn start_failover(state: &Lease, steps: &mut Steps) {
    if state.leader.in_failover {
        return;
    }
    let mut next = *state;
    next.leader.in_failover = true;
    steps.push(Step { label: Label::new("the leader begins to replace epoch {n}", 0, state.raft.epoch), fault: false, next });
}

fn commit(state: &Lease, steps: &mut Steps) {
    let Some(member) = state.leader.pending else { return };
    let mut next = *state;
    let (epoch, lease) = (state.raft.epoch + 1, state.raft.lease);
    next.raft = RaftState { epoch, primary: member, lease, max_lease: lease, ..state.raft };
    // The leader checks the state again before it replies, so its rounds for the old epoch grant nothing.
    for request in next.members.iter_mut().flat_map(|member| &mut member.requests).flatten() {
        if request.stage == Stage::Confirmed(state.leader.current) {
            request.stage = Stage::Sent;
        }
    }
    // The grants of the old epoch have expired or were given up.
    next.leader.granted = [0; 2];
    (next.leader.in_failover, next.leader.vacated, next.leader.pending) = (false, false, None);
    steps.push(Step { label: Label::new("{m} is appointed: epoch {n}", usize::from(member), epoch), fault: false, next });
}

fn update_request(state: &Lease, (member, slot): (usize, usize), request: Request, label: Label, steps: &mut Steps) {
    let mut next = *state;
    next.members[member].requests[slot] = Some(request);
    steps.push(Step { label, fault: false, next });
}
