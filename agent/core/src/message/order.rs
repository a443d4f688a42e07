//! Orders of the coordinator, and the members' answers.

use serde::{Deserialize, Serialize};

use super::Memory;
use crate::ids::{Ballot, Epoch, MemberId, Nonce};
use crate::position::Position;

/// Order of the coordinator to a member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// Stop receiving, promise not to receive or become writable in any epoch up to this one, then report the position.
    Freeze {
        /// By which attempt of which coordinator.
        ballot: Ballot,
        /// Up to which epoch.
        epoch: Epoch,
        /// A switchover: receive up to this position first, for as long as the order's deadline allows.
        reach: Option<Position>,
        /// Loss was accepted by a person: those answer, too, whose data were given up, for nobody else may be left.
        #[serde(default)]
        forced: bool,
    },
    /// Receive from the primary of this epoch.
    Follow {
        /// By which attempt of which coordinator.
        ballot: Ballot,
        /// Which epoch.
        epoch: Epoch,
        /// Its primary.
        primary: MemberId,
        /// The sync version that the next field is taken from.
        sync_version: u64,
        /// Whether the member is in the sync set.
        in_sync_set: bool,
        /// What the primary holds at least: the floor of the state.
        primary_holds: Option<Position>,
        /// From whom to copy, where that is not the primary.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        donor: Option<MemberId>,
    },
    /// Become the primary of this epoch.
    Promote {
        /// By which attempt of which coordinator.
        ballot: Ballot,
        /// Which epoch.
        epoch: Epoch,
        /// A lease, where the freeze answer asked for one: (request, length in ms).
        grant: Option<(u64, u64)>,
        /// The sync version of the appointment.
        sync_version: u64,
        /// How many acknowledgements commits wait for; 0 for none.
        required_acks: u32,
        /// See [`crate::state::ClusterState::timeline_ahead`].
        #[serde(default)]
        timeline: Option<u32>,
        /// How long the commit of the appointment took: for the history.
        #[serde(default)]
        commit_ms: f64,
    },
    /// Initialise the empty data directory: the first database of the cluster.
    Initialise {
        /// By which attempt of which coordinator.
        ballot: Ballot,
    },
    /// Stop being primary of this epoch, and report the final position.
    Demote {
        /// By which attempt of which coordinator.
        ballot: Ballot,
        /// Which epoch.
        epoch: Epoch,
    },
}

/// Answer to an [`Order`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// To `Freeze`: durable when it is sent.
    Frozen(Box<FrozenAnswer>),
    /// To `Demote`: durable when it is sent.
    Vacated {
        /// Which epoch.
        epoch: Epoch,
        /// The final position, where it is known.
        position: Option<Position>,
    },
    /// The order was taken; its effect is seen in reports.
    Accepted,
    /// The order was not taken.
    Refused {
        /// Why, for people.
        reason: String,
    },
}

/// Why a frozen member cannot be appointed. On the wire it is its words.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Unfit {
    /// It still applies what it has received, and is fit when that is done.
    Applies,
    /// Its server is older than its system tables, and does without what they say of procedures, events and accounts: it is appointed
    /// where, after a while, nobody else can be.
    Older,
    /// Something that does not pass by itself, in words.
    For(String),
}

/// What a frozen member holds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FrozenAnswer {
    /// The promise.
    pub ballot: Ballot,
    /// The promise.
    pub epoch: Epoch,
    /// Received or executed, whichever is more; nothing more comes.
    pub position: Position,
    /// What its transactions would carry.
    pub origin: String,
    /// Why it cannot be appointed; `None` when it can.
    pub unfit: Option<Unfit>,
    /// Whether that is all that it acknowledged: if not, the answer is not counted.
    #[serde(default)]
    pub memory: Memory,
    /// MariaDB: the newest epoch of which it may hold anything. `None`: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub received: Option<Epoch>,
    /// Whose data these are ([`crate::ClusterState::life`]); `None`: an older agent does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<u64>,
    /// [`crate::ClusterState::lives`] when it last replaced its data. `None` from an older agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lives: Option<u64>,
    /// A request for a lease, should it be appointed: (agent incarnation, request, supervisor nonce).
    pub lease_request: Option<(u64, u64, Nonce)>,
}

// === impl Unfit ===

const APPLIES: &str = "still applies what it has received";
const OLDER: &str = "its server is older than its system tables";

impl From<String> for Unfit {
    fn from(words: String) -> Self {
        match words.as_str() {
            APPLIES => Self::Applies,
            OLDER => Self::Older,
            _ => Self::For(words),
        }
    }
}

impl From<Unfit> for String {
    fn from(unfit: Unfit) -> Self {
        match unfit {
            Unfit::Applies => APPLIES.to_owned(),
            Unfit::Older => OLDER.to_owned(),
            Unfit::For(words) => words,
        }
    }
}

// === impl Order ===

impl Order {
    /// The ballot of the order.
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
