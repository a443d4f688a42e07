//! The member's inputs and outputs.

use std::sync::Arc;
use std::time::Duration;

use super::{AttachedReplica, Op, OpOutcome, ProbeKind, Record, Responder, ServerFacts, SyncOp};
use crate::ids::{Epoch, MemberId, Nonce};
use crate::message::{Announce, Answer, Notice, Order, Renew, RenewReply};
use crate::position::Position;
use crate::state::{Applied, ClusterState, Command as Proposal};
use crate::time::Deadline;

/// An event for the member.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time passed.
    Tick,
    /// Raft applied a newer cluster state.
    State(Arc<ClusterState>),
    /// The state of the supervisor's dead-man's switch, which fences the server when the lease expires. It precedes
    /// [`Input::SupervisorUp`].
    DeadManSwitch {
        /// The supervisor can suspend the server instead of killing it.
        can_suspend: bool,
        /// The server is suspended.
        suspended: bool,
        /// The switch ignores its deadline: see [`super::Fence::Never`].
        ignores_deadline: bool,
    },
    /// The supervisor is connected.
    SupervisorUp {
        /// Identifies this run of the supervisor.
        nonce: Nonce,
        /// Whether a server runs under it.
        running: bool,
        /// The deadline of its dead-man's switch.
        armed: Option<(Epoch, Deadline)>,
        /// Whether the data directory is empty.
        empty: bool,
    },
    /// The connection to the supervisor is lost.
    SupervisorDown,
    /// The server seems about to exit. This is only a hint.
    Dying,
    /// The server has exited, and its process tree is empty.
    Exited { reason: String },
    /// The reply to [`Output::Kill`] if no server was running. [`Input::Exited`] reports the exit itself, and the server may have
    /// restarted since.
    NotRunning {
        /// The reason given in the kill request.
        reason: String,
    },
    /// An order from a coordinator.
    Order {
        /// Identifies the order. The member returns it in [`Output::Answer`].
        token: u64,
        order: Order,
    },
    /// The server operation started by [`Output::Op`] has ended.
    OpDone { id: u64, outcome: OpOutcome },
    /// The reply to [`super::StartupAction::Find`]: this primary is writable, and the local server has replayed all its WAL.
    Serves(MemberId),
    /// The synchronous replication change started by [`Output::SyncOp`] has ended.
    SyncOpDone {
        id: u64,
        /// The error, if any. After [`SyncOp::Confirm`], the primary's position, which any later primary must have reached.
        outcome: Result<Option<Position>, String>,
    },
    /// The dead-man's switch accepted or refused a deadline.
    Armed { epoch: Epoch, deadline: Deadline, ok: bool },
    /// The server's status, polled on the persistent connection.
    Status(Box<ServerFacts>),
    /// A probe ended.
    Probed {
        kind: ProbeKind,
        /// The probe's duration.
        took: Duration,
        error: Option<String>,
    },
    /// The server is overloaded: its threads wait for a CPU, or for a disk that still completes writes.
    Crowded,
    /// No thread of the server has run for a while: it is stopped, not overloaded.
    Stalled,
    /// A probe of the data volume ended.
    DiskProbed {
        /// It did not complete in time.
        stalled: bool,
    },
    /// The agent itself did not run for a while, so its timers say nothing about the server or the replicas.
    AgentResumed,
    /// The result of [`Output::ProbePrimary`].
    PrimaryProbed { primary: MemberId, responder: Responder },
    /// The receiver must be reconfigured, for example because the replication password has changed.
    FollowAnew,
    /// The replicas that are connected to this primary.
    Attached(Vec<AttachedReplica>),
    /// The member's record is durable up to the write numbered `seq`.
    Persisted { seq: u64 },
    /// The leader's reply to a report or lease request.
    Renewed(RenewReply),
    /// There is a new Raft leader, which has no reports yet.
    Leader,
    /// A proposal has ended; `None`: outcome unknown.
    Proposed { id: u64, applied: Option<Applied> },
    /// The agent was asked to stop.
    Leave {
        /// How long a primary waits for a successor before it stops anyway.
        patience: Duration,
    },
    /// An operator requested a reclone.
    Reinit,
    /// The server will never start on its data.
    Unusable {
        reason: String,
        /// Another server version could use the data, so the reclone waits as long as a failover may need writes that this member
        /// acknowledged.
        may_wait: bool,
    },
    /// A table differs from the primary's, and the member may be recloned.
    Differs { table: String },
}

/// An action that the member asks the runtime to perform.
#[derive(Clone, Debug)]
pub enum Output {
    /// Write the member's persistent record to disk.
    Persist {
        /// A record with a higher number replaces one with a lower.
        seq: u64,
        record: Record,
    },
    /// Run a server operation. Only one runs at a time.
    Op { id: u64, op: Op },
    /// The running server operation must stop waiting for other members. It still finishes its local changes.
    Supersede,
    /// Change the server's synchronous replication. This runs independently of [`Output::Op`].
    SyncOp { id: u64, op: SyncOp },
    /// Arm the supervisor's dead-man's switch.
    Arm { epoch: Epoch, deadline: Deadline },
    /// Suspend the server now. The next [`Output::Arm`] resumes it.
    Suspend { epoch: Epoch },
    /// Disarm the switch: the server is fenced.
    Disarm { epoch: Epoch },
    /// Kill the server's process tree now, whatever else runs.
    Kill { reason: String },
    /// Probe the server and the agent of this primary, whose replication stream is silent.
    ProbePrimary(MemberId),
    /// Send the leader a report, possibly with a lease request.
    Renew(Box<Renew>),
    /// Notify the leader.
    Notice(Notice),
    /// Answer an order.
    Answer {
        /// The order's token.
        token: u64,
        answer: Answer,
    },
    /// Propose to the leader.
    Propose { id: u64, proposal: Box<Proposal> },
    /// Notify all routers.
    Announce(Announce),
    /// The agent may exit.
    Done,
}
