//! The reconciler's watch loop, which reacts to changes without explicit calls.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use kube::api::DeleteParams;
use regent_controller::cluster::watch::{Scope, run};
use regent_controller::health::Heartbeat;
use tokio_util::sync::CancellationToken;

use crate::support::{set, until, world};

#[tokio::test]
async fn a_new_stateful_set_a_deleted_service_and_a_dead_pod_are_noticed() {
    let Some(world) = world().await else { return };
    let (stop, heartbeat) = (CancellationToken::new(), Arc::new(Heartbeat::new()));
    let scope = Scope { namespaces: vec![world.namespace.clone()] };
    let running = run(Arc::new(world.reconciler()), world.clients.clone(), scope, Arc::clone(&heartbeat), stop.clone());
    let running = tokio::spawn(running);
    let owner = world.create_set(set("db")).await;
    until("the Service is created", async || world.service("db-primary").await).await;
    until("the slice is created", async || {
        world.api::<k8s_openapi::api::discovery::v1::EndpointSlice>().get_opt("db-primary-v4").await.unwrap()
    })
    .await;
    // The slice is written before the Service of the replicas.
    let before = until("the replicas' Service is created", async || world.service("db-replicas").await).await.metadata.uid;
    world.api::<Service>().delete("db-replicas", &DeleteParams::default()).await.unwrap();
    until("the Service is recreated", async || {
        world.service("db-replicas").await.filter(|service| service.metadata.uid != before)
    })
    .await;
    let pod = world.create_pod(&owner, "db-0", "10.9.3.1").await;
    world.publish("db-primary-v4", "2", &pod).await;
    until("the primary is labelled", async || (world.role_of("db-0").await == "primary").then_some(())).await;
    world.api::<k8s_openapi::api::core::v1::Pod>().delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
    until("the endpoint is removed", async || world.slice("db-primary-v4").await.endpoints.is_empty().then_some(())).await;
    assert!(heartbeat.age().is_some());
    stop.cancel();
    running.await.unwrap();
}
