//! The coordinator's inputs and outputs.

use std::sync::Arc;

use crate::ids::{Ballot, MemberId};
use crate::message::{Answer, Notice, Order, Renew, RenewReply};
use crate::state::{Applied, ClusterState, Command as Proposal};

/// An event for the coordinator.
#[derive(Clone, Debug)]
pub enum Input {
    /// A timer tick. The wall clock is used only for timestamps in the promotion history.
    Tick {
        /// Unix time, ms.
        wall_ms: u64,
    },
    /// Raft applied a newer cluster state.
    State(Arc<ClusterState>),
    /// A member's status report, possibly with a lease request.
    Renew {
        /// Returned in the reply.
        token: u64,
        renew: Box<Renew>,
    },
    /// A read-index round has ended.
    ReadDone {
        id: u64,
        /// Whether a majority confirmed this agent's leadership.
        ok: bool,
    },
    /// An urgent notification from a member.
    Notice(Notice),
    /// A member's answer to an [`Order`]. `answer` is `None` if the member was unreachable or did not answer in time.
    Answered {
        from: MemberId,
        /// The order's ballot.
        ballot: Ballot,
        answer: Option<Answer>,
    },
    /// A Raft proposal has ended. `applied` is `None` if its outcome is unknown.
    Proposed { id: u64, applied: Option<Applied> },
}

/// An action that the coordinator asks the runtime to perform.
#[derive(Clone, Debug)]
pub enum Output {
    /// Start a read-index round.
    Read {
        id: u64,
    },
    /// Reply to a member's report or lease request.
    Reply {
        /// The `token` of the [`Input::Renew`] that this reply answers.
        token: u64,
        reply: RenewReply,
    },
    Send {
        to: MemberId,
        order: Order,
    },
    /// Propose to Raft, as leader.
    Propose {
        id: u64,
        proposal: Box<Proposal>,
    },
    /// Transfer the Raft leadership.
    Transfer {
        to: MemberId,
    },
    /// Log a decision.
    Log(String),
}
