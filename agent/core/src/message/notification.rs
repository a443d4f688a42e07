//! Immediate notifications to the coordinator and the routers.

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, MemberId};
use crate::position::Position;

/// News that the coordinator wants at once.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Notice {
    /// From whom.
    pub from: MemberId,
    /// About which epoch.
    pub epoch: Epoch,
    /// What happened.
    pub what: NoticeKind,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NoticeKind {
    /// The primary's server process has ended; "vacated" is being made durable.
    Exited {
        /// For people.
        reason: String,
    },
    /// The supervisor is not to be reached any more, and its server ends with it. Where this was wrong (it is back, and its server
    /// runs), the replacement may be called off.
    Lost {
        /// For people.
        reason: String,
    },
    /// The epoch is vacated, durably.
    Vacated {
        /// For people.
        reason: String,
        /// The final position, where it is known.
        position: Option<Position>,
    },
}

/// News for the routers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announce {
    /// (generation, epoch): nobody goes back.
    pub generation: u64,
    /// The newest epoch that the sender knows.
    pub epoch: Epoch,
    /// The primary's member.
    pub primary: MemberId,
    /// Where it accepts connections.
    pub database_address: String,
    /// Whether it is writable now; else new connections are held.
    pub writable: bool,
    /// Its commits wait for a replica that has yet to log in: a crowd of clients would stand in that one's way. Older agents neither say
    /// nor heed it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_replica: bool,
    /// A planned demotion has begun and may still be refused. Routers keep established sessions, so that commits in flight get their
    /// reply. Older agents close them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub demoting: bool,
}
