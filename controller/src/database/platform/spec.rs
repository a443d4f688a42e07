//! The spec fields of [`super`]. `kubectl explain` shows these comments.
//!
//! The schema gives no top-level field a default, because that would change stored objects.

use std::collections::BTreeMap;
use std::ops::Not;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cluster::inherited::InheritedMetadata;

const SECRET_NAME: &str = r"^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$";

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PlatformSpec {
    /// Whether to create the account `admin` and its Secret NAME-admin.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) administrator: bool,
    /// Accounts of applications. Each gets a connection Secret. Removing an entry locks the account and keeps its objects.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub(super) users: Vec<UserSpec>,
    /// Databases on these servers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["name"]))]
    pub(super) databases: Vec<DatabaseEntry>,
    /// Type and annotations of the Services.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) services: Option<Services>,
    /// Clients besides the pods of this namespace, as in a NetworkPolicy's `from`: namespaceSelector, podSelector or ipBlock.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), extend("items" = { "type": "object", "x-kubernetes-preserve-unknown-fields": true }))]
    pub(super) allowed_clients: Vec<Value>,
    /// Your certificate for the servers and proxies. Adding or removing it starts a rolling update. A renewal restarts nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tls: Option<Tls>,
    /// Set to {} to run mysqld_exporter or postgres_exporter in each pod. A change starts a rolling update.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) metrics: Option<Metrics>,
    /// CPU limit of each server: "2", "500m". Default: none, or that of the namespace's LimitRange.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 12), regex(pattern = r"^([0-9]+m|[0-9]+(\.[0-9]{1,3})?)$"))]
    pub(super) cpu_limit: Option<String>,
    /// Set to {} to publish the Secret NAME-site, with which a standby Database replicates from this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) site: Option<Site>,
    /// Set to {} to add the read-only port 6002 to NAME-proxy. It needs `proxy`. A change replaces the proxies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) proxy_reads: Option<ProxyReads>,
    /// What a new Database does if `backup` has backups of an earlier one of its name: Stall, Restore or StartEmpty. Default:
    /// Stall, unless the earlier one was deleted in this namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["Stall", "Restore", "StartEmpty"]))]
    pub(super) if_backups_exist: Option<String>,
    /// PostgreSQL: the locale of a Database that starts empty: en_US.UTF-8, or an ICU language tag such as de-DE. Default: C.UTF-8,
    /// which sorts by code point. It cannot change later.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), regex(pattern = r"^[A-Za-z][-A-Za-z0-9_.@]*$"))]
    pub(super) locale: Option<String>,
    /// Labels and annotations for all objects of this Database. A change starts a rolling update, and replaces the proxies.
    #[serde(skip_serializing_if = "InheritedMetadata::is_empty")]
    pub(super) inherited_metadata: InheritedMetadata,
    /// Set to true to keep the Database controller from changing anything. Failover continues, and the status stays current.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) suspend: bool,
}

/// The proxies' read-only port.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ProxyReads {
    /// Sessions leave a replica that lags by this much. Default: 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 3600))]
    pub(super) max_lag_seconds: Option<i32>,
}

/// An account.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct UserSpec {
    /// Its name on the server.
    #[schemars(length(min = 1, max = 32), extend("x-kubernetes-validations" = [{
        "rule": "!self.lowerAscii().matches('^(regent.*|pg_.*|mysql[.].*|app(_owner|_read)?|admin|metrics_exporter|standby_cluster|root|postgres|public)$')",
        "message": "this user name is reserved: choose another",
    }]))]
    pub(super) name: String,
    /// Your Secret with the password. Default: a generated password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) password_secret: Option<SecretKey>,
    /// How long the previous password stays valid after you change it: 30m, 24h. On PostgreSQL, the login name then alternates
    /// between NAME and NAME_2. Default: it expires at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,2}[smh]$"))]
    pub(super) keep_old_password: Option<String>,
    /// Access to databases that this user does not own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["database"]))]
    pub(super) grants: Vec<Grant>,
    /// Privileges on the whole server: monitor reads statistics and all sessions, and replication reads all changes (CDC).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 2), extend("items" = { "type": "string", "enum": ["monitor", "replication"] }))]
    pub(super) privileges: Vec<String>,
    /// Annotations of the connection Secret, for example for a tool that copies it to other namespaces.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) secret_annotations: BTreeMap<String, String>,
}

