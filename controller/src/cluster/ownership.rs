//! Determines the ownership of an existing object.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::blueprint::Blueprint;
pub use crate::compat::cluster_ownership::*;
use crate::names;

/// Whether an existing object, which has a name that a cluster needs, belongs to that cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// It belongs to this cluster, with or without an owner reference.
    Ours,
    /// It is being deleted: wait until it is gone.
    Leaving,
    /// It does not belong to this cluster, for this reason.
    Foreign(String),
}

#[must_use]
pub fn ownership(found: &ObjectMeta, blueprint: &Blueprint) -> Ownership {
    let labels = found.labels.as_ref();
    let has_label = |label: &str, value: &str| labels.and_then(|labels| labels.get(label)).is_some_and(|found| found == value);
    if !has_label(names::MANAGED_BY, names::REGENT) || !has_label(names::CLUSTER, blueprint.cluster.as_str()) {
        return Ownership::Foreign("was not created by Regent for this cluster".to_owned());
    }
    if found.deletion_timestamp.is_some() {
        return Ownership::Leaving;
    }
    let owners = found.owner_references.as_deref().unwrap_or_default();
    let sets = || owners.iter().filter(|owner| owner.kind == blueprint.owner.kind);
    if sets().any(|owner| owner.uid == blueprint.owner.uid) {
        return Ownership::Ours;
    }
    match sets().next() {
        // The StatefulSet was recreated, and its predecessor's objects are not garbage-collected yet.
        Some(owner) if owner.name == blueprint.owner.name => Ownership::Leaving,
        Some(owner) => Ownership::Foreign(format!("belongs to the cluster of StatefulSet {}", owner.name)),
        None => Ownership::Ours,
    }
}
