//! `spec.proxy` and `status.proxy` of a `Database`. `kubectl explain` shows these comments.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Proxies that keep client sessions open across a switchover.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProxySpec {
    /// Number of proxy pods.
    #[serde(default = "default_replicas")]
    #[schemars(range(min = 1, max = 16))]
    pub replicas: i32,
    /// Regent image with its tag. Default: that of the installation, so an upgrade of Regent replaces the proxies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[a-z0-9][-a-zA-Z0-9._/:@]*$"))]
    pub image: Option<String>,
    /// Resources of each proxy. Defaults: requests of 100m CPU and 64Mi, and limits of `cpuLimit` and 1Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// Labels of the nodes that may run proxies.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations of the proxy pods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("items" = { "type": "object", "x-kubernetes-preserve-unknown-fields": true }))]
    pub tolerations: Vec<serde_json::Value>,
    /// PostgreSQL: custom settings whose names the application computes, such as app.tenant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(regex(pattern = r"^[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*)+$")))]
    pub custom_settings: Vec<String>,
}

/// Resources of a container.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Resources {
    /// What the scheduler reserves.
    #[serde(default)]
    pub requests: Quantities,
    /// What the container may use.
    #[serde(default)]
    pub limits: Quantities,
}

/// CPU and memory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Quantities {
    /// CPU: "2", "500m".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^([0-9]+m|[0-9]+(\.[0-9]{1,3})?)$"))]
    pub cpu: Option<String>,
    /// Memory: 256Mi, 1Gi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[0-9]+(Mi|Gi)$"))]
    pub memory: Option<String>,
}

/// The address and state of the proxies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProxyStatus {
    /// Host name of their Service.
    pub host: String,
    /// Port of their Service.
    pub port: i32,
    /// Number of ready proxy pods.
    pub ready: i64,
}

fn default_replicas() -> i32 {
    2
}
