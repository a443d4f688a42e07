//! Determines the ownership of an existing object.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::blueprint::Blueprint;
use crate::names;

/// Whose an object is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Of this cluster, or an orphan of it.
    Ours,
    /// On its way out: wait for it.
    Leaving,
    /// Of somebody else; how that is seen.
    Foreign(String),
}

/// Judges an object by its metadata.
#[must_use]
pub fn standing(found: &ObjectMeta, blueprint: &Blueprint) -> Standing {
    let labels = found.labels.as_ref();
    let says = |label: &str, value: &str| labels.and_then(|labels| labels.get(label)).is_some_and(|found| found == value);
    if !says(names::MANAGED_BY, names::REGENT) || !says(names::CLUSTER, blueprint.cluster.as_str()) {
        return Standing::Foreign("was not created by Regent for this cluster".to_owned());
    }
    if found.deletion_timestamp.is_some() {
        return Standing::Leaving;
    }
    let owners = found.owner_references.as_deref().unwrap_or_default();
    let sets = || owners.iter().filter(|owner| owner.kind == blueprint.owner.kind);
    if sets().any(|owner| owner.uid == blueprint.owner.uid) {
        return Standing::Ours;
    }
    match sets().next() {
        // The StatefulSet was made anew, and the garbage of its predecessor is not collected yet.
        Some(owner) if owner.name == blueprint.owner.name => Standing::Leaving,
        Some(owner) => Standing::Foreign(format!("belongs to the cluster of StatefulSet {}", owner.name)),
        None => Standing::Ours,
    }
}
