//! The holder's side, and time.

use super::state::{LONG, Lease, MARGIN, Member, Request, Server, Stage};
use super::{LeaseModel, Steps};
use crate::explore::{Step, What};
use crate::safeguard::Safeguard;

// === impl LeaseModel: the holder ===

impl LeaseModel {
    /// A tick, for everybody; a member's clock may lose one, within the margin.
    pub(super) fn time_passes(&self, state: &Lease, steps: &mut Steps) {
        let allowed = if self.safeguards.has(Safeguard::ClocksWithinMargin) { MARGIN } else { MARGIN + 1 };
        for loser in [None, Some(0), Some(1)] {
            let mut next = *state;
            if loser.is_some() && state.lost >= allowed {
                continue;
            }
            next.lost += u8::from(loser.is_some());
            let leader = &mut next.leader;
            leader.inherited = leader.inherited.saturating_sub(1);
            leader.granted = leader.granted.map(|left| left.saturating_sub(1));
            leader.standing = leader.standing.map(|left| left.saturating_sub(1));
            for member in (0..2).filter(|member| loser != Some(*member)) {
                tick(&mut next.members[member]);
            }
            let (sentence, fault) = match loser {
                None => ("a tick passes", false),
                Some(_) => ("a tick passes, not by the clock of {m}", true),
            };
            steps.push(Step { what: What::new(sentence, loser.unwrap_or(0), 0), fault, next });
        }
    }

    pub(super) fn hold(&self, state: &Lease, member: usize, steps: &mut Steps) {
        self.request(state, member, steps);
        self.take_grant(state, member, steps);
        self.arm(state, member, steps);
        self.look(state, member, steps);
        open(state, member, steps);
        vacate(state, member, steps);
        self.crash(state, member, steps);
    }

    /// Asks for the lease of the epoch in which it is appointed.
    fn request(&self, state: &Lease, member: usize, steps: &mut Steps) {
        let (me, agreed) = (&state.members[member], &state.agreed);
        let epoch = agreed.epoch;
        let named = usize::from(agreed.primary) == member && epoch > me.vacated && me.server != Server::Off;
        let slot = (0..usize::from(self.bounds.requests)).find(|slot| me.requests[*slot].is_none());
        let Some(slot) = slot.filter(|_| named) else { return };
        let mut next = *state;
        next.members[member].requests[slot] = Some(Request { epoch, age: 0, stage: Stage::Sent });
        steps.push(Step { what: What::new("{m} asks for the lease of epoch {n}", member, epoch), fault: false, next });
    }

    /// Counts from the instant at which it sent the request that this grant answers.
    fn take_grant(&self, state: &Lease, member: usize, steps: &mut Steps) {
        let me = &state.members[member];
        for (slot, request) in me.requests.iter().enumerate() {
            let Some(Request { epoch, age, stage: Stage::Granted(length) }) = *request else { continue };
            let mut next = *state;
            let you = &mut next.members[member];
            you.requests[slot] = None;
            let newest = me.requests.iter().flatten().filter(|other| other.epoch == epoch).map(|other| other.age).min();
            let age = if self.safeguards.has(Safeguard::GrantMatchesRequest) { age } else { newest.unwrap_or(age) };
            let age = if self.safeguards.has(Safeguard::DeadlineFromSending) { age } else { 0 };
            let left = length.saturating_sub(age);
            if epoch > me.vacated || !self.safeguards.has(Safeguard::VacatedIsFinal) {
                you.lease_left = if you.lease_epoch == epoch { you.lease_left.max(left) } else { left };
                you.lease_epoch = epoch;
            }
            steps.push(Step { what: What::new("the grant reaches {m}, {n} ticks are left", member, left), fault: false, next });
        }
    }

    /// The switch gets the agent's deadline. That of a newer epoch replaces a later one of an older epoch.
    fn arm(&self, state: &Lease, member: usize, steps: &mut Steps) {
        let me = &state.members[member];
        let newer = me.armed_epoch < me.lease_epoch && self.safeguards.has(Safeguard::ArmedForOneEpoch);
        if me.lease_left == 0 || !(newer || me.armed < me.lease_left) {
            return;
        }
        let mut next = *state;
        (next.members[member].armed, next.members[member].armed_epoch) = (me.lease_left, me.lease_epoch);
        next.members[member].exempt = state.agreed.alone;
        steps.push(Step { what: What::new("{m} arms its switch: {n} ticks", member, me.lease_left), fault: false, next });
    }

