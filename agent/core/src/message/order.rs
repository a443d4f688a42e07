//! Orders of the coordinator, and the members' answers.

use serde::{Deserialize, Serialize};

use super::AckedWrites;
use crate::ids::{Ballot, Epoch, MemberId, Nonce};
use crate::position::Position;

/// Order of the coordinator to a member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Stop replicating for a failover, promise not to receive or become writable in any epoch up to `epoch`, then report the
    /// position.
    Freeze {
        ballot: Ballot,
        epoch: Epoch,
        /// A switchover: receive up to this position first, for as long as the order's deadline allows.
        reach: Option<Position>,
        /// An operator has accepted data loss. Members that await a reclone answer too, because no other may be left.
        #[serde(default)]
        forced: bool,
    },
    /// Replicate from the primary of this epoch.
    Follow {
        ballot: Ballot,
        epoch: Epoch,
        primary: MemberId,
        /// The version of the sync set that `in_sync_set` refers to.
        sync_version: u64,
        /// Whether the member is in the sync set, and so may acknowledge commits.
        in_sync_set: bool,
        /// A position that the primary is known to have reached. The member uses it to detect divergence.
        primary_holds: Option<Position>,
        /// The member to clone, if it is not the primary.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        donor: Option<MemberId>,
    },
    /// Become the primary of this epoch.
    Promote {
        ballot: Ballot,
        epoch: Epoch,
        /// A lease, if the member's reply to `Freeze` requested one: (request number, duration in ms).
        grant: Option<(u64, u64)>,
        /// The version of the sync set at the promotion.
        sync_version: u64,
        /// How many acknowledgements commits wait for; 0 for none.
        required_acks: u32,
        /// PostgreSQL: the new timeline. `None` means the server's current timeline plus one. See
        /// [`crate::state::ClusterState::timeline_ahead`].
        #[serde(default)]
        timeline: Option<u32>,
        /// How long Raft took to commit the promotion, for the promotion history.
        #[serde(default)]
        commit_ms: f64,
    },
    /// Initialise the empty data directory: the first database of the cluster.
    Initialise { ballot: Ballot },
    /// Stop being primary of this epoch, and report the final position.
    Demote { ballot: Ballot, epoch: Epoch },
}

/// Answer to an [`Order`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// To `Freeze`: replication has stopped. Sent only once the member's promise is on disk.
    Frozen(Box<FrozenAnswer>),
    /// To `Demote`: the primary has stepped down. Sent only once that is on disk.
    Vacated {
        epoch: Epoch,
        /// The final position, where it is known.
        position: Option<Position>,
    },
    /// To `Follow`, `Promote` and `Initialise`. Later reports show the order's effect.
    Accepted,
    Refused {
        reason: String,
    },
}

/// Why a frozen member cannot be promoted. It is serialized as its message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Ineligible {
    /// It is still applying received transactions, and becomes eligible afterwards.
    Applies,
    /// Its server version is older than its system tables, and ignores the procedures, events and accounts in them. It is
    /// promoted only if no other member becomes eligible in time.
    Older,
    /// Another reason, which does not resolve by itself.
    For(String),
}

/// A member's reply to a freeze.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FrozenAnswer {
    pub ballot: Ballot,
    /// The freeze covers all epochs up to this one.
    pub epoch: Epoch,
    /// The received or the executed position, whichever is further. It no longer advances.
    pub position: Position,
    /// The server UUID (MySQL) or server ID (MariaDB) that its GTIDs would have.
    pub origin: String,
    /// Why it cannot be promoted. `None` if it can.
    pub unfit: Option<Ineligible>,
    /// Whether `position` includes every write that the member acknowledged. After a reboot it may not, and this reply then does
    /// not count toward the number of replies that a failover needs.
    #[serde(default)]
    pub memory: AckedWrites,
    /// MariaDB: the newest epoch from which it may have transactions. `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received: Option<Epoch>,
    /// The version of its data, which changes with each in-place restore ([`crate::ClusterState::life`]). `None` from an older
    /// agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<u64>,
    /// The restore counter ([`crate::ClusterState::lives`]) when it last replaced its data. `None` from an older agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lives: Option<u64>,
    /// A lease request in case it is promoted: (agent run ID, request number, supervisor nonce).
    pub lease_request: Option<(u64, u64, Nonce)>,
}

const STILL_APPLYING: &str = "still applies what it has received";
const OLDER_SERVER: &str = "its server is older than its system tables";

impl From<String> for Ineligible {
    fn from(message: String) -> Self {
        match message.as_str() {
            STILL_APPLYING => Self::Applies,
            OLDER_SERVER => Self::Older,
            _ => Self::For(message),
        }
    }
}

impl From<Ineligible> for String {
    fn from(reason: Ineligible) -> Self {
        match reason {
            Ineligible::Applies => STILL_APPLYING.to_owned(),
            Ineligible::Older => OLDER_SERVER.to_owned(),
            Ineligible::For(message) => message,
        }
    }
}

impl Order {
    #[must_use]
    pub fn ballot(&self) -> Ballot {
        match self {
            Self::Freeze { ballot, .. }
            | Self::Follow { ballot, .. }
            | Self::Promote { ballot, .. }
            | Self::Initialise { ballot }
            | Self::Demote { ballot, .. } => *ballot,
        }
    }

    /// The epoch of the order; zero for `Initialise`.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        match self {
            Self::Freeze { epoch, .. }
            | Self::Follow { epoch, .. }
            | Self::Promote { epoch, .. }
            | Self::Demote { epoch, .. } => *epoch,
            Self::Initialise { .. } => Epoch(0),
        }
    }
}
