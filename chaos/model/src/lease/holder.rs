//! Actions of the lease holder, and the passage of time.

use super::state::{DRIFT_MARGIN, LONG_LEASE, LeaseState, Member, Request, Server, Stage};
use super::{LeaseModel, Steps};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl LeaseModel {
    /// Advances all clocks by one tick. One member's clock may miss the tick, within the drift margin.
    pub(super) fn tick_steps(&self, state: &LeaseState, steps: &mut Steps) {
        let max_drift = if self.safeguards.has(Safeguard::ClocksWithinMargin) { DRIFT_MARGIN } else { DRIFT_MARGIN + 1 };
        for slow in [None, Some(0), Some(1)] {
            let mut next = *state;
            if slow.is_some() && state.drift >= max_drift {
                continue;
            }
            next.drift += u8::from(slow.is_some());
            let leader = &mut next.leader;
            leader.inherited_ticks_left = leader.inherited_ticks_left.saturating_sub(1);
            leader.grant_ticks_left = leader.grant_ticks_left.map(|left| left.saturating_sub(1));
            leader.early_wait = leader.early_wait.map(|left| left.saturating_sub(1));
            for member in (0..2).filter(|member| slow != Some(*member)) {
                tick_member(&mut next.members[member]);
            }
            let (template, fault) = match slow {
                None => ("a tick passes", false),
                Some(_) => ("a tick passes, not by the clock of {m}", true),
            };
            steps.push(Step { label: Label::new(template, slow.unwrap_or(0), 0), fault, next });
        }
    }

    pub(super) fn holder_steps(&self, state: &LeaseState, member: usize, steps: &mut Steps) {
        self.request_lease(state, member, steps);
        self.receive_grant(state, member, steps);
        self.arm_supervisor(state, member, steps);
        self.check_lease(state, member, steps);
        allow_writes(state, member, steps);
        vacate_epoch(state, member, steps);
        self.crash_or_start(state, member, steps);
    }

    /// The primary requests the lease for its epoch.
    fn request_lease(&self, state: &LeaseState, member: usize, steps: &mut Steps) {
        let (current, raft) = (&state.members[member], &state.raft);
        let epoch = raft.epoch;
        let is_primary = usize::from(raft.primary) == member && epoch > current.vacated_epoch && current.server != Server::Down;
        let slot = (0..usize::from(self.bounds.requests)).find(|slot| current.requests[*slot].is_none());
        let Some(slot) = slot.filter(|_| is_primary) else { return };
        let mut next = *state;
        next.members[member].requests[slot] = Some(Request { epoch, age: 0, stage: Stage::Sent });
        steps.push(Step { label: Label::new("{m} asks for the lease of epoch {n}", member, epoch), fault: false, next });
    }

    /// Delivers a lease grant to the member. The lease counts from the time at which the matching request was sent.
    fn receive_grant(&self, state: &LeaseState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        for (slot, request) in current.requests.iter().enumerate() {
            let Some(Request { epoch, age, stage: Stage::Granted(length) }) = *request else { continue };
            let mut next = *state;
            let updated = &mut next.members[member];
            updated.requests[slot] = None;
            let newest = current.requests.iter().flatten().filter(|other| other.epoch == epoch).map(|other| other.age).min();
            let age = if self.safeguards.has(Safeguard::GrantMatchesRequest) { age } else { newest.unwrap_or(age) };
            let age = if self.safeguards.has(Safeguard::DeadlineFromSending) { age } else { 0 };
            let left = length.saturating_sub(age);
            if epoch > current.vacated_epoch || !self.safeguards.has(Safeguard::VacatedIsFinal) {
                updated.lease_left = if updated.lease_epoch == epoch { updated.lease_left.max(left) } else { left };
                updated.lease_epoch = epoch;
            }
            steps.push(Step { label: Label::new("the grant reaches {m}, {n} ticks are left", member, left), fault: false, next });
        }
    }

    /// Gives the supervisor the deadline at which to fence. A newer epoch's deadline replaces the old one, even if earlier.
    fn arm_supervisor(&self, state: &LeaseState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        let newer = current.armed_epoch < current.lease_epoch && self.safeguards.has(Safeguard::DeadlinePerEpoch);
        if current.lease_left == 0 || !(newer || current.ticks_until_fence < current.lease_left) {
            return;
        }
        let mut next = *state;
        (next.members[member].ticks_until_fence, next.members[member].armed_epoch) = (current.lease_left, current.lease_epoch);
        next.members[member].fencing_exempt = state.raft.sole_member;
        steps.push(Step { label: Label::new("{m} arms its switch: {n} ticks", member, current.lease_left), fault: false, next });
    }

    /// The agent checks its lease before it makes the server writable. It may stall after the check.
    fn check_lease(&self, state: &LeaseState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        let epoch = current.lease_epoch;
        let same_epoch = current.armed_epoch == epoch || !self.safeguards.has(Safeguard::DeadlinePerEpoch);
        let armed = current.ticks_until_fence > 0 && same_epoch || !self.safeguards.has(Safeguard::DeadlineBeforeWrites);
        let vacated = epoch <= current.vacated_epoch && self.safeguards.has(Safeguard::VacatedIsFinal);
        if current.server != Server::ReadOnly || current.lease_left == 0 || !armed || vacated {
            return;
        }
        let mut next = *state;
        next.members[member].server = Server::Promoting(epoch);
        steps.push(Step {
            label: Label::new("{m} has the lease of epoch {n} and is about to open", member, epoch),
            fault: false,
            next,
        });
    }

    /// Restarts a stopped server, or crashes the server or the agent. A server that exits never writes in its epoch again. A
    /// restarted agent recovers its lease and deadline from the supervisor.
    fn crash_or_start(&self, state: &LeaseState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        if current.server == Server::Down {
            let mut next = *state;
            next.members[member].server = Server::ReadOnly;
            steps.push(Step { label: Label::new("the server of {m} starts", member, 0), fault: false, next });
            return;
        }
        if state.crashes >= self.bounds.crashes {
            return;
        }
        let mut next = *state;
        next.crashes += 1;
        kill_server(&mut next.members[member]);
        steps.push(Step { label: Label::new("the server of {m} crashes", member, 0), fault: true, next });
        let mut next = *state;
        next.crashes += 1;
        let updated = &mut next.members[member];
        (updated.lease_left, updated.lease_epoch, updated.requests) = (updated.ticks_until_fence, updated.armed_epoch, [None; 2]);
        if let Server::Promoting(_) = updated.server {
            kill_server(updated); // The restarted agent cannot know whether writes were enabled.
        }
        if !self.safeguards.has(Safeguard::VacatedIsDurable) {
            updated.vacated_epoch = 0;
        }
        steps.push(Step { label: Label::new("the agent of {m} crashes and starts anew", member, 0), fault: true, next });
    }
}

