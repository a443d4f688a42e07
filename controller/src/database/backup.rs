//! The `Backup` resource: a base backup or volume snapshot of a `Database`. It both requests new backups and lists existing ones.

#![expect(unreachable_pub, reason = "the derived kind repeats the name of its specification where nobody reaches it")]
#![expect(clippy::duplicated_attributes, reason = "columns have the same type")]

pub(crate) mod catalog;
pub(crate) mod identity;
pub(crate) mod schedule;
pub mod snapshots;

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A complete copy of a database. Make one, and a backup is made now; those of the schedule appear by themselves. How long it is kept is
/// the Database's to say: `backup.keep`. Deleting this object deletes no data; a snapshot goes with it.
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
    printcolumn(name = "Says", type_ = "string", json_path = ".status.says"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct BackupSpec {
    /// The Database, in this namespace.
    #[x_kube(validation = Rule::new("self == oldSelf").message("the database of a backup cannot change: create another Backup"))]
    pub database: String,
    /// copy: into the store. snapshot: of a replica's volume, by the storage; it is there in seconds, and lives where the volume lives.
    #[serde(default)]
    #[x_kube(validation = Rule::new("self == oldSelf").message("the method of a backup cannot change: create another Backup"))]
    pub method: Method,
    /// VolumeSnapshotClass of a snapshot. Absent: the default one of the volume's driver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_class: Option<String>,
}

/// How a backup is made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Method {
    /// Into the store.
    #[default]
    Copy,
    /// Of a replica's volume, by the storage.
    Snapshot,
}

/// How a backup is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupState {
    /// Waiting, Making, Ready, or Verified: it was started and read after it had been stored. A snapshot that is to be tried out is Taken,
    /// Failed if that goes wrong, and Ready if nobody could do it.
    pub state: String,
    /// Its name in the store.
    pub id: String,
    /// The first instant to which it can be brought, RFC 3339.
    pub at: String,
    /// What it takes in the store; of a snapshot, the size of its volume.
    pub stored: String,
    /// The member that has made it.
    pub by: String,
    /// Version of that member's server: a restore needs its series.
    pub version: String,
    /// Whose data it has, where a restore or an upgrade has replaced them since; empty: those that the database has.
    pub founding: String,
    /// When it was asked for, RFC 3339; empty for one of the schedule.
    pub asked: String,
    /// What it waits for; empty once it is there.
    pub says: String,
}

// === impl Backup ===

impl Backup {
    pub(super) fn state(&self) -> BackupState {
        self.status.clone().unwrap_or_default()
    }

    /// Whether a member makes it now.
    pub(super) fn is_being_made(&self) -> bool {
        self.id().is_none() && self.status.as_ref().is_some_and(|status| status.state == "Making")
    }

    /// Its name in the store, once it is there.
    pub(super) fn id(&self) -> Option<&str> {
        self.status.as_ref().map(|status| status.id.as_str()).filter(|id| !id.is_empty())
    }
}
