//! The backup and restore sections of a `Database`. `kubectl explain` shows these comments.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::database::backup::volumes::Scratch;

/// Continuous WAL or binlog archiving, and scheduled base backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// Backup repository: s3://bucket/path, gs://bucket/path or az://container/path; none disables backups. Empty: the
    /// installation's repository.
    #[serde(default)]
    pub store: String,
    /// PersistentVolumeClaim that is the repository, instead of `store`. Several members need ReadWriteMany.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$"), length(max = 253))]
    pub claim: Option<String>,
    /// Secret with the repository's options and credentials, and ca.crt for a private CA. Default: the identity of the pods'
    /// service account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Secret with the key that encrypts all backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_secret: Option<String>,
    /// Base backup schedule: "02:30 Europe/Berlin", or a cron expression. Default: a time at night.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// When a restore drill runs: a schedule as for `at`, or "off". Default: daily, an hour before a base backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill_at: Option<String>,
    /// When the repository is scrubbed: a schedule as for `at`, or "off". Default: 7 days after the last scrub.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub_at: Option<String>,
    /// MiB per second that a scrub downloads. Default: 32.
    #[serde(default, rename = "scrubRateMB", skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub scrub_rate_mb: Option<i32>,
    /// When a replica takes a logical dump: a schedule as for `at`, or "off". Default: "off".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dump_at: Option<String>,
    /// Retention in days, weeks and months: "7d 4w 12m".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<String>,
    /// Disposal deadline in days: "90d". A CronJob deletes older backups from the repository, even the last one, and also after
    /// this Database is deleted. `keep` must fit within it. The controller deletes older volume snapshots. Volumes are not
    /// deleted. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}d$"))]
    pub dispose_after: Option<String>,
    /// Days between full backups. The backups in between are incremental. Default: every backup is full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 365))]
    pub full_every_days: Option<i32>,
    /// copy verifies a temporary copy, then uploads it. stream needs no space for a copy; MySQL does not support it. Default: copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["copy", "stream"]))]
    pub method: Option<String>,
    /// Threads that compress and encrypt. Each needs 50Mi. Default: derived from `cpu` and `memory`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 64))]
    pub threads: Option<i32>,
    /// MiB per second that a base backup reads and a restore drill writes. Default: no limit.
    #[serde(default, rename = "maxRateMB", skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_rate_mb: Option<i32>,
    /// Database cache in MiB while a restore replays WAL or binlog. Default: derived from `memory`.
    #[serde(default, rename = "replayCacheMB", skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 32, max = 1_000_000))]
    pub replay_cache_mb: Option<i32>,
    /// CPU limit of the container that runs backups, drills and in-place restores. Default: "1".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^([0-9]+m|[0-9]+(\.[0-9]{1,3})?)$"))]
    pub cpu: Option<String>,
    /// Its memory limit. Default: 512Mi for PostgreSQL, otherwise 1Gi, plus what `threads` and `replayCacheMB` need.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]*(Mi|Gi)$"))]
    pub memory: Option<String>,
    /// A volume for the temporary copies of backups and drills. Default: they use the data volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scratch: Option<Scratch>,
}

/// Scheduled volume snapshots.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Snapshots {
    /// Interval between snapshots: 30m, 6h, 1d.
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,3}[mhd]$"))]
    pub every: String,
    /// Number of verified snapshots to retain.
    #[serde(default = "default_snapshot_count")]
    #[schemars(range(min = 1, max = 1000))]
    pub keep: i32,
    /// VolumeSnapshotClass. Default: the default one of the volume's driver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
}

/// The source of a new database: one of `database`, `backup` and `store`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Origin {
    /// Source Database. It is not changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// Point in time to restore to: 2026-11-21T10:00:00Z. Default: the end of the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// Backup object to restore. With `at`, it must be a snapshot, and archived WAL or binlog is replayed on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The namespace of `database` or `backup`. Default: this one. In another one you must be allowed to read Databases and Secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// For a Database that no longer exists: its folder in the backup repository and a point in time,
    /// s3://bucket/path/NAMESPACE/NAME?at=2026-11-21T10:00:00Z.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// PersistentVolumeClaim that holds `store`, which is then file:///backups/NAMESPACE/NAME. Default: that of `backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$"), length(max = 253))]
    pub claim: Option<String>,
    /// Secret with that repository's credentials. Default: that of `backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Secret with that repository's encryption key. Default: that of `backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_secret: Option<String>,
}

fn default_snapshot_count() -> i32 {
    7
}
