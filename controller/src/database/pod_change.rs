//! What a plan does to the members' existing pods.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use super::observe::LiveObjects;
use super::observed::ObservedState;
use super::plan::{Plan, Step};
use super::template::{SPEC_HASH, same_pods};
use crate::cluster::objects::{Kind, Object};

pub(super) struct PodChange<'a> {
    /// The StatefulSet that the plan applies.
    pub(super) set: &'a Object,
    pub(super) is_new_template: bool,
    /// The pod that Kubernetes deletes as a result.
    pub(super) replaced: Option<&'a Pod>,
}

impl Plan {
    /// `None` unless the plan changes the existing StatefulSet `name`.
    pub(super) fn pod_change<'a>(&'a self, name: &str, observed: &ObservedState, live: &'a LiveObjects) -> Option<PodChange<'a>> {
        let set = self.steps.iter().find_map(|step| match step {
            Step::Apply(object) if object.kind == Kind::StatefulSet && object.name == name => Some(object),
            _ => None,
        })?;
        let (current, spec) = (observed.set.as_ref()?, &set.body["spec"]);
        let is_new_template =
            !same_pods(&current.made_of, set.body["metadata"]["annotations"][SPEC_HASH].as_str().unwrap_or_default());
        let partition = spec["updateStrategy"]["rollingUpdate"]["partition"].as_i64().unwrap_or(0);
        let is_released = |ordinal: i32| {
            (partition..spec["replicas"].as_i64().unwrap_or(0)).contains(&ordinal.into())
                && (is_new_template || (ordinal < current.partition && !observed.renewed.contains(&ordinal)))
        };
        let ordinal = |pod: &Pod| pod.name_any().rsplit_once('-')?.1.parse().ok().filter(|ordinal| is_released(*ordinal));
        let replaced = live.pods.iter().filter(|pod| ordinal(pod).is_some()).max_by_key(|pod| ordinal(pod));
        Some(PodChange { set, is_new_template, replaced })
    }

    pub(super) fn moves_primary_for_rollout(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::MakeWay { .. }))
    }

    /// Removes the steps that would disturb the members.
    pub(super) fn hold_pods(&mut self, name: &str) {
        self.steps.retain(|step| match step {
            Step::Apply(object) => object.name != name && object.kind != Kind::StatefulSet,
            step => !matches!(step, Step::MakeWay { .. } | Step::Scale { .. }),
        });
    }
}
