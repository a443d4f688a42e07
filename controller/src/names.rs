//! Names that the controller, the agents and users share: labels, annotations, objects, ports, paths.

pub use crate::compat::names::*;
use std::collections::BTreeMap;
use std::fmt;

/// Pod label that asks for injection, with [`ENABLED`].
pub const INJECT: &str = "regent.dev/inject";
/// The scheduling gate of a pod that must not run without Regent. Only injection removes it.
pub const GATE: &str = INJECT;
/// The value of [`INJECT`].
pub const ENABLED: &str = "enabled";
/// Label with the cluster's name.
pub const CLUSTER: &str = "regent.dev/cluster";
/// Pod label of a witness, with the value `true`.
pub const WITNESS: &str = "regent.dev/witness";
/// The witness's StatefulSet has the name of the members' StatefulSet plus this suffix. Agents admit no other witness.
pub(crate) const WITNESS_SUFFIX: &str = "-witness";
/// Annotation of a pod: a hash of its ServiceAccount's annotations.
pub(crate) const SERVICE_ACCOUNT_HASH: &str = "regent.dev/service-account-hash";
/// Pod label with the member's role: primary, replica, witness or unknown. The replicas' Service selects on it. The primary
/// Service does so only in `podLabel` mode.
pub const ROLE: &str = "regent.dev/role";
/// Annotation of a pod: what to do with an existing database on its volume.
pub const EXISTING_DATA: &str = "regent.dev/existing-data";
/// Annotation of a pod: which version injected it.
pub const INJECTED_BY: &str = "regent.dev/injected-by";
/// The cluster autoscaler's pod annotation: local volumes that may be lost with the node.
pub const EVICTABLE: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
/// Annotation of the EndpointSlice: the newest epoch.
pub const EPOCH: &str = "regent.dev/epoch";
/// Annotation of the EndpointSlice: the pod that wrote the slice in the epoch [`EPOCH`].
pub const HOLDER: &str = "regent.dev/holder";
/// Annotation of the primary Service: the newest observed epoch, used to recreate a deleted EndpointSlice.
pub const LAST_EPOCH: &str = "regent.dev/last-epoch";
/// Annotation of the primary Service: the pod that wrote the EndpointSlice in the epoch [`LAST_EPOCH`].
pub const LAST_HOLDER: &str = "regent.dev/last-holder";
/// The key in the cluster's ConfigMap under which a member writes a nonce to become the bootstrap member.
pub const BOOTSTRAP_KEY: &str = "founded";
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The [`MANAGED_BY`] value that is reserved for Regent.
pub const REGENT: &str = "regent";
/// Field manager of the controller's writes.
pub const FIELD_MANAGER: &str = "regent-controller";

/// The default name of the application's account and database.
pub const APPLICATION: &str = "app";

/// The port for traffic between agents.
pub const PEER_PORT: u16 = 7001;
/// Port of the agent's API.
pub const API_PORT: u16 = 8008;
/// The router's port for connections to the primary.
pub const ROUTER_PORT: u16 = 6001;
/// The router's port for connections to replicas.
pub const READ_ROUTER_PORT: u16 = 6002;
/// MySQL and MariaDB: the admin port, which is reserved for the agent.
pub const ADMIN_PORT: u16 = 33062;

/// A cluster's name: a DNS label that is short enough for the object names derived from it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterName(String);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "'{0}' is not a valid cluster name: use at most 48 lower-case letters, digits and '-', starting with a letter, in the \
     label regent.dev/cluster"
)]
pub struct BadClusterName(pub String);

/// Whether `text` is an RFC 1123 label, as the name of a namespace is.
pub(crate) fn is_dns_label(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    (1..=63).contains(&text.len()) && text.chars().all(is_allowed) && !text.starts_with('-') && !text.ends_with('-')
}

pub(crate) fn is_witness(labels: &BTreeMap<String, String>) -> bool {
    labels.get(WITNESS).is_some_and(|value| value == "true")
}

pub(crate) fn witness_set_name(members: &str) -> String {
    format!("{members}{WITNESS_SUFFIX}")
}

impl ClusterName {
    /// Accepts a DNS label of at most 48 characters, because derived Service and EndpointSlice names are limited to 63.
    pub fn parse(text: &str) -> Result<Self, BadClusterName> {
        let valid = text.len() <= 48 && is_dns_label(text) && text.starts_with(|c: char| c.is_ascii_lowercase());
        if valid { Ok(Self(text.to_owned())) } else { Err(BadClusterName(text.to_owned())) }
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Service of the primary.
    #[must_use]
    pub fn primary(&self) -> String {
        format!("{}-primary", self.0)
    }

    /// The primary's EndpointSlice for one address family: `v4` or `v6`.
    #[must_use]
    pub fn slice(&self, family: &str) -> String {
        format!("{}-primary-{family}", self.0)
    }

    /// Service of the replicas.
    #[must_use]
    pub fn replicas(&self) -> String {
        format!("{}-replicas", self.0)
    }

    /// Service of all routers.
    #[must_use]
    pub fn routers(&self) -> String {
        format!("{}-routers", self.0)
    }

    /// Headless Service of all members.
    #[must_use]
    pub fn peers(&self) -> String {
        format!("{}-peers", self.0)
    }

    /// The name of the cluster's Secret, ConfigMap and PodDisruptionBudget.
    #[must_use]
    pub fn shared(&self) -> String {
        format!("{}-regent", self.0)
    }

    /// The Secret that tells a Database's first pod what to do about earlier backups.
    pub(crate) fn bootstrap(&self) -> String {
        format!("{self}-bootstrap")
    }

    /// Role and binding of the agents.
    #[must_use]
    pub fn agent_role(&self) -> String {
        format!("{}-regent-agent", self.0)
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_makes_service_names_too_long_is_refused() {
        let longest = "a".repeat(48);
        let name = ClusterName::parse(&longest).unwrap();
        assert!(name.agent_role().len() <= 63 && name.slice("v4").len() <= 63 && name.replicas().len() <= 63);
        assert!(ClusterName::parse(&"a".repeat(49)).is_err());
    }

    #[test]
    fn invalid_dns_label_is_refused() {
        for bad in ["", "-a", "a-", "1a", "A", "a_b", "a.b"] {
            assert_eq!(ClusterName::parse(bad), Err(BadClusterName(bad.to_owned())), "{bad}");
        }
    }
}
