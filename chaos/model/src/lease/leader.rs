//! The grantor's side: rounds, grants, elections, another epoch.

use super::state::{Agreed, Lease, MARGIN, Request, SHORT, Stage};
use super::{LeaseModel, Steps};
use crate::explore::{Step, What};
use crate::safeguard::Safeguard;

// === impl LeaseModel: the leader ===

impl LeaseModel {
    pub(super) fn lead(&self, state: &Lease, steps: &mut Steps) {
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
        if state.agreed.others_vote {
            self.elect(state, steps);
            begin_replacement(state, steps);
        }
        self.cancel_replacement(state, steps);
        self.shorten(state, steps);
        self.propose(state, steps);
        commit(state, steps);
    }

    /// A majority confirms the leader, after the request has arrived: only the newest leader gets that.
    fn confirm(&self, state: &Lease, at: (usize, usize), request: Request, steps: &mut Steps) {
        if request.stage != Stage::Sent || !self.may_grant(state, at.0, request) {
            return;
        }
        let what = What::new("a majority confirms the leader, for the request of {m}", at.0, 0);
        put(state, at, Request { stage: Stage::Confirmed(state.leader.office), ..request }, what, steps);
    }

    /// What the newest leader knows forbids nothing; looked at before the round and after it.
    fn may_grant(&self, state: &Lease, member: usize, request: Request) -> bool {
        let free = !state.leader.replacing || !self.safeguards.has(Safeguard::NoGrantWhileReplacing);
        usize::from(state.agreed.primary) == member && state.agreed.epoch == request.epoch && !state.leader.told && free
    }

    /// Answers, and remembers at that instant. A leader that was deposed meanwhile answers all the same.
    fn grant(&self, state: &Lease, at: (usize, usize), request: Request, steps: &mut Steps) {
        for office in 0..2_u8 {
            let newest = state.leader.office == office;
            let round = state.leader.round[usize::from(office)];
            let confirmed = match request.stage {
                Stage::Confirmed(by) => by == office,
                Stage::Sent => {
                    round || (!self.safeguards.has(Safeguard::MajorityConfirms) && state.leader.led & 1 << office != 0)
                }
                Stage::Granted(_) => false,
            };
            if !confirmed || (newest && !self.may_grant(state, at.0, request)) {
                continue;
            }
            let mut next = *state;
            let memory = &mut next.leader.granted[usize::from(office)];
            *memory = (*memory).max(state.agreed.lease + MARGIN);
            if request.stage == Stage::Sent {
                next.leader.round[usize::from(office)] = false;
            }
            let sentence = if newest { "the leader grants it to {m}" } else { "a deposed leader grants it to {m}" };
            let granted = Request { stage: Stage::Granted(state.agreed.lease), ..request };
            put(&next, at, granted, What::new(sentence, at.0, 0), steps);
        }
    }

    /// Without the safeguard, a round that has ended is used for a request that comes later.
    fn start_early_round(&self, state: &Lease, steps: &mut Steps) {
        let office = usize::from(state.leader.office);
        if self.safeguards.has(Safeguard::RoundAfterRequest) || state.leader.round[office] {
            return;
        }
        let mut next = *state;
        next.leader.round[office] = true;
        steps.push(Step { what: What::new("a majority confirms the leader, for no request", 0, 0), fault: false, next });
    }

    /// The other one is elected. It waits out whatever its predecessors may have granted, counted from now.
    fn elect(&self, state: &Lease, steps: &mut Steps) {
        if state.elections >= self.bounds.elections {
            return;
        }
        let wait = |longest: u8| longest + MARGIN;
        if !self.safeguards.has(Safeguard::WaitFromVotes) && state.leader.standing.is_none() {
            let mut next = *state;
            next.leader.standing = Some(wait(state.agreed.longest));
            steps.push(Step { what: What::new("another agent stands for election", 0, 0), fault: true, next });
            return;
        }
        let longest = if self.safeguards.has(Safeguard::LongestLeaseCounts) { state.agreed.longest } else { state.agreed.lease };
        let mut next = *state;
        next.elections += 1;
        let leader = &mut next.leader;
        leader.office = 1 - leader.office;
        let office = usize::from(leader.office);
        let returns = leader.led & 1 << leader.office != 0;
        leader.led |= 1 << leader.office;
        leader.inherited = leader.standing.take().unwrap_or_else(|| wait(longest));
        if !self.safeguards.has(Safeguard::NewLeaderWaits) || (returns && !self.safeguards.has(Safeguard::LeaderForgets)) {
            leader.inherited = 0;
        }
        if self.safeguards.has(Safeguard::LeaderForgets) {
            leader.granted[office] = 0;
        }
        (leader.replacing, leader.told, leader.undecided) = (false, false, None);
        steps.push(Step { what: What::new("another leader is elected", 0, 0), fault: true, next });
    }

    /// A person shortens the lease; grants of the old length are still under way.
    fn shorten(&self, state: &Lease, steps: &mut Steps) {
        if self.bounds.shorten && state.agreed.lease > SHORT {
            let mut next = *state;
            next.agreed.lease = SHORT;
            steps.push(Step { what: What::new("the lease is shortened to {n}", 0, SHORT), fault: true, next });
        }
    }

    /// Another epoch, once every grant of this one is over, or it was vacated.
    fn propose(&self, state: &Lease, steps: &mut Steps) {
        let leader = &state.leader;
        let over = leader.inherited == 0 && leader.granted[usize::from(leader.office)] == 0;
        if !leader.replacing || leader.undecided.is_some() || !(over || leader.told) || state.agreed.epoch >= self.bounds.epochs {
            return;
        }
        for member in 0..=u8::from(state.agreed.others_vote) {
            let mut next = *state;
            next.leader.undecided = Some(member);
            let what = What::new("the leader proposes to appoint {m}", usize::from(member), 0);
            steps.push(Step { what, fault: false, next });
        }
    }
}

/// The leader takes the primary for dead, rightly or not.
fn begin_replacement(state: &Lease, steps: &mut Steps) {
    if state.leader.replacing {
        return;
    }
    let mut next = *state;
    next.leader.replacing = true;
    steps.push(Step { what: What::new("the leader begins to replace epoch {n}", 0, state.agreed.epoch), fault: false, next });
}

fn commit(state: &Lease, steps: &mut Steps) {
    let Some(member) = state.leader.undecided else { return };
    let mut next = *state;
    let (epoch, lease) = (state.agreed.epoch + 1, state.agreed.lease);
    next.agreed = Agreed { epoch, primary: member, lease, longest: lease, ..state.agreed };
    // The leader looks at the state again before it answers: its rounds for the old epoch lead to nothing.
    for request in next.members.iter_mut().flat_map(|member| &mut member.requests).flatten() {
        if request.stage == Stage::Confirmed(state.leader.office) {
            request.stage = Stage::Sent;
        }
    }
    // Grants of the old epoch are over, or were given back.
    next.leader.granted = [0; 2];
    (next.leader.replacing, next.leader.told, next.leader.undecided) = (false, false, None);
    steps.push(Step { what: What::new("{m} is appointed: epoch {n}", usize::from(member), epoch), fault: false, next });
}

fn put(state: &Lease, (member, slot): (usize, usize), request: Request, what: What, steps: &mut Steps) {
    let mut next = *state;
    next.members[member].requests[slot] = Some(request);
    steps.push(Step { what, fault: false, next });
}
