//! The commands that change [`ClusterState`](super::ClusterState).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{AppointReason, Created, HandedOver, MemberInfo, SyncMode};
use crate::ids::{Epoch, MemberId};
use crate::position::Position;
use crate::settings::Settings;

/// A change of the replicated state. Each carries what it was decided on, and is refused if that has changed since.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// The first command of a cluster.
    Create {
        /// Its identity.
        created: Created,
        /// Its settings.
        settings: Settings,
        /// Its first members.
        members: BTreeMap<MemberId, MemberInfo>,
    },
    /// The first command of a cluster that stands by for a server outside. Agents that do not know it cannot take part.
    CreateStandby {
        /// Its identity.
        created: Created,
        /// Its settings.
        settings: Settings,
        /// Its first members.
        members: BTreeMap<MemberId, MemberInfo>,
    },
    /// Begins the next epoch.
    Appoint(Appointment),
    /// The appointed member is writable.
    Serving {
        /// Who.
        member: MemberId,
        /// In which epoch.
        epoch: Epoch,
        /// Milliseconds of each phase of the appointment.
        phases_ms: BTreeMap<String, f64>,
    },
    /// The former primary came back with more than was thought lost.
    CorrectLoss {
        /// The epoch that began without it.
        epoch: Epoch,
        /// What the former primary held beyond the new one, bytes (PostgreSQL) or transactions.
        lost: u64,
    },
    /// The member's server is stopped or fenced, for good in this epoch.
    Vacate {
        /// Who.
        member: MemberId,
        /// Which epoch.
        epoch: Epoch,
        /// Why, for people.
        reason: String,
        /// The final position where it is known.
        position: Option<Position>,
    },
    /// Changes the sync set.
    SetSync(SyncChange),
    /// Changes the settings; what they wish for the sync set comes into force by `SetSync` only.
    SetSettings {
        /// The new settings.
        settings: Settings,
    },
    /// Switches automatic failover off or on.
    Pause {
        /// Off.
        paused: bool,
    },
    /// Stops or starts all servers. Agents that do not know it cannot take part.
    SetStopped {
        /// Whether to stop them.
        stopped: bool,
    },
    /// Asks for a switchover.
    RequestSwitchover {
        /// In which epoch.
        epoch: Epoch,
        /// To whom.
        to: Option<MemberId>,
        /// Accept the loss of acknowledged writes.
        allow_data_loss: bool,
        /// Why, for people.
        reason: String,
    },
    /// Asks that another cluster, which follows this one, may take the writes. Agents that do not know it cannot take part.
    RequestHandOver {
        /// In which epoch.
        epoch: Epoch,
        /// The identity of that cluster.
        heir: String,
    },
    /// That cluster may take them: nobody here does any more. Again where it has them already: what was said for the epoch before counts
    /// no more.
    HandOver {
        /// The epoch that ends.
        epoch: Epoch,
        /// To whom, and what was written last.
        to: HandedOver,
        /// Unix time, ms; for people.
        at_ms: u64,
        /// Milliseconds of the phases before it.
        phases_ms: BTreeMap<String, f64>,
    },
    /// The cluster that has the writes of this one serves; or the one that was given up for lost is closed, and follows. Agents that do not
    /// know it cannot take part.
    Settle {
        /// In which epoch.
        epoch: Epoch,
    },
    /// Ends a switchover without a new primary.
    EndSwitchover {
        /// Which one.
        id: u64,
        /// Why, for people.
        #[serde(default)]
        why: String,
        /// Unix time, ms; for people.
        #[serde(default)]
        at_ms: u64,
    },
    /// Adds a member under an id that was never used, or replaces the description of one. A newcomer makes members of the
    /// same name retire: it stands in for them.
    AddMember {
        /// Its id.
        id: MemberId,
        /// Its description.
        info: MemberInfo,
        /// The Raft directory to which the id is bound, where the member is taken in.
        #[serde(default)]
        directory: Option<u64>,
    },
    /// All members but this one are lost for good, a majority among them: a person has said so, and nobody agreed on it.
    GoOnAlone {
        /// Who is left.
        member: MemberId,
    },
    /// The primary takes in data that lie ready beside its own: a backup, or what an earlier restore has kept. Agents that do not know it
    /// cannot take part.
    Restore {
        /// The primary.
        member: MemberId,
        /// In which epoch.
        epoch: Epoch,
        /// What an earlier restore has kept.
        back: bool,
        /// What it is, for people.
        why: String,
    },
    /// The same with the primary's own data in another major version (PostgreSQL), or back from it. Agents that do not know it cannot take
    /// part.
    Upgrade {
        /// The primary.
        member: MemberId,
        /// In which epoch.
        epoch: Epoch,
        /// To the data of before.
        back: bool,
        /// What it is, for people.
        why: String,
        /// It is called off after this, s.
        limit_s: u32,
    },
    /// That is called off: the data are those that there were.
    EndRestore {
        /// See [`super::Restoring::number`].
        number: u64,
    },
    /// The member is to be removed once nothing depends on it.
    RetireMember {
        /// Its id.
        id: MemberId,
    },
    /// Removes a member. Never changes the sync set while no primary serves.
    RemoveMember {
        /// Its id.
        id: MemberId,
    },
}

