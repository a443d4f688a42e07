//! The spec and status of the `Database` resource. `kubectl explain` shows these comments.

#![expect(unreachable_pub, reason = "the derived kind repeats the name of its specification where nobody reaches it")]

mod backups;

use std::collections::BTreeMap;

pub use backups::{Backup, Origin, Snapshots};
use kube::{CustomResource, KubeSchema};
use regent_core::EngineKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::platform;
use super::proxy::spec::{ProxySpec, ProxyStatus};
use super::service_account::ServiceAccountSpec;
use super::witness::WitnessSpec;
use crate::inject::NotificationTarget;

/// The desired state of the database. Only `engine` is required.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "regent.dev",
    version = "v1alpha1",
    kind = "Database",
    namespaced,
    status = "DatabaseStatus",
    doc = "A MySQL, MariaDB or PostgreSQL database that survives the loss of a node.",
    scale(spec_replicas_path = ".spec.members", status_replicas_path = ".status.members"),
    category = "all",
    annotation("helm.sh/resource-policy", "keep"),
    printcolumn(name = "Engine", type_ = "string", json_path = ".spec.engine"),
    printcolumn(name = "Version", type_ = "string", json_path = ".status.version"),
    printcolumn(name = "Serving", type_ = "string", json_path = ".status.serving"),
    printcolumn(name = "Copies", type_ = "string", json_path = ".status.copies"),
    printcolumn(name = "Restorable", type_ = "date", json_path = ".status.recovery.latest"),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message"),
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
    validation = Rule::new("has(self.initScripts) == has(oldSelf.initScripts) && (!has(self.initScripts) || self.initScripts \
        == oldSelf.initScripts)")
        .message("initScripts applies only at creation: change the schema with SQL"),
    validation = Rule::new("!has(self.initScripts) || !has(self.firstSchema)")
        .message("firstSchema is the former name of initScripts: set only one of them"),
    validation = Rule::new("!has(self.storageLimit) || quantity(self.storageLimit).compareTo(quantity(self.storage)) >= 0")
        .message("storageLimit is the largest size, and cannot be below storage"),
    validation = Rule::new("!has(self.from) || [has(self.from.database), has(self.from.backup), has(self.from.store)].exists_one(given, given)")
        .message("`from` takes exactly one source: a database, a backup, or a cluster's folder in a backup repository"),
    validation = Rule::new("!has(self.from) || !has(self.from.at) || !has(self.from.store)")
        .message("`from.at` needs `database` or a snapshot: with `store`, append ?at=… to the folder"),
    validation = Rule::new("!has(self.from) || !has(self.from.claim) || (has(self.from.store) && self.from.store.startsWith('file:///backups/'))")
        .message("`from.claim` needs the folder on that volume: set `from.store` to file:///backups/NAMESPACE/NAME"),
    validation = Rule::new("!has(self.backup) || !has(self.backup.claim) || self.backup.store in ['', 'none'] || \
        self.backup.store.startsWith('file:///backups')")
        .message("backups have one repository: remove `backup.store` or `backup.claim`"),
    validation = Rule::new("self.engine != 'mysql' || !has(self.backup) || !has(self.backup.method) || self.backup.method == 'copy'")
        .message("MySQL cannot stream a backup: set `backup.scratch` to keep the copy off the data volume"),
    validation = Rule::new("!has(self.databases) || self.databases.all(each, !has(each.owner) || \
        (has(self.users) && self.users.exists(user, user.name == each.owner)))")
        .message("the owner of each database must be an entry of `users`"),
    validation = Rule::new("self.engine == 'postgres' || !has(self.databases) || self.databases.all(each, !has(each.extensions))")
        .message("only PostgreSQL has extensions"),
    validation = Rule::new("!has(self.cpuLimit) || quantity(self.cpuLimit).compareTo(quantity(self.cpu)) >= 0")
        .message("cpuLimit cannot be below cpu"),
    validation = Rule::new("!self.?site.?bootstrapAsStandby.orValue(false) || has(self.site.peerSecret)")
        .message("a standby needs site.peerSecret: a copy of the active Database's Secret NAME-site"),
    validation = Rule::new("!self.?site.?bootstrapAsStandby.orValue(false) || oldSelf.?site.?bootstrapAsStandby.orValue(false)")
        .message("bootstrapAsStandby applies only at creation: create another Database"),
    validation = Rule::new("!self.?site.?peerSecret.hasValue() || !has(self.from)")
        .message("a Database has one source: remove `from` or site.peerSecret"),
    validation = Rule::new("!has(self.witness) || self.members == 2")
        .message("a witness is the third vote of two members: set `members: 2`, or remove `witness`"),
    validation = Rule::new("has(self.witness) || !has(oldSelf.witness) || self.members >= 3")
        .message("only a third member can replace the witness: set `members: 3` in the same change"),
    validation = Rule::new("!has(self.witness) || !has(oldSelf.witness) || (self.witness.storage == oldSelf.witness.storage && \
        has(self.witness.storageClass) == has(oldSelf.witness.storageClass) && \
        (!has(self.witness.storageClass) || self.witness.storageClass == oldSelf.witness.storageClass))")
        .message("the witness's volume cannot change: keep its `storage` and `storageClass`")
)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = super::aliases::add_to_schema, transform = platform::add_to_schema::<platform::spec::PlatformSpec>)]
pub struct DatabaseSpec {
    /// Database engine: mysql, mariadb or postgres. Immutable.
    #[x_kube(validation = Rule::new("self == oldSelf").message("the engine cannot change: create another Database"))]
    pub engine: Engine,
    /// Server version, as a tag of the official image: "8.4", "17". Default: the newest tested version at creation, which is then
    /// kept. Raising it starts an upgrade; a major upgrade waits for your confirmation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[0-9]+(\.[0-9]+){0,2}$"))]
    pub version: Option<String>,
    /// Image repository without a tag, such as a mirror. Default: the official image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[a-z0-9][-a-zA-Z0-9._/:]*$"))]
    pub image: Option<String>,
    /// Number of servers: 2n+1 tolerate n failures. 1 tolerates none; 2 keep the data after one failure, but stop accepting
    /// writes unless they have a witness.
    #[serde(default = "default_members")]
    #[schemars(range(min = 1, max = 7))]
    pub members: i32,
    /// Set to {} with `members: 2` to run a small pod on a third node that only votes. Any one of the three may then fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<WitnessSpec>,
    /// Size of each member's volume. It can only grow, but an increase that no volume has reached can be reverted.
    #[serde(default = "default_storage")]
    #[schemars(regex(pattern = r"^[0-9]+(Mi|Gi|Ti)$"))]
    #[x_kube(validation = Rule::new("quantity(self).compareTo(quantity('256Mi')) >= 0").message("a server needs at least 256Mi of storage"))]
    pub storage: String,
    /// Limit for automatic expansion: volumes grow by a quarter whenever one is 80 % full. Default: no automatic expansion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[0-9]+(Mi|Gi|Ti)$"))]
    pub storage_limit: Option<String>,
    /// StorageClass of the volumes. Default: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_class: Option<String>,
    /// CPU request of each member: "2", "500m".
    #[serde(default = "default_cpu")]
    #[schemars(regex(pattern = r"^([0-9]+m|[0-9]+(\.[0-9]{1,3})?)$"))]
    #[x_kube(validation = Rule::new("quantity(self).isGreaterThan(quantity('0'))").message("a server needs at least cpu: 100m"))]
    pub cpu: String,
    /// Memory of each server. Cache sizes and the connection limit are derived from it.
    #[serde(default = "default_memory")]
    #[schemars(regex(pattern = r"^[0-9]+(Mi|Gi)$"))]
    #[x_kube(validation = Rule::new("quantity(self).compareTo(quantity('512Mi')) >= 0").message("a server needs at least 512Mi of memory"))]
    pub memory: String,
    /// Durability of acknowledged writes. Applies only at creation; change it later with `regentctl config set durability=…`.
    #[serde(default)]
    #[x_kube(validation = Rule::new("self == oldSelf").message("durability applies only at creation; to change it, run \
        regentctl config set durability=…"))]
    pub durability: Durability,
    /// Database parameters: {max_connections: "500"}. They override those derived from cpu and memory.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// ConfigMap with the initial schema: scripts (*.sql, *.sh, *.sql.gz) that run once, in name order, when a new database is
    /// created.
    #[serde(default, alias = "initScripts", skip_serializing_if = "Option::is_none")]
    pub first_schema: Option<String>,
    /// Maintenance window for restarts: "Sun 02:00-05:00 Europe/Berlin", "Sat,Sun 22:00-04:00" (UTC). Default: any time. A
    /// rollout that has started runs to completion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(
        pattern = r"^((Mon|Tue|Wed|Thu|Fri|Sat|Sun)(,(Mon|Tue|Wed|Thu|Fri|Sat|Sun))* )?([01][0-9]|2[0-3]):[0-5][0-9]-([01][0-9]|2[0-3]):[0-5][0-9]( [A-Za-z]+(/[-+A-Za-z0-9_]+)*)?$"
    ))]
    pub restarts: Option<String>,
    /// Set to false to stop all servers cleanly. The data is retained.
    #[serde(default = "default_true")]
    pub running: bool,
    /// Whether deleting this object is refused. The volumes outlive it in any case.
    #[serde(default = "default_true")]
    pub protected: bool,
    /// Backup configuration. Default: the installation's backup repository, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// The pods' ServiceAccount, for workload identity. A change starts a rolling update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<ServiceAccountSpec>,
    /// Scheduled snapshots of a replica's volume. Default: snapshots only on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<Snapshots>,
    /// Receivers of notifications about failovers, quorum loss and failed backups. A change starts a rolling update.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["secret"]))]
    pub notifications: Vec<NotificationTarget>,
    /// Whether the agents sample sessions and statements for the console. A change starts a rolling update.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub performance: bool,
    /// Set to {} to run proxies behind the Service NAME-proxy. They keep client sessions open across switchovers, resizes and
    /// node drains. Default: no proxies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<ProxySpec>,
    /// Source to bootstrap from: another database, a backup or a backup repository. Default: an empty database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Origin>,
    /// Restores in place, once for each new value: a point in time (2026-11-21T10:00:00Z), latest, or before and a transaction.
    /// Then set done, which deletes the pre-restore data, or undo. A value set at creation is ignored. See status.restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_to: Option<String>,
    /// Merged into the pod template: {spec: {tolerations: […]}}. Containers, variables and volumes merge by name. Users who cannot
    /// create pods in the namespace may only set scheduling fields.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "free_form_object")]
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

