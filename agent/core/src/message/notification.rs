//! Immediate notifications to the coordinator and the routers.

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, MemberId};
use crate::position::Position;

/// An event that the coordinator must know immediately.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Notice {
    pub from: MemberId,
    pub epoch: Epoch,
    pub what: NoticeKind,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NoticeKind {
    /// The primary's server has exited. Its step-down is not durable yet.
    Exited { reason: String },
    /// The supervisor is unreachable, so its server is presumed dead. If both turn out to be running, the failover may be
    /// cancelled.
    Lost { reason: String },
    /// The primary has durably stepped down.
    Vacated {
        reason: String,
        /// The final position, where it is known.
        position: Option<Position>,
    },
}

/// The primary's state, for the routers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announce {
    /// The cluster's generation, which increases with each recovery from quorum loss. Routers never return to an older
    /// (generation, epoch).
    pub generation: u64,
    /// The newest epoch that the sender knows.
    pub epoch: Epoch,
    pub primary: MemberId,
    /// Where the primary accepts connections.
    pub database_address: String,
    /// Whether it is writable now; else new connections are held.
    pub writable: bool,
    /// Routers should hold clients back: commits wait for a replica that has yet to log in, and a burst of clients would delay
    /// it. Older agents neither send nor read this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_replica: bool,
    /// A planned demotion has begun and may still be refused. Routers keep established sessions, so that commits in flight get
    /// their reply. The routers of older agents close these sessions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub demoting: bool,
}
