//! Tries a new pod template on the API server before any switchover or restart.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, Patch, PatchParams, PostParams};
use serde_json::json;

use super::observed::{ObservedState, QUOTA};
use super::plan::{Plan, Step};
use super::problem::Problem;
use super::template::{MANAGER, SPEC_HASH, same_pods};
use crate::client::call;
use crate::cluster::objects::{Kind, Object};
use crate::inject::first_pod;

/// Removes the steps that would disturb the members, if Kubernetes would refuse their new pods.
pub(super) async fn check(client: &Client, name: &str, observed: &ObservedState, plan: &mut Plan) -> Result<(), Problem> {
    let set = plan.steps.iter().find_map(|step| match step {
        Step::Apply(object) if object.kind == Kind::StatefulSet && object.name == name => Some(object),
        _ => None,
    });
    let Some((set, current)) = set.zip(observed.set.as_ref()) else { return Ok(()) };
    if same_pods(&current.made_of, set.body["metadata"]["annotations"][SPEC_HASH].as_str().unwrap_or_default()) {
        return Ok(());
    }
    let result = try_set_and_pod(client, set).await;
    if result.is_err() {
        plan.steps.retain(|step| match step {
            Step::Apply(object) => object.name != name && object.kind != Kind::StatefulSet,
            step => !matches!(step, Step::MakeWay { .. } | Step::Scale { .. }),
        });
    }
    result.map_err(|problem| problem.about("the pods were not changed"))
}

/// LimitRanges, Pod Security and parts of the validation apply only to a pod, and not to its template.
async fn try_set_and_pod(client: &Client, set: &Object) -> Result<(), Problem> {
    let namespace = set.body["metadata"]["namespace"].as_str().unwrap_or_default();
    let api = |resource| Api::<DynamicObject>::namespaced_with(client.clone(), namespace, &resource);
    let (sets, pods) = (api(ApiResource::erase::<StatefulSet>(&())), api(ApiResource::erase::<Pod>(&())));
    let (params, patch) = (PatchParams::apply(MANAGER).force().dry_run(), Patch::Apply(&set.body));
    let applied = match call("dry run of the StatefulSet", sets.patch(&set.name, &params, &patch)).await {
        Err(error) if error.is_owner_ref_denied() => set.body.clone(),
        result => json!(result?),
    };
    let pod = serde_json::from_value(first_pod(&applied)).map_err(|error| Problem::invalid(format!("pod: {error}")))?;
    match call("dry run of a pod", pods.create(&PostParams { dry_run: true, field_manager: None }, &pod)).await {
        // The name is checked last. A quota counts this pod in addition to the one that it would replace.
        Err(error) if !error.is_conflict() && !error.to_string().contains(QUOTA) => Err(error.into()),
        _ => Ok(()),
    }
}
