//! One member's machine: agent, supervisor, server, disk.

use std::collections::BTreeMap;

use regent_core::coordinator::Coordinator;
use regent_core::member::{Fence, Member, Record};
use regent_core::message::FrozenAnswer;
use regent_core::{Ballot, Deadline, Epoch, Nonce};

use crate::clock::{MachineClock, Micros};
use crate::server::Server;

/// One machine.
pub struct Node {
    /// Has no database.
    pub witness: bool,
    /// Its clocks.
    pub clock: MachineClock,
    /// Its agent, while it runs.
    pub agent: Option<Agent>,
    /// Starts of the agent.
    pub incarnation: u64,
    /// Starts of the machine.
    pub boot: u64,
    /// The agent does nothing until then.
    pub paused_until: Micros,
    /// The record as it is on disk.
    pub record: Record,
    /// The newest record that is being written.
    pub writing: Option<Record>,
    /// The disk is busy with earlier records until then.
    pub disk_busy_until: Micros,
    /// Writes take this many times longer.
    pub disk_slow: u64,
    /// Its supervisor, while it runs.
    pub supervisor: Option<Supervisor>,
    /// The supervisor does nothing until then.
    pub supervisor_paused_until: Micros,
    /// Its server.
    pub server: Server,
    /// Committed entries that it has applied.
    pub applied: usize,
    /// The newest term that it has seen.
    pub term_seen: u64,
    /// Whom it takes for the leader.
    pub leader_hint: Option<usize>,
    /// When it last heard that leader.
    pub heard_at: Micros,
    /// Its election time-out.
    pub patience: Micros,
    /// Its last answer to a freeze; for a negative control.
    pub stale_answer: Option<FrozenAnswer>,
}

/// A running agent.
pub struct Agent {
    /// Which start.
    pub incarnation: u64,
    /// When its loop looked at the clocks last.
    pub ticked: Micros,
    /// Its decisions.
    pub member: Member,
    /// Its decisions as coordinator, with the term.
    pub coordinator: Option<(u64, Coordinator)>,
    /// The term in which it takes itself for the leader.
    pub leading: Option<u64>,
    /// Orders that wait for their answers.
    pub answers: BTreeMap<u64, AnswerTo>,
    /// Renewals that wait for their answers.
    pub renewals: BTreeMap<u64, (usize, u64)>,
    /// Numbers of both.
    pub next_token: u64,
    /// +1 whenever an operation begins or ends.
    pub generation: u64,
    /// The number of its newest renewal.
    pub newest_request: u64,
    /// How often it heard that its server had ended: who waited for the server then waits no more.
    pub ends_heard: u64,
}

/// Who waits for the answer to an order.
#[derive(Clone, Copy, Debug)]
pub struct AnswerTo {
    /// The coordinator's machine.
    pub node: usize,
    /// Its agent.
    pub incarnation: u64,
    /// Its term.
    pub term: u64,
    /// The order's ballot.
    pub ballot: Ballot,
    /// The order lifts a promise.
    pub lifts: bool,
}

/// The dead-man's switch.
#[derive(Clone, Copy, Debug)]
pub struct Supervisor {
    /// Its incarnation.
    pub nonce: Nonce,
    /// What it is armed with.
    pub armed: Option<(Epoch, Deadline)>,
    /// The newest epoch that it was armed for.
    pub newest: Epoch,
    /// The newest epoch that it fired for.
    pub fired: Epoch,
    /// What it does at the deadline.
    pub fence: Fence,
}

// === impl Node ===

impl Node {
    /// Whether its agent runs and is not paused.
    #[must_use]
    pub fn is_awake(&self, now: Micros) -> bool {
        self.agent.is_some() && self.paused_until <= now
    }
}
