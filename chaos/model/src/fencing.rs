//! Model of two members with power fencing (docs/development/fencing-protocol.md).
//!
//! The model has no time, so a member may suspect its peer at any moment. That covers cut links, stalls and every fencing delay.
//! A fence device reports a suspended host as off.
//! It assumes that the lease and the sync set work as long as the two Raft logs do not fork.
//!
//! Each member has its own Raft log. It covers boots, suspensions, agent restarts, unflushed
//! entries, joint consensus and late power-off commands. It checks `at_most_one_side_continues`, `one_writer`,
//! `no_acknowledged_write_is_lost` and `a_stale_member_never_fences`.

mod raft;
mod takeover;

use crate::explore::{Label, Model, Step, member_letter};
use crate::{Bounds, Safeguards};

#[derive(Clone, Copy, Debug)]
pub struct FencingModel {
    pub bounds: Bounds,
    pub safeguards: Safeguards,
}

#[derive(Clone, Copy, Debug, Hash)]
pub struct FencingState {
    hosts: [Host; 2],
    crashes: u8,
    /// Power-off commands are not faults of the environment, so they have their own count.
    attempts: u8,
    stale_member_fenced: bool,
}

#[derive(Clone, Copy, Debug, Hash)]
struct Host {
    is_on: bool,
    /// The host counts as off, but keeps its memory.
    is_suspended: bool,
    /// The Raft log in memory, on disk, and as far as the member knows it to be committed.
    log: Log,
    flushed: Log,
    applied: Log,
    /// The member has learned that its peer has not taken over.
    is_armed: bool,
    phase: Phase,
    has_all_writes: bool,
    /// A power-off command is on its way to this host. It outlives its sender.
    off_pending: bool,
}

/// A Raft log, represented by its last entry and the state after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Log {
    /// Only a takeover increases it.
    term: u8,
    index: u8,
    voters: Voters,
    primary: usize,
    degraded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Voters {
    Both,
    /// Joint consensus between `Both` and `Only`.
    Joint(usize),
    Only(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Watching,
    PoweringOff,
    Confirmed,
}

/// Collects the actions of one host.
struct Actions<'a> {
    state: &'a FencingState,
    me: usize,
    steps: &'a mut Vec<Step<FencingState>>,
}

impl Actions<'_> {
    fn hosts(&self) -> (Host, Host) {
        (self.state.hosts[self.me], self.state.hosts[1 - self.me])
    }

    /// `change` gets this host and its peer.
    fn add(&mut self, template: &'static str, change: impl FnOnce(&mut Host, &mut Host)) -> &mut Step<FencingState> {
        let (mut next, (mut host, mut peer)) = (*self.state, self.hosts());
        change(&mut host, &mut peer);
        (next.hosts[self.me], next.hosts[1 - self.me]) = (host, peer);
        let index = self.steps.len();
        self.steps.push(Step { label: Label::new(template, self.me, 0), fault: false, next });
        &mut self.steps[index]
    }
}

impl FencingState {
    /// Whether the member is primary, and has the quorum that its lease needs.
    fn serves(&self, me: usize) -> bool {
        let (host, peer) = (self.hosts[me], self.hosts[1 - me]);
        let has_quorum = host.log.voters == Voters::Only(me) || (peer.is_on && peer.log == host.log);
        host.is_on && has_quorum && host.applied == host.log && host.log.primary == me
    }
}

impl Model for FencingModel {
    type State = FencingState;

    fn initial(&self) -> FencingState {
        let log = Log { term: 0, index: 0, voters: Voters::Both, primary: 0, degraded: false };
        let host = Host {
            is_on: true,
            is_suspended: false,
            log,
            flushed: log,
            applied: log,
            is_armed: true,
            phase: Phase::Watching,
            has_all_writes: true,
            off_pending: false,
        };
        FencingState { hosts: [host; 2], crashes: 0, attempts: 0, stale_member_fenced: false }
    }

    fn steps(&self, state: &FencingState) -> Vec<Step<FencingState>> {
        let mut steps = Vec::new();
        for me in 0..2 {
            let mut actions = Actions { state, me, steps: &mut steps };
            self.power_steps(&mut actions);
            self.suspension_steps(&mut actions);
            if state.hosts[me].is_on {
                raft::replication_steps(&mut actions);
                self.proposal_steps(&mut actions);
                self.arming_step(&mut actions);
                self.fencing_steps(&mut actions);
            }
        }
        steps
    }

    fn violated_invariant(&self, state: &FencingState) -> Option<&'static str> {
        if (0..2).all(|me| state.hosts[me].log.voters == Voters::Only(me)) {
            Some("at_most_one_side_continues")
        } else if state.serves(0) && state.serves(1) {
            Some("one_writer")
        } else if (0..2).any(|me| state.serves(me) && !state.hosts[me].has_all_writes) {
            Some("no_acknowledged_write_is_lost")
        } else {
            state.stale_member_fenced.then_some("a_stale_member_never_fences")
        }
    }

    fn symmetries(&self, state: &FencingState) -> Vec<FencingState> {
        vec![*state]
    }

    fn is_recovered(&self, state: &FencingState) -> bool {
        state.serves(0) || state.serves(1)
    }

    fn describe(&self, state: &FencingState) -> String {
        let describe = |me: u8| {
            let Host { is_on, is_suspended, log, is_armed, phase, .. } = state.hosts[usize::from(me)];
            let power = if is_suspended {
                "suspended"
            } else if is_on {
                "on"
            } else {
                "off"
            };
            format!("{} {power}, {phase:?}, armed: {is_armed}, {log:?}", member_letter(me))
        };
        [0, 1].map(describe).join("; ")
    }
}
