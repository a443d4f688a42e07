//! Checks that a StatefulSet's cluster can be created, before any pod is changed or any object is created.

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;
use kube::api::DynamicObject;

use super::api::Objects;
use super::blueprint::Blueprint;
use super::objects::{Kind, is_claimed};
use super::standing::{Standing, standing};
use crate::client::ApiError;
use crate::inject::KNOWN;

/// What is there already.
pub(super) enum Preflight {
    /// Nothing, or this cluster's own objects.
    Free(Vec<(Kind, DynamicObject)>),
    /// Objects of a predecessor that are on their way out.
    Leaving,
    /// Somebody has to make room.
    Blocked(Obstacle),
}

/// What keeps the cluster from being made; its pods would wait for good.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    /// An object of somebody else has a name that this cluster needs.
    #[error("{what} {why}: rename it, or rename this cluster with the label regent.dev/cluster on the pod template")]
    NameTaken {
        /// Kind and name.
        what: String,
        /// How it is seen that it is somebody else's.
        why: String,
    },
    /// There is no pod that could found it.
    #[error(
        "spec.ordinals.start is {0}: only pod 0 can bootstrap a cluster; remove spec.ordinals, or set start to 0 until all \
         members have joined"
    )]
    FirstOrdinal(i32),
}

/// Looks at every place where this cluster's objects shall be.
pub(super) async fn survey(objects: &Objects, blueprint: &Blueprint) -> Result<Preflight, ApiError> {
    let reads = blueprint.places().into_iter().map(|(kind, name)| {
        let objects = objects.clone();
        async move { objects.get(kind, &name).await.map(|found| found.map(|found| (kind, found))) }
    });
    let found: Vec<(Kind, DynamicObject)> = futures_util::future::try_join_all(reads).await?.into_iter().flatten().collect();
    for (kind, object) in &found {
        match standing(&object.metadata, blueprint) {
            Standing::Ours => {}
            Standing::Leaving => return Ok(Preflight::Leaving),
            Standing::Foreign(why) => {
                let what = format!("{} {}", kind.as_str(), object.name_any());
                return Ok(Preflight::Blocked(Obstacle::NameTaken { what, why }));
            }
        }
    }
    if blueprint.first != 0 && !is_founded(&found) {
        return Ok(Preflight::Blocked(Obstacle::FirstOrdinal(blueprint.first)));
    }
    Ok(Preflight::Free(found))
}

/// What stands in the way of the cluster that `set` asks for.
///
/// # Errors
/// When the API server does not say what is there.
pub(crate) async fn obstacle(client: &kube::Client, set: &StatefulSet) -> Result<Option<Obstacle>, ApiError> {
    // One whose pods would be refused is told so elsewhere.
    let Ok(Some(blueprint)) = Blueprint::of(set, KNOWN) else { return Ok(None) };
    let ground = survey(&Objects::new(client.clone(), &blueprint.namespace), &blueprint).await?;
    Ok(if let Preflight::Blocked(obstacle) = ground { Some(obstacle) } else { None })
}

/// Whether the cluster has its founding record, and somebody has claimed it.
pub(super) fn is_founded(found: &[(Kind, DynamicObject)]) -> bool {
    found.iter().any(|(kind, object)| *kind == Kind::ConfigMap && is_claimed(object))
}

// === impl Obstacle ===

impl Obstacle {
    /// For an unauthenticated caller, who must not learn the names of other StatefulSets.
    pub(crate) fn without_owner(self) -> Self {
        match self {
            Self::NameTaken { what, .. } => {
                Self::NameTaken { what, why: "was not created by Regent for this StatefulSet".to_owned() }
            }
            Self::FirstOrdinal(_) => self,
        }
    }

    /// One word for Events.
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::NameTaken { .. } => "NameTaken",
            Self::FirstOrdinal(_) => "FirstOrdinal",
        }
    }
}
