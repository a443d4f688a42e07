//! The status fields of [`super`]. `kubectl explain` shows these comments.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cluster::inherited::InheritedMetadata;
use crate::database::operations::RunningOperation;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct PlatformStatus {
    /// The number of pods, for `kubectl scale`.
    #[serde(skip_serializing_if = "is_zero")]
    #[schemars(with = "i32")]
    pub(super) members: usize,
    /// Where each pod runs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) placement: Vec<Placement>,
    /// The entries of `spec.users`, and the accounts of `administrator`, `metrics` and `site`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) users: Vec<Entry>,
    /// The entries of `spec.databases`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) databases: Vec<Entry>,
    /// The Services that have a template, each with its load balancer's address if it has one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) services: BTreeMap<String, String>,
    /// Whether the NetworkPolicy NAME-clients exists.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) clients_policy: bool,
    /// The long operations that are running, such as a rollout, a restore or a reclone.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(in crate::database) operations: Vec<RunningOperation>,
    /// The last `spec.inheritedMetadata` that has reached the existing objects.
    #[serde(skip_serializing_if = "InheritedMetadata::is_empty")]
    pub(super) inherited_metadata: InheritedMetadata,
    /// The state of `spec.site`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) site: Option<SiteStatus>,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// A pod's node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct Placement {
    /// The pod.
    pub(super) pod: String,
    /// Its node.
    pub(super) node: String,
    /// The node's zone; empty if it is unknown.
    pub(super) zone: String,
}

/// A declared user or database.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Entry {
    /// Its name on the server.
    pub(super) name: String,
    /// Pending, Ready, Failed, Removing, or Standby while it waits for a promotion.
    #[schemars(with = "String")]
    pub(super) state: State,
    /// Why it is not ready, and the remedy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) message: String,
    /// A user's connection Secret.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) secret: String,
    /// A database's reclaim policy.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) reclaim_policy: String,
    /// The last generation of `spec` in which the controller saw this entry.
    pub(super) generation: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    Ready,
    Failed,
    Removing,
    Standby,
    #[default]
    #[serde(other)]
    Pending,
}

/// This Database as one of two sites.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SiteStatus {
    /// active or standby, as the agents last reported it.
    pub(super) role: String,
    /// The last processed resourceVersion of `peerSecret`.
    pub(super) peer_secret_version: String,
    /// The last processed value of the annotation regent.dev/promote.
    pub(super) requested: String,
    /// The progress or outcome of that promotion.
    pub(super) message: String,
    /// The accounts whose Secrets here lack the password that was replicated from the other site.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub(super) outdated_passwords: BTreeSet<String>,
}