/// A key of a Secret in this namespace.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct SecretKey {
    /// The Secret.
    #[schemars(length(max = 253), regex(pattern = SECRET_NAME))]
    pub(super) name: String,
    /// Default: password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
}

/// Access to the present and future tables of a database.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct Grant {
    /// The database.
    #[schemars(length(min = 1, max = 63))]
    pub(super) database: String,
    /// read, or write to also change rows.
    #[schemars(extend("enum" = ["read", "write"]))]
    pub(super) access: String,
}

/// A database.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = [{
    "rule": "self.name == 'app' ? !has(self.owner) && !has(self.reclaimPolicy) : has(self.owner)",
    "message": "a database needs an owner, except the built-in database app, which takes only extensions",
}]))]
pub(super) struct DatabaseEntry {
    /// Its name on the server.
    #[schemars(length(min = 1, max = 63), extend("x-kubernetes-validations" = [{
        "rule": "!self.lowerAscii().matches('^(regent.*|mysql|sys|(information|performance)_schema|postgres|template[01])$')",
        "message": "this database name is reserved: choose another",
    }]))]
    pub(super) name: String,
    /// The entry of `users` that has all privileges in it. Immutable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), extend("x-kubernetes-validations" = [{
        "rule": "self == oldSelf", "message": "the owner cannot change: give the other user a grant",
    }]))]
    pub(super) owner: Option<String>,
    /// PostgreSQL extensions to create. Removing one from the list does not drop it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 63)))]
    pub(super) extensions: Vec<String>,
    /// Delete drops the database and its data when you remove this entry. Default: Retain.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(extend("enum" = ["Retain", "Delete"]))]
    pub(super) reclaim_policy: String,
}

/// Templates of the Services.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Services {
    /// NAME-primary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) primary: Option<ServiceTemplate>,
    /// NAME-replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) replicas: Option<ServiceTemplate>,
    /// NAME-proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) proxy: Option<ServiceTemplate>,
    /// Creates a Service NAME-member-N for each pod, through which a site in another Kubernetes cluster reaches it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) members: Option<ServiceTemplate>,
}

/// Fields of a Service.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ServiceTemplate {
    /// Default: ClusterIP.
    #[serde(rename = "type", skip_serializing_if = "String::is_empty")]
    #[schemars(extend("enum" = ["ClusterIP", "NodePort", "LoadBalancer"]))]
    pub(super) type_: String,
    /// For example those of a cloud's load balancer. Keys under regent.dev/ are reserved.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) annotations: BTreeMap<String, String>,
    /// The networks that the load balancer admits.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    load_balancer_source_ranges: Vec<String>,
    /// The implementation of the load balancer.
    #[serde(skip_serializing_if = "String::is_empty")]
    load_balancer_class: String,
    /// Local preserves the clients' addresses. Default: Cluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[schemars(extend("enum" = ["Cluster", "Local"]))]
    external_traffic_policy: String,
}

/// A server certificate.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct Tls {
    /// A kubernetes.io/tls Secret with tls.crt, tls.key and preferably ca.crt.
    #[schemars(length(max = 253), regex(pattern = SECRET_NAME))]
    pub(super) secret: String,
}

/// The exporter of server metrics.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Metrics {
    /// Who may read the metrics, as in a NetworkPolicy's `from`: namespaceSelector, podSelector or ipBlock. Default: nobody.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), extend("items" = { "type": "object", "x-kubernetes-preserve-unknown-fields": true }))]
    pub(super) allowed_scrapers: Vec<Value>,
    /// The exporter's image with its tag. Default: the tested release of the official image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[a-z0-9][-a-zA-Z0-9._/:@]*$"))]
    pub(super) image: Option<String>,
}

/// Replication between two Databases, of which one accepts writes.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Site {
    /// Your copy of the other Database's Secret NAME-site. Adding it starts a rolling update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = SECRET_NAME))]
    pub(super) peer_secret: Option<String>,
    /// Whether a new Database starts as a standby of the other. A promotion does not change this field: see status.site.role.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) bootstrap_as_standby: bool,
}
