//! The spec and status of the `Database` resource. `kubectl explain` shows these comments.

#![expect(unreachable_pub, reason = "the derived kind repeats the name of its specification where nobody reaches it")]

use std::collections::BTreeMap;

use kube::{CustomResource, KubeSchema};
use regent_core::EngineKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// What the database shall be. Only `engine` must be given.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "regent.dev",
    version = "v1alpha1",
    kind = "Database",
    namespaced,
    status = "DatabaseStatus",
    doc = "A MySQL, MariaDB or PostgreSQL database that survives the loss of a node.",
    category = "all",
    annotation("helm.sh/resource-policy", "keep"),
    printcolumn(name = "Engine", type_ = "string", json_path = ".spec.engine"),
    printcolumn(name = "Version", type_ = "string", json_path = ".status.version"),
    printcolumn(name = "Serving", type_ = "string", json_path = ".status.serving"),
    printcolumn(name = "Copies", type_ = "string", json_path = ".status.copies"),
    printcolumn(name = "Restorable", type_ = "date", json_path = ".status.recovery.latest"),
    printcolumn(name = "Says", type_ = "string", json_path = ".status.says"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("self.metadata.name.matches('^[a-z]([-a-z0-9]{0,38}[a-z0-9])?$')")
        .message("a database name has at most 40 lower-case letters, digits and '-', and starts with a letter: Service names \
            are derived from it"),
    validation = Rule::new("self.spec.storage == oldSelf.spec.storage || \
        quantity(self.spec.storage).compareTo(quantity(oldSelf.spec.storage)) >= 0 || (has(self.status) && \
        has(self.status.volumes) && quantity(self.spec.storage).compareTo(quantity(self.status.volumes)) >= 0)")
        .message("a volume cannot shrink: create another Database with `from`")
)]
#[x_kube(
    validation = Rule::new("!has(self.from) || (has(oldSelf.from) && self.from == oldSelf.from)")
        .message("`from` applies only at creation: to restore, create another Database with `from`"),
    validation = Rule::new("has(self.storageClass) == has(oldSelf.storageClass) && (!has(self.storageClass) || \
        self.storageClass == oldSelf.storageClass)")
        .message("volumes cannot change their class: create another Database with `from`"),
    validation = Rule::new("has(self.firstSchema) == has(oldSelf.firstSchema) && (!has(self.firstSchema) || self.firstSchema \
        == oldSelf.firstSchema)")
        .message("firstSchema applies only at creation: change the schema with SQL"),
    validation = Rule::new("!has(self.storageLimit) || quantity(self.storageLimit).compareTo(quantity(self.storage)) >= 0")
        .message("storageLimit is the largest size, and cannot be below storage"),
    validation = Rule::new("!has(self.from) || [has(self.from.database), has(self.from.backup), has(self.from.store)].exists_one(given, given)")
        .message("`from` takes exactly one source: a database, a backup, or a cluster's folder in a backup repository"),
    validation = Rule::new("!has(self.from) || !has(self.from.at) || !has(self.from.store)")
        .message("`from.at` needs `database` or a snapshot: with `store`, append ?at=… to the folder")
)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseSpec {
    /// Which server: mysql, mariadb or postgres. It cannot change.
    #[x_kube(validation = Rule::new("self == oldSelf").message("the engine cannot change: create another Database"))]
    pub engine: Engine,
    /// Version of the server, as the official image's tag has it: "8.4", "17". Absent: the newest tested one when the database is made, which
    /// then stays. A higher one is an upgrade; another series of MySQL or MariaDB, and another major version of PostgreSQL, waits for your
    /// word.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[0-9]+(\.[0-9]+){0,2}$"))]
    pub version: Option<String>,
    /// Repository of the image, without a tag, where it is not the official one: a mirror's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[a-z0-9][-a-zA-Z0-9._/:]*$"))]
    pub image: Option<String>,
    /// Servers that hold the data: one more than twice the number that may fail at a time. 1 survives no loss; 2 survive one of data, and
    /// then take no writes.
    #[serde(default = "three")]
    #[schemars(range(min = 1, max = 7))]
    pub members: i32,
    /// Size of each member's volume. It may only grow; a size that no volume has reached can be taken back.
    #[serde(default = "ten_gib")]
    #[schemars(regex(pattern = r"^[0-9]+(Mi|Gi|Ti)$"))]
    #[x_kube(validation = Rule::new("quantity(self).compareTo(quantity('256Mi')) >= 0").message("a server needs at least 256Mi of storage"))]
    pub storage: String,
    /// How far the volumes grow by themselves, a quarter at a time, whenever one is 80 % full. Absent: not at all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[0-9]+(Mi|Gi|Ti)$"))]
    pub storage_limit: Option<String>,
    /// StorageClass of the volumes. Absent: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_class: Option<String>,
    /// Processors that each member can count on: "2", "500m".
    #[serde(default = "one")]
    #[schemars(regex(pattern = r"^([0-9]+m|[0-9]+(\.[0-9]{1,3})?)$"))]
    #[x_kube(validation = Rule::new("quantity(self).isGreaterThan(quantity('0'))").message("a server needs at least cpu: 100m"))]
    pub cpu: String,
    /// Memory of each server. Its caches and connections follow from it.
    #[serde(default = "two_gib")]
    #[schemars(regex(pattern = r"^[0-9]+(Mi|Gi)$"))]
    #[x_kube(validation = Rule::new("quantity(self).compareTo(quantity('512Mi')) >= 0").message("a server needs at least 512Mi of memory"))]
    pub memory: String,
    /// What an acknowledged write has survived. It counts when the database is made; later: `regentctl config set durability=…`.
    #[serde(default)]
    #[x_kube(validation = Rule::new("self == oldSelf").message("durability applies only at creation; to change it, run \
        regentctl config set durability=…"))]
    pub durability: Durability,
    /// Settings of the server, by their names in its manual: {max_connections: "500"}. They win over those that follow from cpu and memory.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// ConfigMap with scripts (*.sql, *.sh, *.sql.gz) that run once, in the order of their names, when a new database is made: its first
    /// schema.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_schema: Option<String>,
    /// When servers may be restarted for a change: "Sun 02:00-05:00 Europe/Berlin", "Sat,Sun 22:00-04:00" (UTC). Absent: at once. What has
    /// begun is finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(
        pattern = r"^((Mon|Tue|Wed|Thu|Fri|Sat|Sun)(,(Mon|Tue|Wed|Thu|Fri|Sat|Sun))* )?([01][0-9]|2[0-3]):[0-5][0-9]-([01][0-9]|2[0-3]):[0-5][0-9]( [A-Za-z]+(/[-+A-Za-z0-9_]+)*)?$"
    ))]
    pub restarts: Option<String>,
    /// false: it sleeps. All servers are stopped in order, the data stay.
    #[serde(default = "yes")]
    pub running: bool,
    /// Whether deleting this object is refused. The volumes outlive it in any case.
    #[serde(default = "yes")]
    pub protected: bool,
    /// Where backups go. Absent: to the store of the installation, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// Snapshots of a replica's volume, taken by the storage again and again. Absent: only those that somebody asks for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<Snapshots>,
    /// What the database begins with: another one as it was, a backup, or what is in a store. Absent: it begins empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Origin>,
    /// Brings it back in place, once for each new value: an instant (2026-11-21T10:00:00Z), latest, or before and a transaction. Then
    /// done, which removes what was kept of the time before, or undo. What it is made with counts for nothing. status.restore tells.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_to: Option<String>,
    /// Laid over the pod template: {spec: {tolerations: […]}, metadata: {annotations: {…}}}. Who may not make pods in the
    /// namespace may only say where they run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "anything")]
    pub pod: Option<Value>,
}