/// Durability of an acknowledged write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// It is on two members, unless only one is left.
    #[default]
    Sync,
    /// It is always on two members: writes stop if only one is left.
    Strict,
    /// It is on one member.
    Async,
}

/// The observed state of the database.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = super::aliases::add_to_schema, transform = platform::add_to_schema::<platform::status::PlatformStatus>)]
pub struct DatabaseStatus {
    /// The generation of `spec` that this status describes.
    #[serde(default)]
    pub observed_generation: i64,
    /// Version of the servers.
    #[serde(default)]
    pub version: String,
    /// Version reported by the latest primary; empty before the first start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_version: Option<String>,
    /// Progress of a major upgrade, until all servers have the new version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Upgrade>,
    /// The primary's pod; "none" if there is none.
    #[serde(default)]
    pub serving: String,
    /// Members that have all data, out of the desired number.
    #[serde(default)]
    pub copies: String,
    /// The current problem and its remedy; empty if there is none.
    #[serde(default)]
    pub says: String,
    /// The connection Secret, for service bindings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binding: Option<Binding>,
    /// The address of the proxies, if spec.proxy is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<ProxyStatus>,
    /// The database parameters that this object sets, and the source of each.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    /// Size of each member's volume, which may have grown beyond `spec.storage`.
    #[serde(default)]
    pub storage: String,
    /// Size of the largest existing volume: `spec.storage` cannot be less.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<String>,
    /// Effective backup configuration, from `spec.backup` or the installation's defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// The point-in-time recovery window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// The last switchover requested by the annotation regent.dev/switchover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switchover: Option<Switchover>,
    /// The last in-place restore requested by spec.restoreTo or the annotation regent.dev/restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<BroughtBack>,
    /// The accounts of its applications, and the Secrets that have their passwords.
    #[serde(default)]
    pub accounts: BTreeMap<String, String>,
    /// The last password rotation requested by the annotation regent.dev/new-passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passwords: Option<NewPasswords>,
    /// The IDs of the entries in the annotation regent.dev/changes that the audit log has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub audited: Vec<String>,
    /// Serving, Redundant, Settled, Recoverable, and their summary: Ready, with Reconciling or Stalled while it is false.
    #[serde(default)]
    pub conditions: Vec<Condition>,
}

