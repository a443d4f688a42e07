//! Tests the removal of dead pods' endpoints, the recreation of EndpointSlices, and the pods' role labels.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{DeleteParams, Patch, PatchParams};
use regent_controller::cluster::queue::Depth;
use serde_json::json;

use crate::support::{stateful_set_manifest, world};

#[tokio::test]
async fn deleted_pod_loses_its_endpoint_but_the_slice_keeps_its_annotations() {
    let Some(world) = world().await else { return };
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    let (reconciler, key) = (world.reconciler(), world.reconcile_key("db"));
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    let pod = world.create_pod(&owner, "db-1", "10.9.0.1").await;
    world.create_pod(&owner, "db-0", "10.9.0.2").await;
    world.publish_primary("db-primary-v4", "7", &pod).await;
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    assert_eq!(world.endpoint_slice("db-primary-v4").await.endpoints.len(), 1);
    assert_eq!(world.role_of("db-1").await, "primary");
    // No agent responds here, so no pod is known to be a replica.
    assert_eq!(world.role_of("db-0").await, "unknown");

    world.api::<Pod>().delete("db-1", &DeleteParams::default().grace_period(0)).await.unwrap();
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    let slice = world.endpoint_slice("db-primary-v4").await;
    assert!(slice.endpoints.is_empty());
    let annotations = slice.metadata.annotations.unwrap();
    assert_eq!((annotations["regent.dev/epoch"].as_str(), annotations["regent.dev/holder"].as_str()), ("7", "db-1"));
    assert_eq!(world.metrics.janitor.with_label_values(&["gone"]).get(), 1);
    assert!(world.wait_for_event("db", "EndpointRemoved").await.contains("db-1"));
}

#[tokio::test]
async fn endpoint_is_removed_when_its_pod_is_replaced_or_changes_address() {
    let Some(world) = world().await else { return };
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    let (reconciler, key) = (world.reconciler(), world.reconcile_key("db"));
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    let pod = world.create_pod(&owner, "db-0", "10.9.1.1").await;
    world.publish_primary("db-primary-v4", "3", &pod).await;
    let pods = world.api::<Pod>();
    let moved = json!({ "status": { "podIP": "10.9.1.9", "podIPs": [{ "ip": "10.9.1.9" }] } });
    pods.patch_status("db-0", &PatchParams::default(), &Patch::Merge(moved)).await.unwrap();
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    assert_eq!(world.metrics.janitor.with_label_values(&["moved"]).get(), 1);
    let pod = pods.get("db-0").await.unwrap();
    world.publish_primary("db-primary-v4", "3", &pod).await;
    pods.delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
    world.create_pod(&owner, "db-0", "10.9.1.9").await;
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    assert!(world.endpoint_slice("db-primary-v4").await.endpoints.is_empty());
    assert_eq!(world.metrics.janitor.with_label_values(&["replaced"]).get(), 1);
    assert_eq!(world.role_of("db-0").await, "unknown");
}

#[tokio::test]
async fn deleted_slice_is_recreated_with_its_last_epoch() {
    let Some(world) = world().await else { return };
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    let (reconciler, key) = (world.reconciler(), world.reconcile_key("db"));
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    let pod = world.create_pod(&owner, "db-2", "10.9.2.1").await;
    world.publish_primary("db-primary-v4", "12", &pod).await;
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    world.api::<EndpointSlice>().delete("db-primary-v4", &DeleteParams::default()).await.unwrap();
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    let slice = world.endpoint_slice("db-primary-v4").await;
    let annotations = slice.metadata.annotations.unwrap();
    assert_eq!((annotations["regent.dev/epoch"].as_str(), annotations["regent.dev/holder"].as_str()), ("12", "db-2"));
    assert!(slice.endpoints.is_empty());
}
