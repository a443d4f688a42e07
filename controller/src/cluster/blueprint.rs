//! The desired state of a cluster, derived from the pod template by the same analysis that the webhook applies to pods.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::ResourceExt as _;
use regent_core::Settings;
use regent_core::settings::Durability;

use crate::inject::{Facts, KnownImage, Refusal, Repoint, Subject, stand_in};
use crate::names::{self, ClusterName};

/// Who leads clients to the primary, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// Service accounts of the pods.
    pub accounts: BTreeSet<String>,
    /// Their ways.
    pub ways: BTreeSet<Repoint>,
}

/// A cluster to be.
#[derive(Clone, Debug, PartialEq)]
pub struct Blueprint {
    /// Its namespace.
    pub namespace: String,
    /// The StatefulSet.
    pub owner: OwnerReference,
    /// Its name.
    pub cluster: ClusterName,
    /// Port of the database.
    pub port: u16,
    /// How clients find the primary.
    pub repoint: Repoint,
    /// What its pods need rights for: more than one of each while a change of them is rolled out.
    pub needs: Needs,
    /// The set's own Service, by which members are named; `None`: the one that is made for them.
    pub service: Option<String>,
    /// For people: what of the pod template counts for nothing.
    pub warnings: Vec<String>,
    /// Labels that its pods have.
    pub labels: BTreeMap<String, String>,
    /// How many pods there shall be.
    pub replicas: i32,
    /// So long a pod must have been ready before a roll-out ends the next one, seconds; `None`: its owner ends them.
    pub min_ready: Option<i32>,
    /// So many pods a roll-out may end at once.
    pub ends_at_once: i32,
    /// Whether the cluster would rather stop than acknowledge a write that only one member has.
    pub strict: bool,
    /// Number of the first pod.
    pub first: i32,
    /// Whether the volumes outlive the StatefulSet. What belongs to the data must then outlive it as well.
    pub keeps_volumes: bool,
    /// Whether a pod's volume goes when the StatefulSet gets smaller.
    pub drops_volumes: bool,
    /// Whether all pods have the same folder for their data.
    pub shares_volume: bool,
}

/// The account of pods that name none.
pub const SHARED_ACCOUNT: &str = "default";

// === impl Blueprint ===

impl Blueprint {
    /// Reads the StatefulSet; `None` if it does not ask for injection, or is that of a witness.
    ///
    /// # Errors
    /// When its pods would be refused.
    pub fn of(set: &StatefulSet, known: &[KnownImage]) -> Result<Option<Self>, Refusal> {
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
        // Who its pods run as may be for Kubernetes to say, and concerns no object here.
        let mut with_user = pod.clone();
        stand_in(&mut with_user);
        let subject = Subject { owner: name, labels: &labels, annotations: &annotations, spec: &with_user, claims: &claims };
        let facts = Facts::of(subject, known)?;
        labels.insert(names::CLUSTER.to_owned(), facts.cluster.to_string());
        let service = spec.service_name.clone().filter(|name| !name.is_empty() && *name != facts.cluster.peers());
        let strategy = spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
        let rolls = strategy != Some("OnDelete");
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
            needs: Needs { accounts: BTreeSet::from([account(pod)]), ways: BTreeSet::from([facts.repoint]) },
            repoint: facts.repoint,
            service,
            warnings: facts.warnings,
            labels,
            replicas: spec.replicas.unwrap_or(1),
            min_ready: rolls.then(|| spec.min_ready_seconds.unwrap_or(0)),
            ends_at_once: ends_at_once(set, spec.replicas.unwrap_or(1)),
            strict: facts.settings.as_deref().is_some_and(is_strict),
            first: spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0),
            keeps_volumes: retention.and_then(|policy| policy.when_deleted.as_deref()) != Some("Delete"),
            shares_volume: facts.data.folder.is_some() && !claims.contains(&facts.data.volume),
            drops_volumes: retention.and_then(|policy| policy.when_scaled.as_deref()) == Some("Delete"),
        }))
    }

    /// The same, with the rights of the pods that there are: any of them may become the primary before it is replaced.
    #[must_use]
    pub fn with_rights_of(mut self, pods: &[Pod]) -> Self {
        for pod in pods.iter().filter(|pod| !names::is_witness(pod.labels())) {
            self.needs.accounts.extend(pod.spec.as_ref().map(account));
            self.needs.ways.extend(Repoint::of(pod.metadata.annotations.as_ref()));
        }
        self
    }
}

/// As Kubernetes counts: a share is rounded up.
fn ends_at_once(set: &StatefulSet, replicas: i32) -> i32 {
    let strategy =
        set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref()?.rolling_update.as_ref()?.max_unavailable.clone());
    match strategy {
        None => 1,
        Some(IntOrString::Int(number)) => number,
        Some(IntOrString::String(share)) => {
            let percent: i32 = share.trim_end_matches('%').parse().unwrap_or(0);
            replicas.saturating_mul(percent).saturating_add(99) / 100
        }
    }
}

fn is_strict(settings: &str) -> bool {
    serde_json::from_str::<Settings>(settings).is_ok_and(|settings| settings.durability == Durability::Strict)
}

fn account(pod: &PodSpec) -> String {
    pod.service_account_name.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| SHARED_ACCOUNT.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_share_of_a_roll_out_is_rounded_up_as_kubernetes_does() {
        let ends = |most: serde_json::Value| {
            let strategy = json!({ "rollingUpdate": { "maxUnavailable": most } });
            let spec = json!({ "serviceName": "c", "selector": {}, "template": {}, "updateStrategy": strategy });
            ends_at_once(&serde_json::from_value(json!({ "metadata": {}, "spec": spec })).unwrap(), 3)
        };
        assert_eq!([json!(null), json!(1), json!(2), json!("33%"), json!("34%"), json!("100%")].map(ends), [1, 1, 2, 1, 2, 3]);
    }
}
