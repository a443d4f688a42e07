//! Checks that a StatefulSet's cluster can be created, before any pod is changed or any object is created.

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;
use kube::api::DynamicObject;

use super::api::Objects;
use super::blueprint::Blueprint;
use super::objects::{Kind, is_claimed};
use super::ownership::{Ownership, ownership};
use crate::client::ApiError;
use crate::inject::KNOWN;

pub(super) enum Preflight {
    /// No conflict. Contains the cluster's existing objects.
    NoConflict(Vec<(Kind, DynamicObject)>),
    /// Objects of a previous StatefulSet are still being deleted.
    Terminating,
    /// The user must resolve a conflict.
    Blocked(CreationBlocker),
}

/// What prevents the creation of the cluster. Its pods would wait forever.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CreationBlocker {
    /// A foreign object has a name that this cluster needs.
    #[error("{object_name} {reason}: rename it, or rename this cluster with the label regent.dev/cluster on the pod template")]
    NameTaken {
        /// Kind and name.
        object_name: String,
        /// Why the object counts as foreign.
        reason: String,
    },
    /// There is no pod 0 to bootstrap the cluster.
    #[error(
        "spec.ordinals.start is {0}: only pod 0 can bootstrap a cluster; remove spec.ordinals, or set start to 0 until all \
         members have joined"
    )]
    NonZeroFirstOrdinal(i32),
}

/// Checks that each object name that the cluster needs is free or already its own, and that a new cluster has a pod 0.
pub(super) async fn check(objects: &Objects, blueprint: &Blueprint) -> Result<Preflight, ApiError> {
    let reads = blueprint.object_keys().into_iter().map(|(kind, name)| {
        let objects = objects.clone();
        async move { objects.get(kind, &name).await.map(|found| found.map(|found| (kind, found))) }
    });
    let found: Vec<(Kind, DynamicObject)> = futures_util::future::try_join_all(reads).await?.into_iter().flatten().collect();
    for (kind, object) in &found {
        match ownership(&object.metadata, blueprint) {
            Ownership::Ours => {}
            Ownership::Leaving => return Ok(Preflight::Terminating),
            Ownership::Foreign(reason) => {
                let object_name = format!("{} {}", kind.as_str(), object.name_any());
                return Ok(Preflight::Blocked(CreationBlocker::NameTaken { object_name, reason }));
            }
        }
    }
    if blueprint.first != 0 && !is_bootstrapped(&found) {
        return Ok(Preflight::Blocked(CreationBlocker::NonZeroFirstOrdinal(blueprint.first)));
    }
    Ok(Preflight::NoConflict(found))
}

/// What prevents the creation of the cluster of `set`, if anything.
pub(crate) async fn find_creation_blocker(client: &kube::Client, set: &StatefulSet) -> Result<Option<CreationBlocker>, ApiError> {
    // If the webhook would refuse the pods, `Reconciler::reconcile` reports that in an Event.
    let Ok(Some(blueprint)) = Blueprint::of(set, KNOWN) else { return Ok(None) };
    let outcome = check(&Objects::new(client.clone(), &blueprint.namespace), &blueprint).await?;
    Ok(if let Preflight::Blocked(blocker) = outcome { Some(blocker) } else { None })
}

/// Whether a member has claimed the bootstrap in the cluster's ConfigMap. The bootstrap may still be running.
pub(super) fn is_bootstrapped(existing: &[(Kind, DynamicObject)]) -> bool {
    existing.iter().any(|(kind, object)| *kind == Kind::ConfigMap && is_claimed(object))
}

impl CreationBlocker {
    /// Hides the conflicting object's owner from an unauthenticated caller, who must not learn other StatefulSets' names.
    pub(crate) fn without_owner(self) -> Self {
        match self {
            Self::NameTaken { object_name, .. } => {
                Self::NameTaken { object_name, reason: "was not created by Regent for this StatefulSet".to_owned() }
            }
            Self::NonZeroFirstOrdinal(_) => self,
        }
    }

    /// The Event reason.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::NameTaken { .. } => "NameTaken",
            Self::NonZeroFirstOrdinal(_) => "FirstOrdinal",
        }
    }
}
