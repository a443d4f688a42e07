//! The messages between agents, apart from Raft's own.
//!
//! ```text
//!   every member ── Renew{report} ──► leader ── RenewReply ──►     each renew interval; the primary's asks for a lease
//!   coordinator ── Order{ballot} ──► member ── Answer ──►          freeze, follow, promote, demote
//!   primary ── Announce ──► all                                    routers connect or hold
//!   serving member ── Propose ──► leader
//!   newcomer ── Join ──► any member ──► leader
//! ```

mod join;
mod notification;
mod order;
mod renew;
mod report;

use serde::{Deserialize, Serialize};

pub use join::{Join, JoinReply};
pub use notification::{Announce, Notice, NoticeKind};
pub use order::{Answer, FrozenAnswer, Order, Unfit};
pub use renew::{PeerSummary, Renew, RenewReply};
pub use report::{LastWritable, Memory, Receiver, Report, Role, ServerStatus};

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
    /// Something happened that the coordinator wants to know before the next renewal.
    Notice(Notice),
    /// Proposal, for the leader.
    Propose(Command),
    /// News for the routers.
    Announce(Announce),
    /// Why a switchover would not succeed; for the leader.
    SwitchoverObstacle(Option<MemberId>),
    /// A check before a switchover. An agent that does not know it answers 400.
    Preflight(crate::preflight::Check),
    /// Probe the advertised address of this member's server. The reply is `Obstacle`. An agent that does not know it answers 400.
    ProbeServer(MemberId),
    /// Commit empty transactions with these errant GTIDs; for a MySQL primary. An agent that does not know it answers 400.
    CoverErrant(crate::Position),
    /// Remove this member, or say what stands against it; for the leader.
    Retire {
        /// Whom.
        member: MemberId,
        /// Even if the cluster tolerates less without it.
        force: bool,
        /// Check only.
        dry_run: bool,
    },
    /// Copy your data anew.
    Reinit,
    /// Take me in, or tell me whether I belong to the cluster still; any member answers, or asks the leader.
    Join(Box<Join>),
    /// What this member knows of itself.
    MemberStatus,
    /// What the leader knows of the cluster.
    ClusterStatus,
    /// The same with no more of the history than its newest entries. An agent that does not know it answers 400.
    PresentStatus,
    /// The database CA with its key. An agent that does not know it answers 400.
    DatabaseCa,
    /// What the server's tables hold. An agent that does not know it answers 400.
    Verify(Box<crate::verify::Question>),
    /// Whether the member knows, and uses, the passwords of this proof ([`Passwords`]). An agent that does not know it answers 400.
    Passwords {
        /// Random, so that no proof fits a second question.
        nonce: u64,
        /// Of the passwords that the accounts are to have.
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
    /// The callee could not; in words.
    Failed(String),
}

/// How far a member is with new passwords of Regent's accounts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passwords {
    /// Its files begin with them.
    pub knows: bool,
    /// Its agent and its server's receiver use them.
    pub uses: bool,
}
