//! The messages by which a member joins the cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{EngineKind, MemberId};
use crate::state::MemberInfo;

/// A member asks to take part: a newcomer, one of the first members that was not taken in yet, or one that finds no leader and
/// may have been moved or removed meanwhile. The same request twice has the same answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// Random number of its Raft directory: who it is, until it has an id, and proof ever after.
    pub directory: u64,
    /// The id that it has, or that its settings or certificate say; `None`: assign one.
    pub id: Option<MemberId>,
    /// How it describes itself.
    pub info: MemberInfo,
    /// The kind of its server.
    pub engine: EngineKind,
    /// Whether its agent can read settings that are not [plain](crate::Settings::are_plain); older ones do not say so.
    #[serde(default)]
    pub reads_all_settings: bool,
    /// See [`super::Report::brakes`].
    #[serde(default)]
    pub brakes: bool,
    /// See [`super::Report::knows_stall_tolerance`].
    #[serde(default)]
    pub knows_stall_tolerance: bool,
}

/// The answer to a [`Join`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JoinReply {
    /// It belongs to the cluster, under this id.
    Taken {
        /// Its id.
        id: MemberId,
        /// Identity of the cluster.
        cluster_id: String,
        /// Where the other members are.
        peers: BTreeMap<MemberId, String>,
    },
    /// The member that was asked belongs to no cluster.
    NoCluster,
    /// Not now: ask again.
    NotYet(String),
    /// Never with this directory and id: why, and what to do.
    Never(String),
    /// The same, for its id was removed from the cluster, or is spent.
    Removed(String),
}
