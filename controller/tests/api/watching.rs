//! The reconciler's watch loop, which reacts to changes without explicit calls.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::api::{DeleteParams, PostParams};
use regent_controller::cluster::watch::{Scope, run};
use regent_controller::health::Heartbeat;
use regent_controller::names;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::support::{from_json, poll_until, stateful_set_manifest, world};

#[tokio::test]
async fn watch_loop_reacts_to_new_stateful_set_deleted_service_and_deleted_pod() {
    let Some(world) = world().await else { return };
    let (stop, heartbeat) = (CancellationToken::new(), Arc::new(Heartbeat::new()));
    let scope = Scope { namespaces: vec![world.namespace.clone()] };
    let running = run(Arc::new(world.reconciler()), world.clients.clone(), scope, Arc::clone(&heartbeat), stop.clone());
    let running = tokio::spawn(running);
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    poll_until("the Service is created", async || world.service("db-primary").await).await;
    poll_until("the slice is created", async || {
        world.api::<k8s_openapi::api::discovery::v1::EndpointSlice>().get_opt("db-primary-v4").await.unwrap()
    })
    .await;
    // The replicas' Service is created after the EndpointSlice, so wait for it too.
    let before = poll_until("the replicas' Service is created", async || world.service("db-replicas").await).await.metadata.uid;
    world.api::<Service>().delete("db-replicas", &DeleteParams::default()).await.unwrap();
    poll_until("the Service is recreated", async || {
        world.service("db-replicas").await.filter(|service| service.metadata.uid != before)
    })
    .await;
    let pod = world.create_pod(&owner, "db-0", "10.9.3.1").await;
    world.publish_primary("db-primary-v4", "2", &pod).await;
    poll_until("the primary is labelled", async || (world.role_of("db-0").await == "primary").then_some(())).await;
    world.api::<k8s_openapi::api::core::v1::Pod>().delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
    poll_until("the endpoint is removed", async || {
        world.endpoint_slice("db-primary-v4").await.endpoints.is_empty().then_some(())
    })
    .await;
    assert!(heartbeat.age().is_some());
    stop.cancel();
    running.await.unwrap();
}

#[tokio::test]
async fn objects_are_created_once_those_of_a_deleted_stateful_set_are_gone() {
    let Some(world) = world().await else { return };
    let labels = json!({ names::MANAGED_BY: names::REGENT, names::CLUSTER: "db" });
    let owner = json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "deleted" });
    let leftover = from_json(json!({ "metadata": { "name": "db-regent", "labels": labels, "ownerReferences": [owner] } }));
    world.api::<ConfigMap>().create(&PostParams::default(), &leftover).await.unwrap();
    world.create_stateful_set(stateful_set_manifest("db")).await;
    let (stop, scope) = (CancellationToken::new(), Scope { namespaces: vec![world.namespace.clone()] });
    let heartbeat = Arc::new(Heartbeat::new());
    let running = tokio::spawn(run(Arc::new(world.reconciler()), world.clients.clone(), scope, heartbeat, stop.clone()));
    // A reconcile that waits changes nothing, so there is no event to wait for.
    tokio::time::sleep(Duration::from_secs(3)).await;
    world.api::<ConfigMap>().delete("db-regent", &DeleteParams::default()).await.unwrap();
    poll_until("the Service is created", async || world.service("db-primary").await).await;
    stop.cancel();
    running.await.unwrap();
}
