//! The commands that change [`ClusterState`](super::ClusterState).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{ClusterIdentity, HandedOver, MemberInfo, PromotionReason, SyncMode};
use crate::ids::{Epoch, MemberId};
use crate::position::Position;
use crate::settings::Settings;

/// A change of the replicated state. Each command carries its preconditions, and is rejected if they no longer hold.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// The first command of a cluster.
    Create {
        created: ClusterIdentity,
        settings: Settings,
        members: BTreeMap<MemberId, MemberInfo>,
    },
    /// The first command of a standby cluster. Older agents cannot apply it.
    CreateStandby {
        created: ClusterIdentity,
        settings: Settings,
        members: BTreeMap<MemberId, MemberInfo>,
    },
    /// Promotes a member, which starts the next epoch.
    Appoint(PromotionDecision),
    /// The promoted member is writable.
    Serving {
        member: MemberId,
        epoch: Epoch,
        /// The duration of each phase of the promotion.
        phases_ms: BTreeMap<String, f64>,
    },
    /// Raises the recorded data loss, after the former primary returned with more than was estimated.
    CorrectLoss {
        /// The epoch in which the former primary was replaced.
        epoch: Epoch,
        /// What the former primary held beyond the new one, bytes (PostgreSQL) or transactions.
        lost: u64,
    },
    /// The primary steps down: its server is stopped or fenced for the rest of this epoch.
    Vacate {
        member: MemberId,
        epoch: Epoch,
        reason: String,
        /// The final position, if known.
        position: Option<Position>,
    },
    SetSync(SyncChange),
    /// Changes the settings. Those that affect the sync set take effect only through `SetSync`.
    SetSettings {
        settings: Settings,
    },
    /// Switches automatic failover off or on.
    Pause {
        paused: bool,
    },
    /// Stops or starts all servers. Older agents cannot apply it.
    SetStopped {
        stopped: bool,
    },
    RequestSwitchover {
        epoch: Epoch,
        to: Option<MemberId>,
        /// Accept the loss of acknowledged writes.
        allow_data_loss: bool,
        reason: String,
    },
    /// Requests a site switchover to a standby cluster. Older agents cannot apply it.
    RequestHandOver {
        epoch: Epoch,
        /// The id of the successor cluster.
        heir: String,
    },
    /// Makes this cluster a standby, and allows the former standby cluster to take writes. Repeating it starts a new epoch, which
    /// voids requests for the previous one.
    HandOver {
        /// The epoch that ends.
        epoch: Epoch,
        to: HandedOver,
        /// Unix time, informational.
        at_ms: u64,
        /// The duration of each preceding phase.
        phases_ms: BTreeMap<String, f64>,
    },
    /// Confirms a cutover: the successor cluster serves, or the site that was declared lost is fenced and replicating. Older
    /// agents cannot apply it.
    Settle {
        epoch: Epoch,
    },
    /// Ends a switchover without a new primary. With the ID 0, it carries [`crate::operation::OperationLog::to_command`].
    EndSwitchover {
        id: u64,
        #[serde(default)]
        why: String,
        /// Unix time, informational.
        #[serde(default)]
        at_ms: u64,
    },
    /// Adds a member under an unused id, or updates an existing one. Existing members with a new member's name are marked for
    /// removal.
    AddMember {
        id: MemberId,
        info: MemberInfo,
        /// The random id of the member's Raft directory, to which `id` is permanently bound. Set if the member is being admitted.
        #[serde(default)]
        directory: Option<u64>,
    },
    /// Recovers from quorum loss: an operator has declared all other members permanently lost. No quorum agreed to it.
    GoOnAlone {
        /// The surviving member.
        member: MemberId,
    },
    /// The primary replaces its data directory with a restored backup, or with the pre-restore data. Older agents cannot apply
    /// it.
    Restore {
        /// The primary.
        member: MemberId,
        epoch: Epoch,
        /// Roll back to the pre-restore data.
        back: bool,
        /// Describes the new data.
        why: String,
    },
    /// Like `Restore`, for a PostgreSQL major upgrade of the primary's own data, or its rollback. Older agents cannot apply it.
    Upgrade {
        /// The primary.
        member: MemberId,
        epoch: Epoch,
        /// Roll back to the pre-upgrade data.
        back: bool,
        /// Describes the new data.
        why: String,
        /// The timeout after which the upgrade is cancelled.
        limit_s: u32,
    },
    /// Cancels a restore or upgrade. The previous data stay current.
    EndRestore {
        /// See [`super::Restoring::number`].
        number: u64,
    },
    /// The member is to be removed once nothing depends on it.
    RetireMember {
        id: MemberId,
    },
    /// Removes a member. Never changes the sync set while no primary serves.
    RemoveMember {
        id: MemberId,
    },
    /// Older agents cannot apply it.
    UpdateOperations(Box<super::OperationsUpdate>),
}

