//! The `Backup` resource: a base backup or volume snapshot of a `Database`. It both requests new backups and lists existing ones.

#![expect(unreachable_pub, reason = "the derived kind repeats the name of its specification where nobody reaches it")]
#![expect(clippy::duplicated_attributes, reason = "columns have the same type")]

pub(crate) mod catalog;
/// Deletion of backups older than `backup.disposeAfter`.
pub mod disposal;
pub(crate) mod identity;
pub(crate) mod schedule;
pub(crate) mod snapshot_disposal;
pub mod snapshots;
pub mod volumes;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::kind::Condition;

/// A full backup of a database. Creating this object starts a backup; scheduled backups appear automatically. The Database's
/// `backup.keep` sets the retention. Deleting this object keeps a base backup, but deletes a snapshot.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "regent.dev",
    version = "v1alpha1",
    kind = "Backup",
    namespaced,
    status = "BackupState",
    derive = "PartialEq",
    doc = "A base backup of a Database in its backup repository, or a volume snapshot.",
    annotation("helm.sh/resource-policy", "keep"),
    printcolumn(name = "Database", type_ = "string", json_path = ".spec.database"),
    printcolumn(name = "Method", type_ = "string", json_path = ".spec.method"),
    printcolumn(name = "State", type_ = "string", json_path = ".status.state"),
    printcolumn(name = "Restores", type_ = "string", json_path = ".status.at"),
    printcolumn(name = "Stored", type_ = "string", json_path = ".status.stored"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct BackupSpec {
    /// The Database, in this namespace.
    #[x_kube(validation = Rule::new("self == oldSelf").message("the database of a backup cannot change: create another Backup"))]
    pub database: String,
    /// copy: a base backup in the backup repository. snapshot: a snapshot of a replica's volume; it takes seconds, and stays in
    /// the volume's storage system.
    #[serde(default)]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the method of a backup cannot change: create another Backup"))]
    pub method: Method,
    /// VolumeSnapshotClass of a snapshot. Default: the default one of the volume's driver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_class: Option<String>,
}

/// The backup method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Method {
    /// A base backup in the backup repository.
    #[default]
    Copy,
    /// A snapshot of a replica's volume.
    Snapshot,
}

/// The status of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(transform = super::aliases::add_to_schema)]
pub struct BackupState {
    /// Waiting, Making, Ready, or Verified: a server was started on the stored backup and read it. A snapshot is Taken until it
    /// is verified, Failed if verification fails, and Ready if verification could not run. A base backup is Unusable while it is
    /// damaged or needs another key.
    pub state: String,
    /// Its ID in the backup repository.
    pub id: String,
    /// The earliest time to which it can be restored, RFC 3339.
    pub at: String,
    /// Its size in the backup repository; for a snapshot, the size of its volume.
    pub stored: String,
    /// The member that took it.
    pub by: String,
    /// That member's server version. A restore needs the same major version.
    pub version: String,
    /// Backup history ID, if a restore or upgrade has since replaced the data; empty for the current history.
    pub founding: String,
    /// When it was requested, RFC 3339; empty for a scheduled backup.
    pub asked: String,
    /// What it is waiting for; empty once it is complete.
    pub says: String,
    /// Ready, with Reconciling or Stalled while it is false.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

impl Backup {
    pub(super) fn state(&self) -> BackupState {
        self.status.clone().unwrap_or_default()
    }

    pub(super) fn is_running(&self) -> bool {
        self.id().is_none() && self.status.as_ref().is_some_and(|status| status.state == "Making")
    }

    /// Its ID in the backup repository, once it is stored.
    pub(super) fn id(&self) -> Option<&str> {
        self.status.as_ref().map(|status| status.id.as_str()).filter(|id| !id.is_empty())
    }
}
