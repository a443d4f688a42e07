//! The member's inputs and outputs.

use std::sync::Arc;
use std::time::Duration;

use super::{AttachedReplica, Op, OpOutcome, ProbeKind, Record, Responder, ServerFacts, SyncOp};
use crate::ids::{Epoch, MemberId, Nonce};
use crate::message::{Announce, Answer, Notice, Order, Renew, RenewReply};
use crate::position::Position;
use crate::state::{Applied, ClusterState, Command as Proposal};
use crate::time::Deadline;

/// What happens to a member.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time passed.
    Tick,
    /// A newer state was applied.
    State(Arc<ClusterState>),
    /// The state of the supervisor's dead-man's switch. It precedes [`Input::SupervisorUp`].
    Switch {
        /// The supervisor can suspend the server instead of killing it.
        can_suspend: bool,
        /// The server is suspended.
        suspended: bool,
        /// The switch ignores its deadline: see [`super::Fence::Never`].
        exempt: bool,
    },
    /// The supervisor is connected.
    SupervisorUp {
        /// Its incarnation.
        nonce: Nonce,
        /// Whether a server runs under it.
        running: bool,
        /// What its switch is armed with.
        armed: Option<(Epoch, Deadline)>,
        /// Whether the data directory is empty.
        empty: bool,
    },
    /// The connection to the supervisor is lost.
    SupervisorDown,
    /// The server is dying: a hint that its end follows, proof of nothing.
    Dying,
    /// The server has ended, its process tree is empty.
    Exited {
        /// Why, for people.
        reason: String,
    },
    /// The answer to [`Output::Kill`] where nothing ran. The end itself is told by [`Input::Exited`], and the next run may have begun
    /// since.
    NotRunning {
        /// Why it was to be killed.
        reason: String,
    },
    /// An order of a coordinator; `token` goes into the answer.
    Order {
        /// Returned in the answer.
        token: u64,
        /// The order.
        order: Order,
    },
    /// The operation on the main lane has ended.
    OpDone {
        /// Its number.
        id: u64,
        /// How.
        outcome: OpOutcome,
    },
    /// The answer to [`super::Aid::Find`]: this one serves, and the server has replayed all that it holds.
    Serves(MemberId),
    /// The operation on the lane of the sync set has ended.
    SyncOpDone {
        /// Its number.
        id: u64,
        /// The floor, where it was asked for; or why it failed.
        outcome: Result<Option<Position>, String>,
    },
    /// The switch took, or refused, a deadline.
    Armed {
        /// Which epoch.
        epoch: Epoch,
        /// Which deadline.
        deadline: Deadline,
        /// Whether it took it.
        ok: bool,
    },
    /// The server answered on the kept connection.
    Status(Box<ServerFacts>),
    /// A probe ended.
    Probed {
        /// Which.
        kind: ProbeKind,
        /// How long it tried.
        took: Duration,
        /// The error in words, if it failed.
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
    PrimaryProbed {
        /// Whose host was probed.
        primary: MemberId,
        /// Who answered.
        responder: Responder,
    },
    /// The receiver is to be set up anew, for its password has changed.
    FollowAnew,
    /// The replicas that are attached to the serving server.
    Attached(Vec<AttachedReplica>),
    /// A record is durable.
    Persisted {
        /// Its number.
        seq: u64,
    },
    /// Answer to a renewal.
    Renewed(RenewReply),
    /// Another Raft leader is known. It has heard of nobody yet.
    Leader,
    /// A proposal has ended; `None`: outcome unknown.
    Proposed {
        /// Its number.
        id: u64,
        /// What became of it.
        applied: Option<Applied>,
    },
    /// The agent was asked to stop.
    Leave {
        /// A primary waits so long for a successor, then stops all the same.
        patience: Duration,
    },
    /// A person asked for a copy.
    Reinit,
    /// The server will never start on its data.
    Unusable {
        /// Why, for people.
        reason: String,
        /// Another server would: while they count, they are not given up.
        may_wait: bool,
    },
    /// The data are not the primary's, and may be copied anew.
    Differs {
        /// Where it was seen.
        table: String,
    },
}

/// What a member wants done.
#[derive(Clone, Debug)]
pub enum Output {
    /// Write the record durably.
    Persist {
        /// Its number; higher ones replace lower ones.
        seq: u64,
        /// What.
        record: Record,
    },
    /// Run one operation on the main lane.
    Op {
        /// Its number.
        id: u64,
        /// What.
        op: Op,
    },
    /// The running operation on the main lane waits for nothing more that only another member could bring; what it began on the
    /// server, it finishes.
    Supersede,
    /// Run one operation on the lane of the sync set.
    SyncOp {
        /// Its number.
        id: u64,
        /// What.
        op: SyncOp,
    },
    /// Arm the switch.
    Arm {
        /// For which epoch.
        epoch: Epoch,
        /// Until when.
        deadline: Deadline,
    },
    /// Suspend the server now. The next [`Output::Arm`] resumes it.
    Suspend {
        /// For which epoch.
        epoch: Epoch,
    },
    /// Disarm the switch: the server is fenced.
    Disarm {
        /// For which epoch.
        epoch: Epoch,
    },
    /// Kill the server's process tree now, whatever else runs.
    Kill {
        /// Why, for people.
        reason: String,
    },
    /// Probe the server and the agent of this primary, whose replication stream is silent.
    ProbePrimary(MemberId),
    /// Send a renewal to the leader.
    Renew(Box<Renew>),
    /// Tell the leader.
    Notice(Notice),
    /// Answer an order.
    Answer {
        /// The order's token.
        token: u64,
        /// The answer.
        answer: Answer,
    },
    /// Propose to the leader.
    Propose {
        /// Its number.
        id: u64,
        /// What.
        proposal: Box<Proposal>,
    },
    /// Tell all routers.
    Announce(Announce),
    /// The agent may end.
    Done,
}