/// The decision to promote a member, with its evidence.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PromotionDecision {
    pub member: MemberId,
    /// The epoch that ends; the new one is the next.
    pub epoch: Epoch,
    /// The sync set version under which the replicas' positions were collected.
    pub sync_version: u64,
    /// The candidate's position. It becomes the minimum promotion position, which any later primary must have reached.
    pub floor: Position,
    /// The server UUID (MySQL) or server ID (MariaDB) in the candidate's GTIDs.
    pub origin: String,
    /// Identity of the candidate's database.
    pub system_id: String,
    /// The replicas, other than the candidate, that stopped replicating and whose reported positions counted toward this
    /// decision.
    pub answered: BTreeSet<MemberId>,
    pub reason: PromotionReason,
    /// Describes `reason` for operators.
    #[serde(default)]
    pub why: String,
    /// Consecutive early primary failures, see `HistoryEntry::in_vain`.
    #[serde(default)]
    pub in_vain: u32,
    /// Unix time, informational.
    pub at_ms: u64,
    /// The duration of each phase before the promotion.
    pub phases_ms: BTreeMap<String, f64>,
    /// Estimate of what is lost, see `HistoryEntry::lost`.
    pub lost: u64,
    /// An operator accepted data loss, so the minimum promotion position and the sync mode are not checked.
    pub forced: bool,
    /// The candidate's data version ([`super::ClusterState::life`]). `None`: assumed to be the cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<u64>,
}

/// A change of the sync set, proposed by the primary.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SyncChange {
    pub member: MemberId,
    pub epoch: Epoch,
    /// The sync set version that this change replaces.
    pub version: u64,
    pub mode: SyncMode,
    pub members: BTreeSet<MemberId>,
    /// How many acknowledgements the server waits for, or waited for before it degraded.
    pub required_acks: u32,
    /// The new minimum promotion position: the primary's position after the change took effect. Required to enter `Sync`.
    pub floor: Option<Position>,
    /// The replicas that reported a possible loss of writes in a reboot before `floor` was read, see
    /// [`super::SyncSet::recalled`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub recalled: BTreeMap<MemberId, u64>,
}

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Applied {
    Changed,
    /// It had been applied before; nothing changed.
    Unchanged,
    /// It was refused; nothing changed.
    Rejected(Rejection),
}

