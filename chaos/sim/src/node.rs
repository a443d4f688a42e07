//! One member's machine: agent, supervisor, server, disk.

use std::collections::BTreeMap;

use regent_core::coordinator::Coordinator;
use regent_core::member::{Fence, Member, Record};
use regent_core::message::FrozenAnswer;
use regent_core::{Ballot, Deadline, Epoch, Nonce};

use crate::clock::{MachineClock, Micros};
use crate::server::Server;

pub struct Node {
    /// Has no database.
    pub witness: bool,
    pub clock: MachineClock,
    /// `None` while the agent is down.
    pub agent: Option<Agent>,
    /// The number of agent starts.
    pub incarnation: u64,
    /// The number of machine boots.
    pub boot: u64,
    /// The agent does nothing until then.
    pub paused_until: Micros,
    /// The member record on disk.
    pub record: Record,
    /// The newest record that is being written.
    pub pending_record: Option<Record>,
    /// The disk is busy with earlier records until then.
    pub disk_busy_until: Micros,
    /// The factor by which disk writes are slowed.
    pub disk_slowdown: u64,
    /// `None` while the supervisor is down.
    pub supervisor: Option<Supervisor>,
    /// The supervisor does nothing until then.
    pub supervisor_paused_until: Micros,
    pub server: Server,
    /// The number of committed Raft entries that the node has applied.
    pub applied: usize,
    /// The newest Raft term that the node has seen.
    pub term_seen: u64,
    /// The node that it believes to be the Raft leader.
    pub leader_hint: Option<usize>,
    /// When it last heard from that leader.
    pub heard_at: Micros,
    pub election_timeout: Micros,
    /// The last reply to a freeze, kept for a negative control.
    pub stale_reply: Option<FrozenAnswer>,
}

/// A running agent.
pub struct Agent {
    pub incarnation: u64,
    pub last_tick: Micros,
    pub member: Member,
    /// The coordinator state machine, with its term.
    pub coordinator: Option<(u64, Coordinator)>,
    /// The term in which the agent believes that it is the Raft leader.
    pub leader_term: Option<u64>,
    /// Orders that await a reply, by token.
    pub pending_orders: BTreeMap<u64, ReplyTo>,
    /// The sender (node and agent incarnation) of each lease renewal that awaits a reply, by token.
    pub renewals: BTreeMap<u64, (usize, u64)>,
    /// Shared by orders and renewals.
    pub next_token: u64,
    /// Incremented whenever an operation begins or ends.
    pub generation: u64,
    /// The request number of the newest lease renewal.
    pub newest_request: u64,
    /// The number of server exits reported to the agent. An exit ends every wait for the server.
    pub exit_count: u64,
}

/// The coordinator that awaits the reply to an order.
#[derive(Clone, Copy, Debug)]
pub struct ReplyTo {
    pub node: usize,
    /// The incarnation of the coordinator's agent.
    pub incarnation: u64,
    pub term: u64,
    pub ballot: Ballot,
    /// Whether the order lifts a freeze.
    pub unfreezes: bool,
}

/// The dead-man's switch.
#[derive(Clone, Copy, Debug)]
pub struct Supervisor {
    /// Identifies this supervisor process.
    pub nonce: Nonce,
    /// The lease that it enforces.
    pub armed: Option<(Epoch, Deadline)>,
    /// The newest epoch that it was armed for.
    pub newest: Epoch,
    /// The newest epoch that it fired for.
    pub fired: Epoch,
    /// What it does at the deadline.
    pub fence: Fence,
}

impl Node {
    /// Whether the agent is running and not paused.
    #[must_use]
    pub fn is_awake(&self, now: Micros) -> bool {
        self.agent.is_some() && self.paused_until <= now
    }
}