/// The command that makes the server writable takes effect, after any delay.
fn allow_writes(state: &LeaseState, member: usize, steps: &mut Steps) {
    let Server::Promoting(epoch) = state.members[member].server else { return };
    let mut next = *state;
    next.members[member].server = Server::Writable(epoch);
    steps.push(Step { label: Label::new("{m} opens in epoch {n}", member, epoch), fault: false, next });
}

/// The server permanently stops writing in this epoch. The member may then notify the leader.
fn vacate_epoch(state: &LeaseState, member: usize, steps: &mut Steps) {
    let current = &state.members[member];
    if let Server::Writable(epoch) = current.server {
        let mut next = *state;
        next.members[member].server = Server::ReadOnly;
        next.members[member].vacated_epoch = epoch;
        steps.push(Step { label: Label::new("{m} closes its server and vacates epoch {n}", member, epoch), fault: true, next });
    }
    let is_primary = usize::from(state.raft.primary) == member;
    if is_primary
        && current.vacated_epoch == state.raft.epoch
        && !state.leader.primary_vacated
        && !matches!(current.server, Server::Writable(_) | Server::Promoting(_))
    {
        let mut next = *state;
        next.leader.primary_vacated = true;
        next.leader.in_failover = true;
        steps.push(Step {
            label: Label::new("{m} tells that it has vacated epoch {n}", member, current.vacated_epoch),
            fault: false,
            next,
        });
    }
}

/// Advances one member's clock. At the lease deadline, the supervisor suspends a writable server and kills any other.
fn tick_member(member: &mut Member) {
    member.lease_left = member.lease_left.saturating_sub(1);
    if member.ticks_until_fence > 0 {
        member.ticks_until_fence -= 1;
        match member.server {
            _ if member.ticks_until_fence > 0 || member.fencing_exempt => {}
            Server::Writable(epoch) | Server::Suspended(epoch) => member.server = Server::Suspended(epoch),
            _ => kill_server(member),
        }
    }
    for slot in &mut member.requests {
        *slot = slot.map(|request| Request { age: request.age + 1, ..request }).filter(|request| request.age < LONG_LEASE);
    }
}

pub(super) fn kill_server(member: &mut Member) {
    if let Server::Promoting(epoch) | Server::Writable(epoch) | Server::Suspended(epoch) = member.server {
        member.vacated_epoch = member.vacated_epoch.max(epoch);
    }
    (member.server, member.ticks_until_fence, member.armed_epoch, member.lease_left) = (Server::Down, 0, 0, 0);
    member.fencing_exempt = false;
}
