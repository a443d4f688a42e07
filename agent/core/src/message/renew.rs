//! The renewal: a member's report, the primary's request for a lease, and what the leader answers.

use serde::{Deserialize, Serialize};

use super::{AckedWrites, Report};
use crate::ids::{Epoch, MemberId, Nonce};
use crate::position::Position;

/// Report of a member, and the primary's request for a lease.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Renew {
    pub from: MemberId,
    /// A random ID for this run of the agent.
    pub incarnation: u64,
    /// The request number, which the reply repeats.
    pub request: u64,
    /// Identifies the supervisor's current run. `None` while the supervisor is not connected.
    pub nonce: Option<Nonce>,
    /// The epoch for which a lease is requested. `None` for a report only.
    pub lease_for: Option<Epoch>,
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
        epoch: Epoch,
        lease_ms: u64,
        /// The other members' reports, which the primary needs to manage the sync set.
        peers: Vec<PeerSummary>,
        /// The primary is the only member, so its server need not be fenced when this lease expires.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        sole_voter: bool,
    },
    /// The report was recorded, and no lease was requested.
    Noted {
        /// The request that it answers.
        request: u64,
        /// How long ago a majority confirmed the leader, ms; `None` when it is not known.
        quorum_age_ms: Option<u64>,
        /// The primary's last reported position, from which a replica computes its lag.
        #[serde(default)]
        primary_holds: Option<Position>,
        /// The primary's [`Report::service_pending`].
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        service_pending: bool,
        /// A replica is about to become primary, so the former primary should not restart yet.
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
        reason: String,
    },
}

/// The part of a replica's report that the leader forwards to the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerSummary {
    pub member: MemberId,
    /// Age of its last report, ms.
    pub age_ms: u64,
    /// The sync set version for which its receiver is configured.
    pub sync_version: u64,
    /// Whether its receiver can acknowledge.
    pub acknowledges: bool,
    /// The epoch that it follows.
    pub followed: Epoch,
    /// It needs a reclone, and asks to leave the sync set.
    pub wants_reclone: bool,
    #[serde(default)]
    pub position: Option<Position>,
    /// Its apply lag.
    #[serde(default)]
    pub lag_ms: Option<u64>,
    /// See [`Report::unapplied`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unapplied: Option<u64>,
    /// Whether it is in the middle of receiving a transaction.
    #[serde(default)]
    pub receives: bool,
    /// Whether it may have lost acknowledged writes in a reboot.
    #[serde(default)]
    pub memory: AckedWrites,
    /// Whether a consistency check has found incorrect rows on this replica.
    #[serde(default)]
    pub wrong: bool,
    /// Its server fails health probes, or its data volume is stalled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stalled: bool,
}