/// A database server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// MySQL.
    Mysql,
    /// MariaDB.
    Mariadb,
    /// PostgreSQL.
    Postgres,
}

/// What an acknowledged write has survived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// It is on two members, unless only one is left.
    #[default]
    Sync,
    /// It is on two members, always: with one left nothing is written.
    Strict,
    /// It is on one member.
    Async,
}

/// Backups of the log every few seconds, and of everything at an hour.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// s3://bucket/path, gs://bucket/path or az://container/path; none: no backups are made. Empty: the store of the installation.
    #[serde(default)]
    pub store: String,
    /// Secret with the store's options and keys. Absent: what the pods' service account may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Secret with the key by which everything is encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_secret: Option<String>,
    /// When a copy is made: "02:30 Europe/Berlin", or a line of cron. Absent: a minute of the night.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// When a restore drill runs: a schedule as for `at`, or "off". Absent: daily, an hour before a base backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill_at: Option<String>,
    /// How long backups are kept: "7d 4w 12m".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<String>,
}

/// Snapshots that are taken again and again.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Snapshots {
    /// The time between two: 30m, 6h, 1d.
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,3}[mhd]$"))]
    pub every: String,
    /// How many that were tried out are kept.
    #[serde(default = "seven")]
    #[schemars(range(min = 1, max = 1000))]
    pub keep: i32,
    /// VolumeSnapshotClass. Absent: the default one of the volume's driver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
}

