//! The status of backups and restores, and the choice of the member that takes the next backup. The archiver is the process that
//! writes to the backup repository.

use serde::{Deserialize, Serialize};

pub use crate::compat::names::backup::*;
use crate::ids::MemberId;
use crate::position::Position;
use crate::view::{ClusterView, MemberView};

/// The reply to `GET /backups`, as known to the primary's archiver. Timestamps are Unix time in ms.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// When the archiver wrote this status.
    pub at_ms: u64,
    /// The location of the backup repository.
    pub store: String,
    /// Whether this process archives the WAL or binlog. Only the primary's archiver does.
    pub archives: bool,
    /// The latest restorable point in time.
    pub restorable_ms: Option<u64>,
    /// The restorable time ranges, oldest first. Archive gaps separate them.
    pub window: Vec<(u64, u64)>,
    /// The finished base backups, oldest first. Backups of data that a restore has replaced are listed before all others.
    pub bases: Vec<BaseStatus>,
    /// The archived position. Every promotion candidate retains the WAL or binlog after it.
    pub stored: Option<Position>,
    /// Every write acknowledged before this time is archived.
    pub stored_ms: Option<u64>,
    /// Free space on this member's WAL or binlog volume, in bytes.
    pub log_room: Option<u64>,
    /// The total size in the repository.
    pub stored_bytes: u64,
    /// This member's requests to the repository.
    pub requests: Requests,
    /// The number of archive gaps in the current data within `keep.days`. Older WAL or binlog has expired and is not counted.
    pub gaps: u32,
    /// Base backups scheduled within `keep.days`.
    pub planned: u64,
    /// How many of the scheduled base backups exist.
    pub made: u64,
    /// The archive is unusable until there is a new base backup, so one starts immediately.
    pub needs_base: bool,
    /// The running task other than archiving, or empty.
    pub doing: String,
    /// Whether this member retains its pre-restore data.
    pub kept: bool,
    /// An error that needs the operator's attention, or empty.
    pub trouble: String,
    /// The latest restore drill, or a later restore that failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drill: Option<Drill>,
    /// Whether the repository is a directory that every user of this host can read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub world_readable: bool,
    /// The member whose archiver wrote this status. Empty from earlier releases.
    pub member: String,
    /// The ID of the backup history that the archiver writes to.
    pub history: String,
    /// The value of `backup.interval_s`. The archiver updates this status at that interval.
    pub interval_s: u64,
    /// When the next scheduled base backup counts as missed.
    pub base_due_ms: Option<u64>,
    /// The deadline for verifying the newest base backup.
    pub verification_due_ms: Option<u64>,
    /// The finished logical dumps, in the order of `bases`.
    pub dumps: Vec<BaseStatus>,
    /// When the last scrub (integrity check of the repository) ended.
    pub scrub_ms: Option<u64>,
    /// The number of damaged objects that no operator has acknowledged. Consecutive damaged WAL or binlog objects count as one.
    pub damaged: u64,
}

/// The outcome of a restore drill, or of a restore that failed. The backup repository stores it in this form.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Drill {
    /// When it ended, ms since 1970.
    pub at_ms: u64,
    /// The member that ran it.
    pub member: String,
    /// The base backup that it restored; empty if it failed before choosing one.
    pub base: String,
    /// Size of the WAL or binlog to replay, bytes.
    pub log_bytes: u64,
    /// Time for download and replay, ms.
    pub duration_ms: u64,
    /// Why it failed; empty if it passed.
    pub error: String,
}

/// A [`Drill`], or a [`BackupStatus`] with its drill, and what these released types have no field for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WithComparison<T> {
    #[serde(flatten)]
    pub inner: T,
    /// Why the drill has compared no rows with the primary's. Empty if it has, if it failed, or from earlier releases.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub drill_not_compared: String,
}

impl<T> WithComparison<T> {
    pub fn new(inner: T, drill_not_compared: String) -> Self {
        Self { inner, drill_not_compared }
    }
}

impl<T> std::ops::Deref for WithComparison<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.inner
    }
}

/// Repository requests since the archiver started, by kind. Object stores charge for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    pub put: u64,
    pub get: u64,
    /// List requests. Each returns up to 1000 names.
    pub list: u64,
    pub delete: u64,
}

impl Requests {
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            put: self.put + other.put,
            get: self.get + other.get,
            list: self.list + other.list,
            delete: self.delete + other.delete,
        }
    }
}

impl BackupStatus {
    /// The newest usable base backup of the cluster's current data.
    #[must_use]
    pub fn newest(&self) -> Option<&BaseStatus> {
        self.bases.iter().rfind(|base| base.is_usable())
    }
}