/// The point-in-time recovery window of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Recovery {
    /// Earliest restorable time, RFC 3339.
    pub earliest: String,
    /// Latest restorable time.
    pub latest: String,
    /// Intervals in between that cannot be restored.
    #[serde(default)]
    pub gaps: i32,
}

/// A requested switchover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = super::aliases::add_to_schema)]
pub struct Switchover {
    /// The annotation's value.
    pub asked: String,
    /// Progress or outcome.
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

/// A requested in-place restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = super::aliases::add_to_schema)]
pub struct BroughtBack {
    /// The requested value.
    pub asked: String,
    /// The last processed value of spec.restoreTo.
    #[serde(default)]
    pub field: String,
    /// The annotation's value at that time. It is ignored until it changes.
    #[serde(default)]
    pub beside: String,
    /// The pod that runs the restore.
    #[serde(default)]
    pub by: String,
    /// The restore's ID on that member; empty while unknown.
    #[serde(default)]
    pub number: String,
    /// Progress or outcome.
    pub says: String,
    /// Whether the restore has finished.
    #[serde(default)]
    pub over: bool,
    /// Values requested earlier, so that reapplying an old manifest does not start a restore.
    #[serde(default)]
    pub earlier: Vec<String>,
}

/// A major upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = super::aliases::add_to_schema)]
pub struct Upgrade {
    /// The previous version.
    pub from: String,
    /// The target version.
    pub to: String,
    /// When it was requested, RFC 3339.
    pub since: String,
    /// Progress, and any confirmation that is needed.
    pub says: String,
    /// The last processed value of the confirmation annotation (PostgreSQL).
    #[serde(default)]
    pub asked: String,
    /// Why the last upgrade attempt failed (PostgreSQL).
    #[serde(default)]
    pub failed: String,
}

/// A reference to a Secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Binding {
    /// Its name.
    pub name: String,
}