/// What a new database begins with: one of `database`, `backup` and `store`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Origin {
    /// Another Database, which goes on as it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// The instant as which it is taken: 2026-11-21T10:00:00Z. Absent: with everything that was archived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// An object of kind Backup: the database as it was then. With `at`, a snapshot and the log behind it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The namespace of `database` or `backup`. Absent: this one. In another one you must be allowed to read Databases and Secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// Where there is no Database any more: the folder of a cluster in its store, and an instant,
    /// s3://bucket/path/NAMESPACE/NAME?at=2026-11-21T10:00:00Z.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// Secret that opens that store. Absent: that of `backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    /// Secret with the key of an encrypted store. Absent: that of `backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_secret: Option<String>,
}

/// What is so.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseStatus {
    /// The newest change of `spec` that this speaks of.
    #[serde(default)]
    pub observed_generation: i64,
    /// Version of the servers.
    #[serde(default)]
    pub version: String,
    /// What the server that served last says of its version; empty before the first start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_version: Option<String>,
    /// The way to another series of servers, until all have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Upgrade>,
    /// The pod that takes writes; "none" if there is none.
    #[serde(default)]
    pub serving: String,
    /// Members that have all data, of those that shall.
    #[serde(default)]
    pub copies: String,
    /// What is wrong, and the remedy; empty if nothing is.
    #[serde(default)]
    pub says: String,
    /// The Secret that applications use, where service bindings look for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binding: Option<Binding>,
    /// The settings that the servers get from this object, and where each comes from.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// Size of each member's volume, which may have grown beyond `spec.storage`.
    #[serde(default)]
    pub storage: String,
    /// Size of the largest volume that there is: `spec.storage` cannot be less.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<String>,
    /// How backups are made: as `spec.backup` says, or the installation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// The instants to which it can be brought back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// The last change of primary that was asked for by the annotation regent.dev/switchover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switchover: Option<Switchover>,
    /// The last restore in place that was asked for, by spec.restoreTo or the annotation regent.dev/restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<BroughtBack>,
    /// The accounts of its applications, and the Secrets that have their passwords.
    #[serde(default)]
    pub accounts: BTreeMap<String, String>,
    /// The last new passwords that were asked for by the annotation regent.dev/new-passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passwords: Option<NewPasswords>,
    /// Serving, Redundant, Settled, Recoverable.
    #[serde(default)]
    pub conditions: Vec<Condition>,
}

/// The instants to which a database can be brought back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Recovery {
    /// The first one, RFC 3339.
    pub earliest: String,
    /// The last one.
    pub latest: String,
    /// Spans in between that cannot be had.
    #[serde(default)]
    pub gaps: i32,
}

