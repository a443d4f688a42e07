//! Tests that controller replicas agree on the certificates and the token key in the webhook's Secret.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::api::DeleteParams;
use regent_controller::webhook::certificates::Lifetimes;
use regent_controller::webhook::store::Store;

use crate::support::{World, world};

fn store(world: &World) -> Store {
    Store::new(world.client.clone(), &world.namespace, "hook", vec!["hook.example".to_owned()], Lifetimes::default())
}

#[tokio::test]
async fn concurrently_started_replicas_agree_on_one_ca_and_token_key() {
    let Some(world) = world().await else { return };
    let world = Arc::new(world);
    let starts = (0..6).map(|_| {
        let store = store(&world);
        async move { (store.refresh(Timestamp::now()).await.unwrap(), store.token_key().await.unwrap()) }
    });
    let all = futures_util::future::join_all(starts).await;
    assert!(all.windows(2).all(|pair| pair[0] == pair[1]));
    // Regenerating the certificates keeps the token key.
    let secrets = world.api::<Secret>();
    let mut secret = secrets.get("hook").await.unwrap();
    secret.data.as_mut().unwrap().remove("tls.key");
    secrets.replace("hook", &kube::api::PostParams::default(), &secret).await.unwrap();
    let regenerated = store(&world).refresh(Timestamp::now()).await.unwrap();
    assert_ne!(regenerated, all[0].0);
    assert_eq!(store(&world).token_key().await.unwrap(), all[0].1);
    secrets.delete("hook", &DeleteParams::default()).await.unwrap();
}
