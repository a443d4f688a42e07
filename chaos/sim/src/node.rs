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
    /// The number of agent starts. It identifies the current agent process.
    pub incarnation: u64,
    /// The number of machine boots.
    pub boot_count: u64,
    /// The agent does nothing until then.
    pub paused_until: Micros,
    /// The member's durable state, as it is on disk.
    pub record: Record,
    /// The newest version of `record` that the agent has begun to write to disk.
    pub pending_record: Option<Record>,
    /// The disk is busy with earlier records until then.
    pub disk_busy_until: Micros,
    /// The factor by which disk writes are slowed.
    pub disk_slowdown: u64,
    /// The agent process and ID of each `Follow` operation that the server has yet to finish.
    pub running_follows: std::collections::BTreeSet<(u64, u64)>,
    /// `None` while the supervisor is down.
    pub supervisor: Option<Supervisor>,
    /// The supervisor does nothing until then.
    pub supervisor_paused_until: Micros,
    pub server: Server,
    /// The number of committed Raft entries that the node has applied.
    pub applied_index: usize,
    /// The newest Raft term that the node has seen.
    pub term_seen: u64,
    /// The node that it believes to be the Raft leader.
    pub leader_hint: Option<usize>,
    /// When the node last heard from the Raft leader.
    pub leader_heard_at: Micros,
    pub election_timeout: Micros,
    /// The last position that the member reported for a failover. [`crate::Control::AnswerOfAnOlderFreeze`] replays it in a later
    /// failover.
    pub stale_reply: Option<FrozenAnswer>,
}

/// A running agent.
pub struct Agent {
    /// Identifies this agent process: the number of agent starts on its node.
    pub incarnation: u64,
    pub last_tick: Micros,
    pub member: Member,
    /// The Raft term and the state machine of the coordinator, which runs failovers on the Raft leader.
    pub coordinator: Option<(u64, Coordinator)>,
    /// The term in which the agent believes that it is the Raft leader.
    pub leader_term: Option<u64>,
    /// The coordinator's orders that this member has not answered yet, by token.
    pub pending_orders: BTreeMap<u64, ReplyTo>,
    /// The sender (node and agent incarnation) of each lease renewal that awaits a reply, by token.
    pub pending_renewals: BTreeMap<u64, (usize, u64)>,
    /// The counter for the keys of `pending_orders` and `pending_renewals`.
    pub next_token: u64,
    /// Incremented whenever a server operation begins or ends, so that probes that overlap one can be discarded.
    pub op_generation: u64,
    /// The request number of the newest lease renewal.
    pub newest_request: u64,
    /// The number of server exits reported to the agent. An operation that waits for the server fails when it changes.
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
    /// Whether the order (follow or promote) releases a member that has stopped receiving for a failover.
    pub unfreezes: bool,
}

/// The supervisor, which fences the server when its lease expires.
#[derive(Clone, Copy, Debug)]
pub struct Supervisor {
    /// Identifies this supervisor process.
    pub nonce: Nonce,
    /// The lease that it enforces.
    pub armed_lease: Option<(Epoch, Deadline)>,
    /// The newest epoch for which it accepted a lease.
    pub newest_epoch: Epoch,
    /// The newest epoch in which it killed the server to enforce the lease.
    pub fenced_epoch: Epoch,
    /// How it fences the server at the lease deadline.
    pub fence_mode: Fence,
}

impl Node {
    /// Whether the agent is running and not paused.
    #[must_use]
    pub fn is_agent_running(&self, now: Micros) -> bool {
        self.agent.is_some() && self.paused_until <= now
    }
}
