//! The desired state of a cluster, derived from the pod template by the same analysis that the webhook applies to pods.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;
use regent_core::Settings;
use regent_core::settings::Durability;

pub use crate::compat::cluster_blueprint::*;
use crate::inject::{Facts, KnownImage, Refusal, Repoint, Subject, set_placeholder_uid};
use crate::names::{self, ClusterName};

/// Inputs for the agents' Role and RoleBinding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RbacNeeds {
    /// Service accounts of the pods.
    pub accounts: BTreeSet<String>,
    /// The routing modes (`regent.dev/repoint`) of the pods.
    pub ways: BTreeSet<Repoint>,
}

/// The desired state of a cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Blueprint {
    pub namespace: String,
    /// The StatefulSet.
    pub owner: OwnerReference,
    pub cluster: ClusterName,
    /// Port of the database.
    pub port: u16,
    /// How clients find the primary.
    pub repoint: Repoint,
    /// The permissions that its pods need. During a rollout, this covers both old and new pods.
    pub needs: RbacNeeds,
    /// The StatefulSet's `serviceName`, which gives members their DNS names. `None`: Regent's peer Service.
    pub service: Option<String>,
    /// User-facing warnings about ignored parts of the pod template.
    pub warnings: Vec<String>,
    /// The pods' labels.
    pub labels: BTreeMap<String, String>,
    pub replicas: i32,
    /// `minReadySeconds` of a rollout. `None` with the `OnDelete` strategy.
    pub min_ready: Option<i32>,
    /// `maxUnavailable`: how many pods a rollout may stop at once.
    pub ends_at_once: i32,
    /// Whether durability is `strict`: a write that only one member has is never acknowledged.
    pub strict: bool,
    /// The first pod's ordinal.
    pub first: i32,
    /// Whether the volumes outlive the StatefulSet. Objects tied to the data must then outlive it too.
    pub keeps_volumes: bool,
    /// Whether a scale-down deletes the removed pods' volumes.
    pub drops_volumes: bool,
    /// Whether all pods share one data directory.
    pub shares_volume: bool,
}

/// The service account of pods that specify none.
pub const SHARED_ACCOUNT: &str = "default";

impl Blueprint {
    /// Derives the desired state from `set`. Returns `None` if the StatefulSet does not enable injection, or runs a witness.
    /// Fails if the webhook would refuse its pods.
    pub fn of(set: &StatefulSet, images: &[KnownImage]) -> Result<Option<Self>, Refusal> {
        let (Some(spec), Some(name), Some(uid)) = (&set.spec, &set.metadata.name, &set.metadata.uid) else { return Ok(None) };
        let template = spec.template.metadata.clone().unwrap_or_default();
        let mut labels = template.labels.unwrap_or_default();
        if labels.get(names::INJECT).is_none_or(|value| value != names::ENABLED) || names::is_witness(&labels) {
            return Ok(None);
        }
        let pod = spec.template.spec.as_ref().ok_or_else(|| Refusal::Unreadable("the template has no spec".to_owned()))?;
        let annotations = template.annotations.unwrap_or_default();
        let claims = spec.volume_claim_templates.iter().flatten();
        let claims: Vec<String> = claims.filter_map(|claim| claim.metadata.name.clone()).collect();
        // The template may lack `runAsUser`, because OpenShift assigns it when a pod is created. Give `Facts::of` a placeholder
        // UID instead. None of the cluster's objects depends on the UID.
        let mut with_user = pod.clone();
        set_placeholder_uid(&mut with_user);
        let subject = Subject { owner: name, labels: &labels, annotations: &annotations, spec: &with_user, claims: &claims };
        let facts = Facts::of(subject, images)?;
        labels.insert(names::CLUSTER.to_owned(), facts.cluster.to_string());
        let service = spec.service_name.clone().filter(|name| !name.is_empty() && *name != facts.cluster.peers());
        let strategy = spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
        let is_rolling = strategy != Some("OnDelete");
        let retention = spec.persistent_volume_claim_retention_policy.as_ref();
        Ok(Some(Self {
            namespace: set.metadata.namespace.clone().unwrap_or_default(),
            owner: OwnerReference {
                api_version: "apps/v1".to_owned(),
                kind: "StatefulSet".to_owned(),
                name: name.clone(),
                uid: uid.clone(),
                ..OwnerReference::default()
            },
            cluster: facts.cluster,
            port: facts.port,
            needs: RbacNeeds { accounts: BTreeSet::from([service_account(pod)]), ways: BTreeSet::from([facts.repoint]) },
            repoint: facts.repoint,
            service,
            warnings: facts.warnings,
            labels,
            replicas: spec.replicas.unwrap_or(1),
            min_ready: is_rolling.then(|| spec.min_ready_seconds.unwrap_or(0)),
            ends_at_once: max_unavailable(set, spec.replicas.unwrap_or(1)),
            strict: facts.settings.as_deref().is_some_and(is_strict),
            first: spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0),
            keeps_volumes: retention.and_then(|policy| policy.when_deleted.as_deref()) != Some("Delete"),
            shares_volume: facts.data.folder.is_some() && !claims.contains(&facts.data.volume),
            drops_volumes: retention.and_then(|policy| policy.when_scaled.as_deref()) == Some("Delete"),
        }))
    }

    /// Adds the permissions that existing pods need: any of them may become primary before it is replaced.
    #[must_use]
    pub fn with_rbac_for(mut self, pods: &[Pod]) -> Self {
        for pod in pods.iter().filter(|pod| !names::is_witness(pod.labels())) {
            self.needs.accounts.extend(pod.spec.as_ref().map(service_account));
            self.needs.ways.extend(Repoint::of(pod.metadata.annotations.as_ref()));
        }
        self
    }
}

/// The rolling update's `maxUnavailable` as a number of pods. Rounds a percentage up, as Kubernetes does.
fn max_unavailable(set: &StatefulSet, replicas: i32) -> i32 {
    let strategy =
        set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref()?.rolling_update.as_ref()?.max_unavailable.clone());
    match strategy {
        None => 1,
        Some(IntOrString::Int(number)) => number,
        Some(IntOrString::String(text)) => {
            let percent: i32 = text.trim_end_matches('%').parse().unwrap_or(0);
            replicas.saturating_mul(percent).saturating_add(99) / 100
        }
    }
}

fn is_strict(settings: &str) -> bool {
    serde_json::from_str::<Settings>(settings).is_ok_and(|settings| settings.durability == Durability::Strict)
}

fn service_account(pod: &PodSpec) -> String {
    pod.service_account_name.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| SHARED_ACCOUNT.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn max_unavailable_percentage_is_rounded_up() {
        let pods = |value: serde_json::Value| {
            let strategy = json!({ "rollingUpdate": { "maxUnavailable": value } });
            let spec = json!({ "serviceName": "c", "selector": {}, "template": {}, "updateStrategy": strategy });
            max_unavailable(&serde_json::from_value(json!({ "metadata": {}, "spec": spec })).unwrap(), 3)
        };
        assert_eq!([json!(null), json!(1), json!(2), json!("33%"), json!("34%"), json!("100%")].map(pods), [1, 1, 2, 1, 2, 3]);
    }
}