/// What an appointment rests on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Appointment {
    /// Whom.
    pub member: MemberId,
    /// The epoch that ends; the new one is the next.
    pub epoch: Epoch,
    /// The sync version that the evidence was gathered for.
    pub sync_version: u64,
    /// The candidate's position: the new floor.
    pub floor: Position,
    /// What the candidate's transactions will carry.
    pub origin: String,
    /// Identity of the candidate's database.
    pub system_id: String,
    /// The replicas that answered the freeze and were counted, without the candidate.
    pub answered: BTreeSet<MemberId>,
    /// Why.
    pub reason: AppointReason,
    /// The same in words, for people.
    #[serde(default)]
    pub why: String,
    /// See `HistoryEntry::in_vain`.
    #[serde(default)]
    pub in_vain: u32,
    /// Unix time, ms; for people.
    pub at_ms: u64,
    /// Milliseconds of the phases before the appointment.
    pub phases_ms: BTreeMap<String, f64>,
    /// Estimate of what is lost, see `HistoryEntry::lost`.
    pub lost: u64,
    /// Loss of data was accepted by a person: floor and mode are not checked.
    pub forced: bool,
    /// Whose data the candidate holds ([`super::ClusterState::life`]); `None`: the cluster's, as far as is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<u64>,
}

/// A change of the sync set, proposed by the member that serves.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SyncChange {
    /// By whom.
    pub member: MemberId,
    /// In which epoch.
    pub epoch: Epoch,
    /// The version that it replaces.
    pub version: u64,
    /// The new mode.
    pub mode: SyncMode,
    /// The new members.
    pub members: BTreeSet<MemberId>,
    /// How many acknowledgements the server waits for, or waited for before it was released.
    pub required_acks: u32,
    /// The primary's position, read after the rule was in force; needed to enter `Sync`.
    pub floor: Option<Position>,
    /// See [`super::SyncSet::recalled`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub recalled: BTreeMap<MemberId, u64>,
}

/// What became of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Applied {
    /// It changed the state.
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
    /// The cluster exists.
    #[error("the cluster already exists")]
    AlreadyCreated,
    /// The cluster does not exist.
    #[error("the cluster was not created yet")]
    NotCreated,
    /// Decided for another epoch.
    #[error("the command is for epoch {expected}, but the newest is {newest}")]
    StaleEpoch {
        /// The epoch of the command.
        expected: Epoch,
        /// The newest epoch.
        newest: Epoch,
    },
    /// Decided for another sync set.
    #[error("the command is for sync version {expected}, but the newest is {newest}")]
    StaleSync {
        /// The version of the command.
        expected: u64,
        /// The newest version.
        newest: u64,
    },
    /// Not by the member that the epoch belongs to.
    #[error("{member} is not the primary of epoch {epoch}")]
    NotPrimary {
        /// Who asked.
        member: MemberId,
        /// Of which epoch.
        epoch: Epoch,
    },
    /// The epoch was vacated.
    #[error("the primary of epoch {0} has stepped down")]
    Vacated(Epoch),
    /// No such member, or one without a database.
    #[error("{0} is not a database member of this cluster")]
    NoSuchMember(MemberId),
    /// The sync set would be unsafe.
    #[error("unsafe sync set: {0}")]
    UnsafeSync(String),
    /// The settings are unsafe.
    #[error("{0}")]
    UnsafeSettings(String),
    /// The candidate lacks the floor.
    #[error("the candidate has not reached the minimum promotion position {0}")]
    BelowFloor(String),
    /// Another database.
    #[error("the candidate's database {found} is not this cluster's {expected}")]
    ForeignDatabase {
        /// The cluster's.
        expected: String,
        /// The candidate's.
        found: String,
    },
    /// Another one is under way.
    #[error("a switchover is under way")]
    SwitchoverPending,
    /// The command needs running servers.
    #[error("the cluster is stopped: run `regentctl start` first")]
    Stopped,
    /// A member must leave the sync set, or stop being primary, before it is removed.
    #[error("{0} is primary or in the sync set")]
    InUse(MemberId),
    /// Ids are never used twice.
    #[error("{id} is or was the id of another member: ids up to {highest} cannot be reused")]
    SpentId {
        /// The id.
        id: MemberId,
        /// The highest that was ever used.
        highest: MemberId,
    },
    /// The id is bound to another Raft directory.
    #[error("{0} is bound to another Raft directory: an empty one joins as a new member")]
    OtherDirectory(MemberId),
}

// === impl Command ===

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create { created, members, .. } => write!(f, "create {} with {} members", created.name, members.len()),
            Self::CreateStandby { created, members, .. } => {
                write!(f, "create {} with {} members, as a standby cluster", created.name, members.len())
            }
            Self::Appoint(appointment) => {
                write!(f, "promote {} after {} ({:?})", appointment.member, appointment.epoch, appointment.reason)
            }
            Self::Serving { member, epoch, .. } => write!(f, "{member} serves {epoch}"),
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
            Self::EndSwitchover { id, why, .. } => write!(f, "end switchover {id}: {why}"),
            Self::AddMember { id, info, .. } => write!(f, "add {id} ({})", info.name),
            Self::GoOnAlone { member } => write!(f, "{member} recovers from quorum loss"),
            Self::Restore { member, why, .. } => write!(f, "{member} replaces its data: {why}"),
            Self::Upgrade { member, why, .. } => write!(f, "{member} replaces its data with another version: {why}"),
            Self::EndRestore { number } => write!(f, "cancel restore {number}"),
            Self::RetireMember { id } => write!(f, "retire {id}"),
            Self::RemoveMember { id } => write!(f, "remove {id}"),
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
    /// Whether the state now is as the command wanted it.
    #[must_use]
    pub fn is_done(&self) -> bool {
        !matches!(self, Self::Rejected(_))
    }
}
