//! The archiver's status, and the choice of the member that takes the next backup.

use serde::{Deserialize, Serialize};

use crate::ids::MemberId;
use crate::message::{Role, ServerStatus};
use crate::position::Position;
use crate::view::{ClusterView, MemberView};

/// What `GET /backups` answers: how the backups of a cluster are, as its primary's archive process knows it. Instants are ms since 1970.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// When this was written.
    pub at_ms: u64,
    /// Where the backups are.
    pub store: String,
    /// Whether this process stores the log: only the one beside the primary does.
    pub archives: bool,
    /// The newest instant to which the database can be brought.
    pub restorable_ms: Option<u64>,
    /// All instants that can be had: spans, oldest first. Between two is a gap.
    pub window: Vec<(u64, u64)>,
    /// All finished bases, oldest first; those of data that a restore has replaced before the others.
    pub bases: Vec<BaseStatus>,
    /// How much of the log is in the store: whoever may become primary keeps all beyond it.
    pub stored: Option<Position>,
    /// Everything that was acknowledged before this instant is.
    pub stored_ms: Option<u64>,
    /// Free where this member's server has its log, bytes.
    pub log_room: Option<u64>,
    /// What everything takes in the store, bytes.
    pub stored_bytes: u64,
    /// What this member has asked of the store.
    pub requests: Requests,
    /// Gaps in the log of the data that the cluster has, within `keep.days`. Between older bases there is none by intent.
    pub gaps: u32,
    /// Bases that were planned within those days, and how many of those there are.
    pub planned: u64,
    /// See [`BackupStatus::planned`].
    pub made: u64,
    /// The log is of no use before a new base is there: the next one is made at once.
    pub needs_base: bool,
    /// What is being done beside the log; empty: nothing.
    pub doing: String,
    /// Whether this member keeps the data that it had before a restore in place.
    pub kept: bool,
    /// What a person should mend; empty: nothing.
    pub trouble: String,
    /// The latest restore drill, or a later restore that failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drill: Option<Drill>,
    /// Whether the repository is a directory that every user of this host can read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub world_readable: bool,
    /// The member whose archiver wrote this. Empty from earlier releases.
    pub member: String,
    /// The ID of the backup history that it writes to.
    pub history: String,
    /// `backup.interval_s`. The archiver reports this often.
    pub interval_s: u64,
    /// When the next scheduled base backup counts as missed.
    pub base_due_ms: Option<u64>,
    /// When the newest base backup counts as unverified for too long.
    pub verification_due_ms: Option<u64>,
    /// The finished logical dumps, in the order of `bases`.
    pub dumps: Vec<BaseStatus>,
    /// When the last scrub ended.
    pub scrub_ms: Option<u64>,
    /// The number of damaged objects, or runs of objects, that no operator has acknowledged.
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

/// Requests to a store since the archive process was started, by kind: stores charge for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    /// Something was stored.
    pub put: u64,
    /// Something was read.
    pub get: u64,
    /// Up to 1000 names were asked for.
    pub list: u64,
    /// Something was removed.
    pub delete: u64,
}

// === impl Requests ===

impl Requests {
    /// Both together.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            put: self.put + other.put,
            get: self.get + other.get,
            list: self.list + other.list,
            delete: self.delete + other.delete,
        }
    }
}

// === impl BackupStatus ===

impl BackupStatus {
    /// The newest usable base of the data that the cluster has.
    #[must_use]
    pub fn newest(&self) -> Option<&BaseStatus> {
        self.bases.iter().rfind(|base| base.is_usable())
    }
}

