//! The record of a long operation, and which operations may overlap.
//!
//! ```text
//!   begin ──► running ──► committed ──► done or failed
//!                └──► cancelled or failed
//! ```
//!
//! An operation commits its record just before its first irreversible step. That and a cancellation are both compare-and-swaps
//! of the same log, so exactly one of them succeeds, whichever member was away.

mod log;
mod settle;

use std::fmt;
use std::time::Duration;

pub use log::{Deadlines, OperationLog, Refusal};
use serde::{Deserialize, Serialize};

use crate::member_names::MemberNames;
use crate::{ClusterState, Epoch, MemberId};

/// The actor of an operation that no user has requested.
pub const AUTOMATIC: &str = "regent";
/// How long a requester may take to get its operation going, or to ask again.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a member may be away, or make no progress. It allows for the reboot of a large host.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1800);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Kind {
    Switchover,
    Restart,
    /// The rolling restart that enables change data capture.
    EnableCdc,
    Rollout,
    Restore,
    /// The rollback of a restore or an upgrade.
    Undo,
    Upgrade,
    /// The upgrade of a copy.
    Rehearsal,
    Reclone,
    Backup,
    PasswordRotation,
    CaRotation,
    /// A kind of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Kind {
    /// Whether an operation of this kind must not begin while one of the kind `running` runs.
    ///
    /// A switchover, a reclone, a backup or a rotation may be what repairs a cluster, so none of them ever waits. For the same
    /// reason a restore does not wait for a rollout, which may be stuck on the damaged data.
    #[must_use]
    pub fn waits_for(self, running: Self) -> bool {
        use Kind::{EnableCdc, Rehearsal, Restart, Restore, Rollout, Undo, Upgrade};
        match self {
            Restart | EnableCdc | Rollout => matches!(running, Restart | EnableCdc | Rollout | Restore | Undo | Upgrade),
            Restore | Undo | Upgrade => matches!(running, Restart | EnableCdc | Restore | Undo | Upgrade | Rehearsal),
            Rehearsal => matches!(running, Restore | Undo | Upgrade | Rehearsal),
            _ => false,
        }
    }

    /// Whether the member's archiver prepares a data directory for it.
    #[must_use]
    pub fn is_restore(self) -> bool {
        matches!(self, Self::Restore | Self::Undo | Self::Upgrade | Self::Rehearsal)
    }

    #[must_use]
    pub fn is_restart(self) -> bool {
        matches!(self, Self::Restart | Self::EnableCdc)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Switchover => "switchover",
            Self::Restart => "rolling restart",
            Self::EnableCdc => "restart for CDC",
            Self::Rollout => "rollout",
            Self::Restore => "restore",
            Self::Undo => "undo",
            Self::Upgrade => "major upgrade",
            Self::Rehearsal => "upgrade rehearsal",
            Self::Reclone => "reclone",
            Self::Backup => "backup",
            Self::PasswordRotation => "password rotation",
            Self::CaRotation => "CA rotation",
            Self::Unknown => "operation of a newer release",
        })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Status {
    #[default]
    Running,
    Done,
    Failed,
    Cancelled,
}

impl fmt::Display for Status {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Operation {
    pub id: u64,
    /// Chosen at random by the request, which needs it before it has an ID, and to repeat a proposal whose outcome is unknown.
    pub key: u64,
    pub kind: Kind,
    /// Completes the kind, as in "to db2".
    pub subject: String,
    pub actor: String,
    /// The member that runs it. `None` if it moves with the Raft leader or the primary, or if the controller runs it.
    pub member: Option<MemberId>,
    /// The member that a switchover must promote.
    pub target: Option<MemberId>,
    pub status: Status,
    /// What it does now, or why it ended.
    pub step: String,
    /// It can no longer be cancelled.
    pub committed: bool,
    /// Unix times, informational.
    pub started_ms: u64,
    pub updated_ms: u64,
    /// It fails unless it is updated within this time.
    pub timeout_s: u64,
    baseline: Baseline,
}

/// The cluster's counters when the operation began or committed. Its outcome follows from how they have moved since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Baseline {
    epoch: Epoch,
    switchovers: u64,
    restarts: u64,
    data_version: u64,
}

impl From<&ClusterState> for Baseline {
    fn from(state: &ClusterState) -> Self {
        Self {
            epoch: state.epoch,
            switchovers: state.switchovers,
            restarts: state.operations.restart.id,
            data_version: state.life,
        }
    }
}

impl Operation {
    #[must_use]
    pub fn new(kind: Kind, key: u64, actor: &str, state: &ClusterState) -> Self {
        let (actor, step) = (actor.to_owned(), "starting".to_owned());
        Self { kind, key, actor, step, timeout_s: START_TIMEOUT.as_secs(), baseline: state.into(), ..Self::default() }
    }

    #[must_use]
    pub fn is_running(&self) -> bool {
        self.status == Status::Running
    }

    #[must_use]
    pub fn view(&self, state: &ClusterState) -> OperationView {
        let names = MemberNames::from(state);
        let is_upgrading =
            self.kind == Kind::Upgrade && self.member.is_some_and(|member| crate::restore::is_upgrade_due(state, member));
        OperationView {
            id: self.id,
            key: self.key.to_string(),
            kind: self.kind,
            subject: self.subject.clone(),
            actor: self.actor.clone(),
            member: self.member.map(|member| names.name_or_id(member)),
            status: self.status,
            step: names.apply(&self.step),
            cancellable: self.is_running() && (!self.committed || self.kind.is_restart() || is_upgrading),
            started_ms: self.started_ms,
            updated_ms: self.updated_ms,
            deadline_ms: self.is_running().then(|| self.updated_ms.saturating_add(self.timeout_s.saturating_mul(1000))),
        }
    }
}

/// An entry of `GET /operations`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct OperationView {
    pub id: u64,
    /// The `id` that `GET /restore` shows. It is text, because JavaScript would round it.
    pub key: String,
    pub kind: Kind,
    pub subject: String,
    pub actor: String,
    pub member: Option<String>,
    pub status: Status,
    pub step: String,
    pub cancellable: bool,
    pub started_ms: u64,
    pub updated_ms: u64,
    pub deadline_ms: Option<u64>,
}

impl OperationView {
    /// Such as "switchover to db2".
    #[must_use]
    pub fn title(&self) -> String {
        format!("{} {}", self.kind, self.subject).trim_end().to_owned()
    }
}