/// A requested password rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = super::aliases::add_to_schema)]
pub struct NewPasswords {
    /// The annotation's value.
    pub asked: String,
    /// Progress or outcome, and when the old passwords expire.
    pub says: String,
}

/// A status condition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    /// Its name, such as Ready.
    #[serde(rename = "type")]
    pub type_: String,
    /// True or False.
    pub status: String,
    /// A stable reason code.
    pub reason: String,
    /// The cause and the remedy.
    pub message: String,
    /// When the status last changed, RFC 3339.
    pub last_transition_time: String,
}

fn default_members() -> i32 {
    3
}

fn default_storage() -> String {
    "10Gi".to_owned()
}

fn default_cpu() -> String {
    "1".to_owned()
}

fn default_memory() -> String {
    "2Gi".to_owned()
}

fn default_true() -> bool {
    true
}

fn free_form_object(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
    schemars::json_schema!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true })
}

impl Engine {
    #[must_use]
    pub fn kind(self) -> EngineKind {
        match self {
            Self::Mysql => EngineKind::Mysql,
            Self::Mariadb => EngineKind::Mariadb,
            Self::Postgres => EngineKind::Postgres,
        }
    }

    /// The name used in annotations and configuration.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Mysql => "mysql",
            Self::Mariadb => "mariadb",
            Self::Postgres => "postgres",
        }
    }

    /// The version of a new database that specifies none.
    #[must_use]
    pub fn default_version(self) -> &'static str {
        match self {
            Self::Mysql => "9.7",
            Self::Mariadb => "11.8",
            Self::Postgres => "17",
        }
    }

    /// The client port.
    #[must_use]
    pub fn port(self) -> u16 {
        if self == Self::Postgres { 5432 } else { 3306 }
    }
}

impl Durability {
    /// The name used in the cluster's settings.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Strict => "strict",
            Self::Async => "async",
        }
    }
}
