//! The messages between agents, apart from Raft's own.
//!
//! ```text
//!   every member ── Renew{report} ──► leader ── RenewReply ──►     each renew interval; the primary's asks for a lease
//!   coordinator ── Order{ballot} ──► member ── Answer ──►          freeze, follow, promote, demote
//!   primary ── Announce ──► all                                    routers connect or hold
//!   primary ── Propose ──► leader
//!   joining member ── Join ──► any member ──► leader
//! ```

mod join;
mod notification;
mod order;
mod renew;
mod report;

use serde::{Deserialize, Serialize};

pub use join::{Join, JoinReply};
pub use notification::{Announce, Notice, NoticeKind};
pub use order::{Answer, FrozenAnswer, Ineligible, Order};
pub use renew::{PeerSummary, Renew, RenewReply};
pub use report::{AckedWrites, LastWritable, Receiver, Report, Role, ServerStatus};

pub use crate::compat::names::message::*;
use crate::ids::MemberId;
use crate::state::{Applied, Command};
use crate::view::{ClusterView, MemberView};

/// A call to another agent. An agent that is too old to know a request answers HTTP 400.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerRequest {
    /// Report, and request for a lease.
    Renew(Box<Renew>),
    /// Order of the coordinator.
    Order(Order),
    /// An event that the coordinator must know before the next renewal.
    Notice(Notice),
    /// A Raft proposal, sent to the leader.
    Propose(Command),
    /// The primary's state, for the routers.
    Announce(Announce),
    /// Ask the leader why a switchover would fail.
    SwitchoverObstacle(Option<MemberId>),
    /// A check before a switchover. Older agents answer 400.
    Preflight(crate::preflight::Check),
    /// Probe the advertised address of this member's server. The reply is `Obstacle`. Older agents answer 400.
    ProbeServer(MemberId),
    /// Ask a MySQL primary to commit empty transactions with these errant GTIDs. Older agents answer 400.
    CoverErrant(crate::Position),
    /// Ask the leader to remove this member. A refusal gives the reason.
    Retire {
        member: MemberId,
        /// Accept a lower fault tolerance.
        force: bool,
        /// Check only.
        dry_run: bool,
    },
    /// Reclone the receiving member.
    Reinit,
    /// Admit the sender, or confirm that it is still a member. Any member replies, or asks the leader.
    Join(Box<Join>),
    /// The receiving member's own status.
    MemberStatus,
    /// The leader's view of the cluster.
    ClusterStatus,
    /// Like `ClusterStatus`, but with only the newest history entries. Older agents answer 400.
    PresentStatus,
    /// Fetch the database CA with its key. Older agents answer 400.
    DatabaseCa,
    /// A query of the table consistency check. Older agents answer 400.
    Verify(Box<crate::verify::VerifyRequest>),
    /// Ask whether the member has and uses the passwords from which `proof` was derived ([`Passwords`]). Older agents answer 400.
    Passwords {
        /// Random, so that a proof cannot be replayed.
        nonce: u64,
        /// Derived from the accounts' new passwords.
        proof: String,
    },
}

/// The answer to a [`PeerRequest`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerReply {
    /// To `Renew`.
    Renew(RenewReply),
    /// To `Order`.
    Answer(Answer),
    /// To `Propose`.
    Applied(Applied),
    /// To `SwitchoverObstacle` and `Retire`: the reason for a refusal, or `None`.
    Obstacle(Option<String>),
    /// To `Preflight`.
    Preflight(crate::preflight::Readiness),
    /// To `Join`.
    Join(JoinReply),
    /// To `MemberStatus`.
    Member(Box<MemberView>),
    /// To `ClusterStatus` and `PresentStatus`.
    Cluster(Box<ClusterView>),
    /// To `DatabaseCa`: key and certificate, PEM; `None` if the member has none yet. Never log it.
    DatabaseCa(Option<String>),
    /// To `Verify`.
    Verify(Box<crate::verify::Reply>),
    /// To `Passwords`.
    Passwords(Passwords),
    /// To `Announce`, `Notice` and `Reinit`.
    Done,
    /// The called agent is not the leader. Names the leader, if known.
    NotLeader(Option<MemberId>),
    /// The request failed, with this message.
    Failed(String),
}

/// A member's progress in a rotation of Regent's own passwords.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passwords {
    /// The member's password files list the new passwords first.
    pub knows: bool,
    /// The member's agent and its server's replication connection use the new passwords.
    pub uses: bool,
}
