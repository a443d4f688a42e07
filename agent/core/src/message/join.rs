//! The messages by which a member joins the cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{EngineKind, MemberId};
use crate::state::MemberInfo;

/// An idempotent request for admission. It comes from a new member, an initial member that is not admitted yet, or one that finds
/// no leader and may have been moved or removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The random ID of the sender's Raft directory. It identifies the sender until it has a member ID, and proves its identity
    /// afterwards.
    pub directory: u64,
    /// Its assigned ID, or the one in its configuration or certificate. `None` requests a new one.
    pub id: Option<MemberId>,
    pub info: MemberInfo,
    pub engine: EngineKind,
    /// Whether its agent can read settings that fail [`crate::Settings::are_backward_compatible`]. Older agents omit it.
    #[serde(default)]
    pub reads_all_settings: bool,
    /// Whether its agent supports flow control: see [`super::Report::brakes`].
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
    /// The member is admitted under this ID.
    Taken {
        id: MemberId,
        cluster_id: String,
        /// The peer addresses of the other members.
        peers: BTreeMap<MemberId, String>,
    },
    /// The member that was asked belongs to no cluster.
    NoCluster,
    /// Retry later.
    NotYet(String),
    /// A permanent refusal of this directory and ID, with the reason and the remedy.
    Never(String),
    /// A permanent refusal, because the ID was removed from the cluster or cannot be reused.
    Removed(String),
}