/// A change of primary that somebody has asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Switchover {
    /// As the annotation said it.
    pub asked: String,
    /// What has become of it.
    pub says: String,
    /// Set while the switchover waits for a replica or a lock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<SwitchoverWait>,
    /// The pod that was primary when the switchover was requested. Set until another pod is primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

/// A switchover that the controller will request again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SwitchoverWait {
    /// The pod of the primary. The request is dropped if another pod becomes primary.
    pub primary: String,
    /// The time of the first attempt.
    pub since: String,
    /// What blocked the last attempt.
    #[serde(default)]
    pub blocker: String,
}

/// A restore in place that somebody has asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BroughtBack {
    /// As it was said.
    pub asked: String,
    /// The last value of spec.restoreTo that was heard.
    #[serde(default)]
    pub field: String,
    /// What the annotation said then, as long as it does: no wish any more.
    #[serde(default)]
    pub beside: String,
    /// The pod whose member does it.
    #[serde(default)]
    pub by: String,
    /// Which of its restores it is; empty while that is not known.
    #[serde(default)]
    pub number: String,
    /// How far it is, or how it has ended.
    pub says: String,
    /// Whether it has ended.
    #[serde(default)]
    pub over: bool,
    /// Instants that were asked for before: an old manifest that is applied anew brings nothing back.
    #[serde(default)]
    pub earlier: Vec<String>,
}

/// The way to another series of servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Upgrade {
    /// The version that they had.
    pub from: String,
    /// The version that they get.
    pub to: String,
    /// Since when it is wanted, RFC 3339.
    pub since: String,
    /// How far it is, and who decides.
    pub says: String,
    /// The word that was heeded last, as the annotation said it (PostgreSQL).
    #[serde(default)]
    pub asked: String,
    /// Why the data were not upgraded when that was asked for last (PostgreSQL).
    #[serde(default)]
    pub failed: String,
}

/// A Secret by its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Binding {
    /// Its name.
    pub name: String,
}

/// New passwords that somebody has asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NewPasswords {
    /// In which words.
    pub asked: String,
    /// What has become of it, and until when the old ones are good.
    pub says: String,
}

/// One of the few things that count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// Which.
    #[serde(rename = "type")]
    pub type_: String,
    /// True or False.
    pub status: String,
    /// Why, in one word.
    pub reason: String,
    /// Why, and the remedy.
    pub message: String,
    /// Since when, RFC 3339.
    pub last_transition_time: String,
}

fn three() -> i32 {
    3
}

fn seven() -> i32 {
    7
}

fn ten_gib() -> String {
    "10Gi".to_owned()
}

fn one() -> String {
    "1".to_owned()
}

fn two_gib() -> String {
    "2Gi".to_owned()
}

fn yes() -> bool {
    true
}

fn anything(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true })
}

// === impl Engine ===

impl Engine {
    /// As the agents know it.
    #[must_use]
    pub fn kind(self) -> EngineKind {
        match self {
            Self::Mysql => EngineKind::Mysql,
            Self::Mariadb => EngineKind::Mariadb,
            Self::Postgres => EngineKind::Postgres,
        }
    }

    /// As annotations and settings say it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Mysql => "mysql",
            Self::Mariadb => "mariadb",
            Self::Postgres => "postgres",
        }
    }

    /// The version of a new database that asks for none.
    #[must_use]
    pub fn newest(self) -> &'static str {
        match self {
            Self::Mysql => "9.7",
            Self::Mariadb => "11.8",
            Self::Postgres => "17",
        }
    }

    /// The port of its clients.
    #[must_use]
    pub fn port(self) -> u16 {
        if self == Self::Postgres { 5432 } else { 3306 }
    }
}

// === impl Durability ===

impl Durability {
    /// As the cluster's settings say it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Strict => "strict",
            Self::Async => "async",
        }
    }
}
