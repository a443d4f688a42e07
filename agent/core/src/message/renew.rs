//! The renewal: a member's report, the primary's request for a lease, and what the leader answers.

use serde::{Deserialize, Serialize};

use super::{Memory, Report};
use crate::ids::{Epoch, MemberId, Nonce};
use crate::position::Position;

/// Report of a member, and the primary's request for a lease.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Renew {
    /// Who.
    pub from: MemberId,
    /// Random, drawn at each start of the agent.
    pub incarnation: u64,
    /// Matches the grant to this one request.
    pub request: u64,
    /// The supervisor's incarnation; `None` while it is not connected.
    pub nonce: Option<Nonce>,
    /// The epoch for which a lease is asked; `None` for a mere report.
    pub lease_for: Option<Epoch>,
    /// What the member knows of itself.
    pub report: Report,
}

/// Answer to a [`Renew`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RenewReply {
    /// The lease runs from the instant at which the request was sent.
    Granted {
        /// The request that it answers.
        request: u64,
        /// For which epoch.
        epoch: Epoch,
        /// How long, ms.
        lease_ms: u64,
        /// What the leader knows of the other members: for the sync set.
        peers: Vec<PeerSummary>,
        /// The primary is the only member, so its server need not be fenced when this lease expires.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        sole_voter: bool,
    },
    /// The report was taken; no lease was asked.
    Noted {
        /// The request that it answers.
        request: u64,
        /// How long ago a majority confirmed the leader, ms; `None` when it is not known.
        quorum_age_ms: Option<u64>,
        /// What the primary held by its last report: what a replica lacks is counted from it.
        #[serde(default)]
        primary_holds: Option<Position>,
        /// The primary's [`Report::service_pending`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        service_pending: bool,
        /// A replica is about to serve, so the former primary should not restart yet.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        successor_soon: bool,
        /// How long ago the primary last took writes, ms. Members pass it on to the next leader.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        writable_ago_ms: Option<u64>,
    },
    /// No lease.
    Denied {
        /// The request that it answers.
        request: u64,
        /// Why, for people.
        reason: String,
    },
}

/// What the leader tells the primary of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerSummary {
    /// Which.
    pub member: MemberId,
    /// Age of its last report, ms.
    pub age_ms: u64,
    /// The sync version by which its receiver is set up.
    pub sync_version: u64,
    /// Whether its receiver can acknowledge.
    pub acknowledges: bool,
    /// The epoch that it follows.
    pub followed: Epoch,
    /// Its data must be copied anew: it asks to leave the sync set.
    pub wants_reclone: bool,
    /// How much history it holds.
    #[serde(default)]
    pub position: Option<Position>,
    /// Age of the newest transaction applied against the primary's, ms.
    #[serde(default)]
    pub lag_ms: Option<u64>,
    /// See [`Report::unapplied`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unapplied: Option<u64>,
    /// Whether a transaction is on its way to it, of which a part has come.
    #[serde(default)]
    pub receives: bool,
    /// Whether it knows all that it acknowledged.
    #[serde(default)]
    pub memory: Memory,
    /// Whether some of its rows are known to be wrong.
    #[serde(default)]
    pub wrong: bool,
    /// Its server fails health probes, or its data volume is stalled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stalled: bool,
}
