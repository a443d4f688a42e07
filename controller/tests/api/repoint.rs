//! Tests that changing `regent.dev/repoint` (how the primary Service finds its pod) never routes clients to two pods.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use kube::api::{DeleteParams, Patch, PatchParams};
use regent_controller::cluster::queue::Depth;
use serde_json::{Value, json};

use crate::support::{World, poll_until, stateful_set_manifest, world};

const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";

async fn set_routing_mode(world: &World, mode: &str) {
    let annotations = json!({ "regent.dev/repoint": mode });
    let patch = Patch::Merge(json!({ "spec": { "template": { "metadata": { "annotations": annotations } } } }));
    world.api::<StatefulSet>().patch("db", &PatchParams::default(), &patch).await.unwrap();
}

/// Points the primary Service at `pod`, as an agent does in `serviceSelector` mode.
async fn select_primary_pod(world: &World, epoch: &str, pod: &str) {
    let annotations = json!({ "regent.dev/epoch": epoch, "regent.dev/holder": pod });
    let selector = json!({ POD_NAME_LABEL: pod, "regent.dev/cluster": null, "regent.dev/role": null });
    let patch = Patch::Merge(json!({ "metadata": { "annotations": annotations }, "spec": { "selector": selector } }));
    world.api::<Service>().patch("db-primary", &PatchParams::default(), &patch).await.unwrap();
}

async fn primary_service_selector(world: &World) -> Value {
    json!(world.service("db-primary").await.unwrap().spec.unwrap().selector)
}

#[tokio::test]
async fn only_the_newest_primary_gets_traffic_and_the_primary_label_after_a_routing_mode_change() {
    let Some(world) = world().await else { return };
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    let (reconciler, key) = (world.reconciler(), world.reconcile_key("db"));
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    let old = world.create_pod(&owner, "db-0", "10.9.4.1").await;
    world.create_pod(&owner, "db-1", "10.9.4.2").await;
    world.publish_primary("db-primary-v4", "7", &old).await;

    set_routing_mode(&world, "serviceSelector").await;
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    assert_eq!(
        world.endpoint_slice("db-primary-v4").await.endpoints.len(),
        1,
        "the slice is kept until the pods use the new mode"
    );
    select_primary_pod(&world, "8", "db-1").await;
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    assert!(world.endpoint_slice("db-primary-v4").await.endpoints.is_empty());
    assert_eq!(primary_service_selector(&world).await, json!({ POD_NAME_LABEL: "db-1" }));
    assert_eq!((world.role_of("db-0").await, world.role_of("db-1").await), ("unknown".to_owned(), "primary".to_owned()));

    // The controller must leave a selector that matches no pod. If it removed the selector, db-1 would stay in the EndpointSlices
    // that Kubernetes manages.
    set_routing_mode(&world, "endpointSlice").await;
    world.publish_primary("db-primary-v4", "9", &old).await;
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    assert_eq!(primary_service_selector(&world).await, json!({ POD_NAME_LABEL: "" }));
    assert_eq!(world.endpoint_slice("db-primary-v4").await.endpoints.len(), 1);
    assert_eq!((world.role_of("db-0").await, world.role_of("db-1").await), ("primary".to_owned(), "unknown".to_owned()));

    set_routing_mode(&world, "podLabel").await;
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    assert_eq!(primary_service_selector(&world).await, json!({ "regent.dev/cluster": "db", "regent.dev/role": "primary" }));
    set_routing_mode(&world, "endpointSlice").await;
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    assert_eq!(primary_service_selector(&world).await, json!({ POD_NAME_LABEL: "" }));
}

#[tokio::test]
async fn new_empty_slices_do_not_replace_an_active_selector() {
    let Some(world) = world().await else { return };
    let mut by_selector = stateful_set_manifest("db");
    by_selector["spec"]["template"]["metadata"]["annotations"] = json!({ "regent.dev/repoint": "serviceSelector" });
    let owner = world.create_stateful_set(by_selector).await;
    let (reconciler, key) = (world.reconciler(), world.reconcile_key("db"));
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    world.create_pod(&owner, "db-1", "10.9.5.2").await;
    select_primary_pod(&world, "5", "db-1").await;
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    set_routing_mode(&world, "endpointSlice").await;
    for _ in 0..2 {
        reconciler.reconcile(&key, Depth::Objects).await.unwrap();
        assert_eq!(primary_service_selector(&world).await, json!({ POD_NAME_LABEL: "db-1" }));
    }
}

#[tokio::test]
async fn pods_keep_their_permissions_until_the_rollout_replaces_them() {
    let Some(world) = world().await else { return };
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    let (reconciler, key) = (world.reconciler(), world.reconcile_key("db"));
    world.create_pod(&owner, "db-0", "10.9.6.1").await;
    set_routing_mode(&world, "serviceSelector").await;
    let granted = async || {
        reconciler.reconcile(&key, Depth::Objects).await.unwrap();
        let role: Role = world.api().get("db-regent-agent").await.unwrap();
        let binding: RoleBinding = world.api().get("db-regent-agent").await.unwrap();
        let mut objects: Vec<String> =
            role.rules.into_iter().flatten().flat_map(|rule| rule.resources.unwrap_or_default()).collect();
        objects.retain(|object| ["services", "endpointslices"].contains(&object.as_str()));
        (objects, binding.subjects.into_iter().flatten().map(|subject| subject.name).collect::<Vec<_>>())
    };
    let strings = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    assert_eq!(granted().await, (strings(&["services", "endpointslices"]), strings(&["default", "nobody"])));
    world.api::<Pod>().delete("db-0", &DeleteParams::default()).await.unwrap();
    poll_until("the pod is gone", async || world.api::<Pod>().get_opt("db-0").await.unwrap().is_none().then_some(())).await;
    assert_eq!(granted().await, (strings(&["services"]), strings(&["nobody"])));
}
