//! The console's gateway, with RBAC from a real API server.

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::Client;
use kube::api::PostParams;
use regent_controller::gateway::Gateway;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::database::world_with_crds;
use super::rest::{ApiClient, anonymous_client, editor_token, serve};
use super::support::{admin_config, from_json, poll_until};

#[tokio::test]
async fn editor_gets_only_operator_access_to_databases_in_their_own_namespace() {
    let Some(world) = world_with_crds().await else { return };
    for (name, manager) in [("shop", "regent-databases"), ("foreign", "Helm")] {
        let pod = json!({ "metadata": { "labels": { "app": name } }, "spec": { "containers": [{ "name": "a", "image": "a" }] } });
        let set = json!({
            "metadata": { "name": name, "labels": { "app.kubernetes.io/managed-by": manager } },
            "spec": { "serviceName": name, "selector": { "matchLabels": { "app": name } }, "template": pod },
        });
        world.api::<StatefulSet>().create(&PostParams::default(), &from_json(set)).await.unwrap();
    }
    let (stop, ns) = (CancellationToken::new(), &world.namespace);
    let port =
        serve(Gateway::new(Client::try_from(admin_config().await).unwrap(), anonymous_client().await, Vec::new()), stop.clone())
            .await;
    let (editor, visible) = (ApiClient { port, token: editor_token(&world).await }, json!({ "all": false, "namespaces": [ns] }));
    poll_until("the permissions take effect", async || {
        (editor.call("GET", "/api/namespaces", "").await.1 == visible).then_some(())
    })
    .await;

    for (method, path, expected) in [
        ("GET", format!("{ns}/shop/members"), 200),
        ("GET", format!("{ns}/foreign/members"), 409),
        ("GET", "default/shop/audit".to_owned(), 403),
        ("GET", format!("{ns}/shop/members/shop-0/logs"), 403),
        ("POST", format!("{ns}/shop/members/shop-0/restore"), 403),
        ("POST", format!("{ns}/shop/members/shop-0/switchover?take%5Fover"), 403),
        ("POST", format!("{ns}/shop/members/shop-0/passwords"), 404),
    ] {
        let path = format!("/api/clusters/{path}");
        assert_eq!(editor.call(method, &path, "").await.0, expected, "{path}");
        for token in ["", "wrong"].map(str::to_owned) {
            assert_eq!(ApiClient { port, token }.call(method, &path, "").await.0, 401, "{path}");
        }
    }
    stop.cancel();
}
