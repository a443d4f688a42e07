//! Names that the controller, the agents and people share: labels, annotations, objects, ports, paths.

use std::collections::BTreeMap;
use std::fmt;

/// Pod label that asks for injection, with [`ENABLED`].
pub const INJECT: &str = "regent.dev/inject";
/// Scheduling gate of a pod that must not run without Regent: injection takes it away, and nobody else does.
pub const GATE: &str = INJECT;
/// The value of [`INJECT`].
pub const ENABLED: &str = "enabled";
/// Label with the cluster's name.
pub const CLUSTER: &str = "regent.dev/cluster";
/// Pod label of a witness, with the value `true`.
pub const WITNESS: &str = "regent.dev/witness";
/// A witness's StatefulSet is named after that of the database members. Agents admit no other.
pub(crate) const WITNESS_SUFFIX: &str = "-witness";
/// Annotation of a pod: a hash of its ServiceAccount's annotations.
pub(crate) const SERVICE_ACCOUNT_HASH: &str = "regent.dev/service-account-hash";
/// Advisory label: primary, replica, witness or unknown.
pub const ROLE: &str = "regent.dev/role";
/// Annotation of a pod: what becomes of a database that its volume holds already.
pub const EXISTING_DATA: &str = "regent.dev/existing-data";
/// Annotation of a pod: which version injected it.
pub const INJECTED_BY: &str = "regent.dev/injected-by";
/// Annotation of a pod, of the cluster autoscaler: volumes that may be lost with its node.
pub const EVICTABLE: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
/// Annotation of the slice: the newest epoch.
pub const EPOCH: &str = "regent.dev/epoch";
/// Annotation of the slice: who wrote it in that epoch.
pub const HOLDER: &str = "regent.dev/holder";
/// Annotation of the primary Service: the newest epoch seen, for a slice that somebody deletes.
pub const LAST_EPOCH: &str = "regent.dev/last-epoch";
/// The holder of [`LAST_EPOCH`].
pub const LAST_HOLDER: &str = "regent.dev/last-holder";
/// Key of the founding record: who has founded the cluster.
pub const FOUNDED: &str = "founded";
/// Who made an object.
pub const MANAGED_BY: &str = "app.kubernetes.io/managed-by";
/// The value of [`MANAGED_BY`], and of nobody else.
pub const REGENT: &str = "regent";
/// Field manager of the controller's writes.
pub const FIELD_MANAGER: &str = "regent-controller";

/// The application's account, and its database, where nobody names them.
pub const APPLICATION: &str = "app";

/// Port of the agents among themselves.
pub const PEER_PORT: u16 = 7001;
/// Port of the agent's API.
pub const API_PORT: u16 = 8008;
/// Router to the primary.
pub const ROUTER_PORT: u16 = 6001;
/// Router to replicas.
pub const READ_ROUTER_PORT: u16 = 6002;
/// MySQL family: the port that is kept for the agent.
pub const ADMIN_PORT: u16 = 33062;

/// A cluster's name: a DNS label short enough for the names that are made of it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterName(String);

/// A text that cannot name a cluster.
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

pub(crate) fn witness_set(members: &str) -> String {
    format!("{members}{WITNESS_SUFFIX}")
}

// === impl ClusterName ===

impl ClusterName {
    /// Checks the text: Services and their slices carry it in their names, at most 63 characters long.
    ///
    /// # Errors
    /// When it is no DNS label or longer than 48 characters.
    pub fn parse(text: &str) -> Result<Self, BadClusterName> {
        let good = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let starts = text.starts_with(|c: char| c.is_ascii_lowercase());
        let fits = text.len() <= 48 && text.chars().all(good) && starts && !text.ends_with('-');
        if fits { Ok(Self(text.to_owned())) } else { Err(BadClusterName(text.to_owned())) }
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Service of the primary.
    #[must_use]
    pub fn primary(&self) -> String {
        format!("{}-primary", self.0)
    }

    /// Its slice for one address family: `v4` or `v6`.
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

    /// Secret, ConfigMap and budget.
    #[must_use]
    pub fn shared(&self) -> String {
        format!("{}-regent", self.0)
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
    fn a_name_that_is_no_dns_label_is_refused() {
        for bad in ["", "-a", "a-", "1a", "A", "a_b", "a.b"] {
            assert_eq!(ClusterName::parse(bad), Err(BadClusterName(bad.to_owned())), "{bad}");
        }
    }
}