/// Why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rejection {
    #[error("the cluster already exists")]
    AlreadyCreated,
    #[error("the cluster was not created yet")]
    NotCreated,
    #[error("the command is for epoch {expected}, but the newest is {newest}")]
    StaleEpoch { expected: Epoch, newest: Epoch },
    #[error("the command is for sync version {expected}, but the newest is {newest}")]
    StaleSync { expected: u64, newest: u64 },
    #[error("{member} is not the primary of epoch {epoch}")]
    NotPrimary { member: MemberId, epoch: Epoch },
    #[error("the primary of epoch {0} has stepped down")]
    Vacated(Epoch),
    #[error("{0} is not a database member of this cluster")]
    NoSuchMember(MemberId),
    #[error("unsafe sync set: {0}")]
    UnsafeSync(String),
    #[error("{0}")]
    UnsafeSettings(String),
    #[error("the candidate has not reached the minimum promotion position {0}")]
    BelowFloor(String),
    #[error("the candidate's database {found} is not this cluster's {expected}")]
    ForeignDatabase { expected: String, found: String },
    #[error("a switchover is under way")]
    SwitchoverPending,
    /// The command needs running servers.
    #[error("the cluster is stopped: run `regentctl start` first")]
    Stopped,
    /// A member must leave the sync set, or stop being primary, before it is removed.
    #[error("{0} is primary or in the sync set")]
    InUse(MemberId),
    #[error("{id} is or was the id of another member: ids up to {highest} cannot be reused")]
    SpentId { id: MemberId, highest: MemberId },
    #[error("{0} is bound to another Raft directory: an empty one joins as a new member")]
    OtherDirectory(MemberId),
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create { created, members, .. } => write!(f, "create {} with {} members", created.name, members.len()),
            Self::CreateStandby { created, members, .. } => {
                write!(f, "create {} with {} members, as a standby cluster", created.name, members.len())
            }
            Self::Appoint(decision) => {
                write!(f, "promote {} after {} ({:?})", decision.member, decision.epoch, decision.reason)
            }
            Self::Serving { member, epoch, .. } => write!(f, "{member} is the writable primary in {epoch}"),
            Self::CorrectLoss { epoch, lost } => write!(f, "{lost} were lost when {epoch} began"),
            Self::Vacate { member, epoch, reason, .. } => write!(f, "{member} steps down in {epoch}: {reason}"),
            Self::SetSync(change) => {
                write!(f, "sync {:?} {:?} after version {}", change.mode, change.members, change.version)
            }
            Self::SetSettings { .. } => f.write_str("settings"),
            Self::Pause { paused } => write!(f, "paused = {paused}"),
            Self::SetStopped { stopped } => write!(f, "stopped = {stopped}"),
            Self::RequestSwitchover { epoch, to, .. } => write!(f, "switchover of {epoch} to {to:?}"),
            Self::RequestHandOver { epoch, heir } => write!(f, "hand {epoch} over to the cluster {heir}"),
            Self::HandOver { epoch, to, .. } => write!(f, "the cluster {} may write after {epoch}, from {}", to.heir, to.held),
            Self::Settle { epoch } => write!(f, "both clusters have confirmed the cutover in {epoch}"),
            Self::EndSwitchover { id: super::operations::LOG_ENVELOPE, .. } => f.write_str("update the operation log"),
            Self::EndSwitchover { id, why, .. } => write!(f, "end switchover {id}: {why}"),
            Self::AddMember { id, info, .. } => write!(f, "add {id} ({})", info.name),
            Self::GoOnAlone { member } => write!(f, "{member} recovers from quorum loss"),
            Self::Restore { member, why, .. } => write!(f, "{member} replaces its data: {why}"),
            Self::Upgrade { member, why, .. } => write!(f, "{member} replaces its data with another version: {why}"),
            Self::EndRestore { number } => write!(f, "cancel restore {number}"),
            Self::RetireMember { id } => write!(f, "retire {id}"),
            Self::RemoveMember { id } => write!(f, "remove {id}"),
            Self::UpdateOperations(_) => f.write_str("configuration or rolling restart"),
        }
    }
}

impl fmt::Display for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Changed => f.write_str("changed"),
            Self::Unchanged => f.write_str("unchanged"),
            Self::Rejected(rejection) => write!(f, "rejected: {rejection}"),
        }
    }
}

impl Applied {
    /// Whether the command is in effect.
    #[must_use]
    pub fn is_done(&self) -> bool {
        !matches!(self, Self::Rejected(_))
    }
}
