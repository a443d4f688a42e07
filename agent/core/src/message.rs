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

/// A call to another agent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PeerRequest {
    /// Report, and request for a lease.
    Renew(Box<Renew>),
    /// Order of the coordinator.
    Order(Order),
    /// An event that the coordinator must know before the next renewal.
    Notice(Notice),
    /// Proposal, for the leader.
    Propose(Command),
    /// The primary's state, for the routers.
    Announce(Announce),
    /// Why a switchover would not succeed; for the leader.
    SwitchoverObstacle(Option<MemberId>),
    /// A check before a switchover. An agent that does not know it answers 400.
    Preflight(crate::preflight::Check),
    /// Probe the advertised address of this member's server. The reply is `Obstacle`. An agent that does not know it answers 400.
    ProbeServer(MemberId),
    /// Commit empty transactions with these errant GTIDs; for a MySQL primary. An agent that does not know it answers 400.
    CoverErrant(crate::Position),
    /// Remove this member, or reply why not; for the leader.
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
    /// The same with only the newest history entries. An agent that does not know it answers 400.
    PresentStatus,
    /// The database CA with its key. An agent that does not know it answers 400.
    DatabaseCa,
    /// A query of the table consistency check. An agent that does not know it answers 400.
    Verify(Box<crate::verify::VerifyRequest>),
    /// Whether the member knows, and uses, the passwords of this proof ([`Passwords`]). An agent that does not know it answers 400.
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
    /// To `SwitchoverObstacle` and `Retire`.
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
    /// The callee is not the leader; it names the one it knows.
    NotLeader(Option<MemberId>),
    /// The request failed, with this message.
    Failed(String),
}

/// A member's progress in a rotation of Regent's own passwords.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passwords {
    /// The new passwords come first in its password files.
    pub knows: bool,
    /// Its agent and its server's receiver use them.
    pub uses: bool,
}