/// The reply to `GET /restore`: the progress of an in-place restore on this member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreStatus {
    /// The ID that the restore request returned. Empty from an older agent.
    pub id: String,
    /// The requested recovery target.
    pub wish: String,
    /// The current step, or empty.
    pub doing: String,
    /// Whether the restore has finished.
    pub over: bool,
    /// Why the restore failed. The cluster's data are then unchanged.
    pub error: String,
    /// Unix time in ms, or 0 if unknown.
    pub ended_ms: u64,
    /// The latest progress message.
    pub said: String,
    /// Whether this member retains its pre-restore data.
    pub kept: bool,
    /// The requested step, if this is a major upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeStep>,
    /// The last upgrade rehearsal on this member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rehearsal: Option<Rehearsal>,
}

/// The result of a trial PostgreSQL major upgrade on a copy of the data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rehearsal {
    /// The current major version.
    pub from: u32,
    /// The target major version.
    pub to: u32,
    /// The write downtime.
    pub seconds: u64,
    /// When it ended, ms since 1970.
    pub at_ms: u64,
    /// What prevents the upgrade, or empty.
    pub error: String,
}

/// The recovery target, or another action on the cluster's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestoreAction {
    /// Everything committed up to this point in time.
    At(String),
    /// Everything before this transaction.
    Before(String),
    /// Everything that was archived.
    Latest,
    /// Roll back the last restore, or cancel a running one.
    Undo,
    /// Confirm the restore and delete the pre-restore data.
    Done,
    /// Upgrade the current data to the major version of the pod's image (PostgreSQL).
    Upgrade(UpgradeStep),
}

/// A step of a major upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UpgradeStep {
    /// Try the upgrade on a temporary copy.
    Rehearse,
    /// Copy the data. The server is stopped afterwards.
    Begin,
    /// Finish after the server has stopped. Only the agent requests this.
    End,
}

/// The status of one base backup or dump.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BaseStatus {
    pub id: String,
    /// The earliest point in time restorable from this backup.
    pub at_ms: u64,
    /// The member that took it.
    pub member: String,
    /// Size of its files, bytes.
    pub bytes: u64,
    /// Size in the repository, bytes.
    pub stored: u64,
    /// Whether it was tested after the upload.
    pub verified: bool,
    pub encrypted: bool,
    /// The backup history ID (`--backup-history`) if a restore has replaced these data. Empty for the current data.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub founding: String,
    /// The version of the server that was backed up. Empty from an older agent.
    pub version: String,
    /// Why this backup cannot be restored. Empty if it is usable.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub unusable: String,
}

impl BaseStatus {
    /// Whether a restore of the cluster's current data can start from this backup.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.founding.is_empty() && self.unusable.is_empty()
    }
}

/// Optional parameters of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The ID of the base backup to start from.
    pub backup: Option<String>,
    /// Disable scheduled events and `pg_cron` jobs in the restored data.
    pub hold_events: bool,
    /// The transactions to leave out if the replay fails on them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skip_transactions: Vec<String>,
}

impl UpgradeStep {
    /// The name used in requests and options.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Rehearse => "rehearse",
            Self::Begin => "begin",
            Self::End => "end",
        }
    }
}

impl std::str::FromStr for UpgradeStep {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = [Self::Rehearse, Self::Begin, Self::End].into_iter().find(|step| step.as_str() == text);
        found.ok_or_else(|| format!("'{text}' is not an upgrade step"))
    }
}

/// The member that takes base backups: always the same replica while it is healthy, or the primary if none is.
#[must_use]
pub fn backup_member(view: &ClusterView) -> Option<MemberId> {
    let healthy =
        |member: &&MemberView| member.is_current_replica(view.epoch) && member.why_not.is_empty() && member.standing.is_empty();
    view.members.iter().filter(healthy).map(|member| member.id).max().or(view.primary)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{Role, ServerStatus};

    #[test]
    fn backup_runs_on_healthy_replica_and_falls_back_to_primary() {
        let member = |id, role, why_not: &str| MemberView {
            id: MemberId(id),
            role,
            server: ServerStatus::Running,
            why_not: why_not.to_owned(),
            ..MemberView::default()
        };
        let members = vec![member(1, Role::Primary, ""), member(2, Role::Replica, ""), member(3, Role::Replica, "copying")];
        let mut view = ClusterView { primary: Some(MemberId(1)), members, ..ClusterView::default() };
        assert_eq!(backup_member(&view), Some(MemberId(2)));
        view.members[1].server = ServerStatus::Stopped;
        assert_eq!(backup_member(&view), Some(MemberId(1)));
    }
}
