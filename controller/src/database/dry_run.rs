//! Tries a new pod template on the API server before any switchover or restart.

mod quota;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, Patch, PatchParams, PostParams};
use serde_json::json;

use super::apply::api_message;
use super::observe::LiveObjects;
use super::observed::{ObservedState, QUOTA};
use super::plan::Plan;
use super::problem::Problem;
use super::template::MANAGER;
use crate::client::call;
use crate::cluster::objects::Object;
use crate::inject::first_pod;

/// Removes the steps that would disturb the members, if Kubernetes would refuse their new pods. It checks again before each pod,
/// because every larger pod leaves less of a quota.
pub(super) async fn check(
    client: &Client,
    name: &str,
    (observed, live): (&ObservedState, &LiveObjects),
    plan: &mut Plan,
) -> Result<(), Problem> {
    let change = plan.pod_change(name, observed, live).filter(|change| change.is_new_template || change.replaced.is_some());
    let Some(change) = change else { return Ok(()) };
    let result = try_set_and_pod(client, change.set, change.replaced).await;
    if result.is_err() {
        plan.hold_pods(name);
    }
    result.map_err(|problem| problem.about("the pods were not changed"))
}

/// LimitRanges, Pod Security and parts of the validation apply only to a pod, and not to its template.
async fn try_set_and_pod(client: &Client, set: &Object, replaced: Option<&Pod>) -> Result<(), Problem> {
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
        // A quota counts this pod in addition to the one that it would replace.
        Err(error) if error.to_string().contains(QUOTA) => match replaced {
            Some(old) if !quota::fits_in_place_of(&json!(old), &api_message(&error)) => {
                Err(Problem::new("QuotaExceeded", format!("{}: ask for a larger quota, or request less", api_message(&error))))
            }
            _ => Ok(()),
        },
        // The name is checked last.
        Err(error) if !error.is_conflict() => Err(error.into()),
        _ => Ok(()),
    }
}