    /// Looks at its lease before it opens the server. It may stall after that.
    fn look(&self, state: &Lease, member: usize, steps: &mut Steps) {
        let me = &state.members[member];
        let epoch = me.lease_epoch;
        let for_it = me.armed_epoch == epoch || !self.safeguards.has(Safeguard::ArmedForOneEpoch);
        let armed = me.armed > 0 && for_it || !self.safeguards.has(Safeguard::ArmedFirst);
        let spent = epoch <= me.vacated && self.safeguards.has(Safeguard::VacatedIsFinal);
        if me.server != Server::Closed || me.lease_left == 0 || !armed || spent {
            return;
        }
        let mut next = *state;
        next.members[member].server = Server::Opening(epoch);
        steps.push(Step {
            what: What::new("{m} has the lease of epoch {n} and is about to open", member, epoch),
            fault: false,
            next,
        });
    }

    /// Server or agent. A server that ended has vacated its epoch; a new agent finds lease and deadline at the supervisor.
    fn crash(&self, state: &Lease, member: usize, steps: &mut Steps) {
        let me = &state.members[member];
        if me.server == Server::Off {
            let mut next = *state;
            next.members[member].server = Server::Closed;
            steps.push(Step { what: What::new("the server of {m} starts", member, 0), fault: false, next });
            return;
        }
        if state.crashes >= self.bounds.crashes {
            return;
        }
        let mut next = *state;
        next.crashes += 1;
        end(&mut next.members[member]);
        steps.push(Step { what: What::new("the server of {m} crashes", member, 0), fault: true, next });
        let mut next = *state;
        next.crashes += 1;
        let you = &mut next.members[member];
        (you.lease_left, you.lease_epoch, you.requests) = (you.armed, you.armed_epoch, [None; 2]);
        if let Server::Opening(_) = you.server {
            end(you); // The outcome of a command is unknown: killed.
        }
        if !self.safeguards.has(Safeguard::VacatedIsDurable) {
            you.vacated = 0;
        }
        steps.push(Step { what: What::new("the agent of {m} crashes and starts anew", member, 0), fault: true, next });
    }
}

/// The command runs, however late.
fn open(state: &Lease, member: usize, steps: &mut Steps) {
    let Server::Opening(epoch) = state.members[member].server else { return };
    let mut next = *state;
    next.members[member].server = Server::Open(epoch);
    steps.push(Step { what: What::new("{m} opens in epoch {n}", member, epoch), fault: false, next });
}

/// The server is closed for good in this epoch; the leader may be told.
fn vacate(state: &Lease, member: usize, steps: &mut Steps) {
    let me = &state.members[member];
    if let Server::Open(epoch) = me.server {
        let mut next = *state;
        next.members[member].server = Server::Closed;
        next.members[member].vacated = epoch;
        steps.push(Step { what: What::new("{m} closes its server and vacates epoch {n}", member, epoch), fault: true, next });
    }
    let named = usize::from(state.agreed.primary) == member;
    if named
        && me.vacated == state.agreed.epoch
        && !state.leader.told
        && !matches!(me.server, Server::Open(_) | Server::Opening(_))
    {
        let mut next = *state;
        next.leader.told = true;
        next.leader.replacing = true;
        steps.push(Step { what: What::new("{m} tells that it has vacated epoch {n}", member, me.vacated), fault: false, next });
    }
}

/// At the deadline the supervisor suspends an open server, and kills any other.
fn tick(member: &mut Member) {
    member.lease_left = member.lease_left.saturating_sub(1);
    if member.armed > 0 {
        member.armed -= 1;
        match member.server {
            _ if member.armed > 0 || member.exempt => {}
            Server::Open(epoch) | Server::Suspended(epoch) => member.server = Server::Suspended(epoch),
            _ => end(member),
        }
    }
    for slot in &mut member.requests {
        *slot = slot.map(|request| Request { age: request.age + 1, ..request }).filter(|request| request.age < LONG);
    }
}

/// The server has ended.
pub(super) fn end(member: &mut Member) {
    if let Server::Opening(epoch) | Server::Open(epoch) | Server::Suspended(epoch) = member.server {
        member.vacated = member.vacated.max(epoch);
    }
    (member.server, member.armed, member.armed_epoch, member.lease_left) = (Server::Off, 0, 0, 0);
    member.exempt = false;
}