/// What `GET /restore` answers: how far a restore in place is that this member was asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreStatus {
    /// Which one it is, as the answer to its wish named it; empty: an older agent does not tell.
    pub id: String,
    /// What was asked for.
    pub wish: String,
    /// What is being done; empty: nothing.
    pub doing: String,
    /// Whether it has ended.
    pub over: bool,
    /// Why it has failed; the cluster has the data that it had.
    pub error: String,
    /// When it ended, ms since 1970; 0 where that is not known.
    pub ended_ms: u64,
    /// The newest of what was said meanwhile.
    pub said: String,
    /// Whether this member keeps the data that it had before.
    pub kept: bool,
    /// The step of an upgrade that was asked for, if it was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeStep>,
    /// The last rehearsal of an upgrade here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rehearsal: Option<Rehearsal>,
}

/// How an upgrade of PostgreSQL's data to another major version went on a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rehearsal {
    /// The major version that the data have.
    pub from: u32,
    /// The one that they come to.
    pub to: u32,
    /// How long nobody could write, s.
    pub seconds: u64,
    /// When it ended, ms since 1970.
    pub at_ms: u64,
    /// What stands against it; empty: nothing.
    pub error: String,
}

/// The data that a cluster is to have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RestoreWish {
    /// What was committed up to this instant.
    At(String),
    /// Everything before this transaction.
    Before(String),
    /// Everything that was archived.
    Latest,
    /// Those before the last restore. One that is under way is given up.
    Undo,
    /// Those that there are: what was kept of the time before a restore goes.
    Done,
    /// Those that there are, in the major version of the pod's image (PostgreSQL).
    Upgrade(UpgradeStep),
}

/// On the way to another major version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UpgradeStep {
    /// On a copy, which goes again.
    Rehearse,
    /// The data are copied, and their server is stopped then.
    Begin,
    /// It is stopped: the agent alone says so.
    End,
}

/// One complete copy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BaseStatus {
    /// Its name.
    pub id: String,
    /// The first instant to which it can be brought.
    pub at_ms: u64,
    /// Who made it.
    pub member: String,
    /// Size of its files, bytes.
    pub bytes: u64,
    /// What it takes in the store, bytes.
    pub stored: u64,
    /// Whether it was tried out after it had been stored.
    pub verified: bool,
    /// Whether it is encrypted.
    pub encrypted: bool,
    /// Whose data it has, where a restore has replaced them, as `--founding` is told; empty: those that the cluster has.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub founding: String,
    /// What the server said of its version that it was made of; empty: an older agent does not tell.
    pub version: String,
    /// Why no restore can start from it. Empty if one can.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub unusable: String,
}

impl BaseStatus {
    /// Whether a restore of the cluster's current data can start from it.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.founding.is_empty() && self.unusable.is_empty()
    }
}

/// What a restore does differently from the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The ID of the base backup to start from.
    pub backup: Option<String>,
    /// Disable scheduled events and `pg_cron` jobs in the restored data.
    pub hold_events: bool,
}

// === impl UpgradeStep ===

impl UpgradeStep {
    /// As requests and options say it.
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

/// Who makes a base: a healthy replica, always the same one as long as it is; the primary where there is none.
#[must_use]
pub fn maker(view: &ClusterView) -> Option<MemberId> {
    let healthy = |member: &&MemberView| {
        member.role == Role::Replica
            && member.server == ServerStatus::Running
            && member.why_not.is_empty()
            && member.standing.is_empty()
    };
    view.members.iter().filter(healthy).map(|member| member.id).max().or(view.primary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_healthy_replica_makes_the_backup_and_the_primary_only_where_there_is_none() {
        let member = |id, role, why_not: &str| MemberView {
            id: MemberId(id),
            role,
            server: ServerStatus::Running,
            why_not: why_not.to_owned(),
            ..MemberView::default()
        };
        let members = vec![member(1, Role::Primary, ""), member(2, Role::Replica, ""), member(3, Role::Replica, "copying")];
        let mut view = ClusterView { primary: Some(MemberId(1)), members, ..ClusterView::default() };
        assert_eq!(maker(&view), Some(MemberId(2)));
        view.members[1].server = ServerStatus::Stopped;
        assert_eq!(maker(&view), Some(MemberId(1)));
    }
}
