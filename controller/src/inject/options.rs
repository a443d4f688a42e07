//! Installation-wide injection options.

use serde_json::{Value, json};

use super::annotations::SlicePort;

#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// Image with the agent.
    pub image: String,
    /// `Always`, `IfNotPresent` or `Never`.
    pub pull_policy: String,
    /// Resources of the injected containers. The default includes limits, so that the pod is admitted under a ResourceQuota.
    pub resources: Value,
    /// Whether the primary's EndpointSlice points at the database port or the router port, unless a pod annotation chooses.
    pub slice_port: SlicePort,
    /// The minimum termination grace period: enough for a switchover and a shutdown, with a margin.
    pub grace_seconds: i64,
    /// kube-proxy's `minSyncPeriod`. `None` means the Kubernetes default.
    pub proxies_sync_seconds: Option<u16>,
    /// Whether the platform assigns each pod a UID, as OpenShift does. A pod template may then omit `runAsUser`.
    pub assigns_users: bool,
    /// Version of the controller.
    pub version: String,
}

impl Options {
    /// The default options for `image`.
    #[must_use]
    pub fn new(image: &str) -> Self {
        Self {
            image: image.to_owned(),
            pull_policy: "IfNotPresent".to_owned(),
            resources: json!({
                "requests": { "cpu": "200m", "memory": "64Mi" },
                "limits": { "cpu": "1", "memory": "128Mi" },
            }),
            slice_port: SlicePort::default(),
            grace_seconds: 120,
            proxies_sync_seconds: None,
            assigns_users: false,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }
}
