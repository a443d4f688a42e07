//! The coordinator's inputs and outputs.

use std::sync::Arc;

use crate::ids::{Ballot, MemberId};
use crate::message::{Answer, Notice, Order, Renew, RenewReply};
use crate::state::{Applied, ClusterState, Command as Proposal};

/// What happens to a coordinator.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time passed; the wall clock is for the history only.
    Tick {
        /// Unix time, ms.
        wall_ms: u64,
    },
    /// A newer state was applied.
    State(Arc<ClusterState>),
    /// A report, and maybe a request for a lease; `token` goes into the reply.
    Renew {
        /// Returned in the reply.
        token: u64,
        /// The renewal.
        renew: Box<Renew>,
    },
    /// A read-index round has ended.
    ReadDone {
        /// Which.
        id: u64,
        /// Whether a majority confirmed it.
        ok: bool,
    },
    /// News of a member.
    Notice(Notice),
    /// Answer to an order; `None`: unreachable, or no answer in time.
    Answered {
        /// By whom.
        from: MemberId,
        /// The order's ballot.
        ballot: Ballot,
        /// The answer.
        answer: Option<Answer>,
    },
    /// A proposal has ended; `None`: outcome unknown.
    Proposed {
        /// Its number.
        id: u64,
        /// What became of it.
        applied: Option<Applied>,
    },
}

/// What a coordinator wants done.
#[derive(Clone, Debug)]
pub enum Output {
    /// Start a read-index round.
    Read {
        /// Its number.
        id: u64,
    },
    /// Answer a renewal.
    Reply {
        /// The renewal's token.
        token: u64,
        /// The answer.
        reply: RenewReply,
    },
    /// Send an order.
    Send {
        /// To whom.
        to: MemberId,
        /// What.
        order: Order,
    },
    /// Propose to Raft, as leader.
    Propose {
        /// Its number.
        id: u64,
        /// What.
        proposal: Box<Proposal>,
    },
    /// Hand the Raft leadership over.
    Transfer {
        /// To whom.
        to: MemberId,
    },
    /// One line for the log: a decision.
    Log(String),
}
