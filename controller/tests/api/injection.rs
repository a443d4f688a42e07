//! The whole way: API server, TLS, webhook, patch, and what the API server makes of it.

use std::sync::Arc;

use hyper::Request;
use jiff::Timestamp;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod, Service};
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use regent_controller::http::Port;
use regent_controller::inject::Options;
use regent_controller::names;
use regent_controller::webhook::Webhook;
use regent_controller::webhook::certificates::Lives;
use regent_controller::webhook::keeper::{Own, Source, refresh};
use regent_controller::webhook::serving::Serving;
use regent_controller::webhook::store::Store;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::support::{TEST, World, from, set, until, world};

/// A webhook that answers for one namespace.
struct Hook {
    name: String,
    serving: Arc<Serving>,
    stop: CancellationToken,
}

/// This machine, as the API server reaches it.
fn host() -> String {
    std::env::var("REGENT_TEST_HOST").unwrap_or_else(|_| "127.0.0.1".to_owned())
}

async fn hook(world: &World) -> Hook {
    let port = Port::open(0).await.unwrap();
    let url = format!("https://{}:{}/inject", host(), port.number().unwrap());
    let name = world.namespace.clone();
    let api: Api<MutatingWebhookConfiguration> = Api::all(world.client.clone());
    api.create(&PostParams::default(), &configuration(world, &name, &url).await).await.unwrap();
    let store = Store::new(world.client.clone(), &world.namespace, "hook", vec![host()], Lives::default());
    let source = Source::Own(Box::new(Own { store, configuration: Some(name.clone()), client: world.client.clone() }));
    let serving = Arc::new(Serving::default());
    refresh(&source, &serving).await.unwrap();
    let service = Webhook {
        options: Options::new("regent:test"),
        client: world.client.clone(),
        events: world.events.clone(),
        metrics: Arc::clone(&world.metrics),
    };
    let stop = CancellationToken::new();
    tokio::spawn(port.serve(Some(serving.config().unwrap()), Arc::new(service), stop.clone()));
    Hook { name, serving, stop }
}

/// The chart's webhooks for one namespace, called by `url`: what helm makes of them is in the chart's snapshot, and the API server
/// reads its YAML.
async fn configuration(world: &World, name: &str, url: &str) -> MutatingWebhookConfiguration {
    let snapshot = include_str!("../../../charts/tests/snapshots/regent.yaml");
    let part = snapshot.split("\n---\n").find(|part| part.contains("\nkind: MutatingWebhookConfiguration\n"));
    let yaml = part.expect("the chart has webhooks").replacen("  name: regent\n", &format!("  name: {name}\n"), 1);
    let request = Request::post("/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations?dryRun=All");
    let request = request.header("content-type", "application/yaml").body(yaml.into_bytes()).unwrap();
    let mut made: Value = world.client.request(request).await.unwrap();
    made["metadata"] = json!({ "name": name, "labels": { TEST: "api" } });
    for webhook in made["webhooks"].as_array_mut().unwrap() {
        webhook["clientConfig"] = json!({ "url": url });
        webhook["namespaceSelector"] = json!({ "matchLabels": { "kubernetes.io/metadata.name": world.namespace } });
    }
    from(made)
}

/// The first pod of the set `db`, as the StatefulSet controller makes it.
fn pod(uid: &str) -> Value {
    let mut pod = set("db")["spec"]["template"].clone();
    pod["metadata"]["name"] = json!("db-0");
    let owner = json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": uid, "controller": true });
    pod["metadata"]["ownerReferences"] = json!([owner]);
    pod["spec"]["hostname"] = json!("db-0");
    pod["spec"]["serviceAccountName"] = json!("default");
    pod["spec"]["volumes"] = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "data-db-0" } }]);
    pod
}

/// Creates the pod as soon as the API server has heard of the webhook.
async fn create(world: &World, pod: &Value) -> Result<Pod, kube::Error> {
    until("the API server calls the webhook", async || {
        match world.api::<Pod>().create(&PostParams::default(), &from(pod.clone())).await {
            Ok(made) if made.metadata.labels.as_ref().unwrap().contains_key("regent.dev/cluster") => Some(Ok(made)),
            Ok(_) => {
                world.api::<Pod>().delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
                None
            }
            // The bundle is not there yet.
            Err(kube::Error::Api(status)) if status.message.contains("certificate") => None,
            Err(error) => Some(Err(error)),
        }
    })
    .await
}

async fn end(world: &World, hook: &Hook) {
    hook.stop.cancel();
    let api: Api<MutatingWebhookConfiguration> = Api::all(world.client.clone());
    api.delete(&hook.name, &DeleteParams::default()).await.unwrap();
}

#[tokio::test]
async fn the_api_server_takes_the_injected_pod_in_a_namespace_with_the_restricted_standard() {
    let Some(world) = world().await else { return };
    let enforce = Patch::Merge(json!({ "metadata": { "labels": { "pod-security.kubernetes.io/enforce": "restricted" } } }));
    Api::<Namespace>::all(world.client.clone()).patch(&world.namespace, &PatchParams::default(), &enforce).await.unwrap();
    let made = world.make_set(set("db")).await;
    let hook = hook(&world).await;
    let mut pod = pod(&made.metadata.uid.unwrap());
    pod["metadata"]["annotations"] = json!({ "regent.dev/backup-store": "s3://b", "regent.dev/backup-secret": "keys",
        "regent.dev/from": "s3://b/shop/db", "regent.dev/agent-user": "own" });
    let pod = create(&world, &pod).await.unwrap();
    let spec = pod.spec.unwrap();
    let names: Vec<&str> = spec.init_containers.as_ref().unwrap().iter().map(|container| container.name.as_str()).collect();
    assert_eq!(names, ["regent-install", "regent-restore", "regent-home", "regent-archive", "regent-agent"]);
    assert_eq!(spec.containers[0].command.as_ref().unwrap()[1], "supervise");
    assert_eq!(spec.subdomain.as_deref(), Some("db-peers"));
    assert!(spec.termination_grace_period_seconds.unwrap() >= 120);
    end(&world, &hook).await;
}

/// Older API servers know no resources of a pod itself, and drop them.
#[tokio::test]
async fn a_pod_keeps_its_class_and_one_with_resources_of_its_own_is_admitted() {
    let Some(world) = world().await else { return };
    let made = world.make_set(set("db")).await;
    let hook = hook(&world).await;
    let mut sized = pod(&made.metadata.uid.unwrap());
    let size = json!({ "requests": { "cpu": "2", "memory": "4Gi" }, "limits": { "cpu": "2", "memory": "4Gi" } });
    sized["spec"]["containers"][0]["resources"] = size.clone();
    let class = |pod: Pod| pod.status.unwrap().qos_class;
    assert_eq!(class(create(&world, &sized).await.unwrap()).as_deref(), Some("Guaranteed"));
    world.api::<Pod>().delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
    sized["spec"]["resources"] = size;
    assert_eq!(class(create(&world, &sized).await.unwrap()).as_deref(), Some("Guaranteed"));
    end(&world, &hook).await;
}

#[tokio::test]
async fn a_refused_pod_is_not_made_and_its_owner_is_told_but_not_by_a_dry_run() {
    let Some(world) = world().await else { return };
    let made = world.make_set(set("db")).await;
    let hook = hook(&world).await;
    let mut wrong = pod(&made.metadata.uid.unwrap());
    wrong["spec"]["containers"][0]["image"] = json!("acme/db:1");
    wrong["metadata"]["annotations"] = json!({ "regent.dev/engine": "mysql" });
    let refused = create(&world, &wrong).await.unwrap_err().to_string();
    assert!(refused.contains("regent.dev/entrypoint"), "{refused}");
    assert!(world.event("db", "UnknownImage").await.contains("acme/db:1"));
    wrong["spec"]["hostNetwork"] = json!(true);
    let dry = PostParams { dry_run: true, ..PostParams::default() };
    world.api::<Pod>().create(&dry, &from(wrong.clone())).await.unwrap_err();
    wrong["spec"]["hostNetwork"] = json!(false);
    wrong["metadata"]["annotations"] = json!({ "regent.dev/port": "0" });
    world.api::<Pod>().create(&PostParams::default(), &from(wrong)).await.unwrap_err();
    // Events come in order: had the dry run told one, it would be there by now.
    world.event("db", "BadAnnotation").await;
    let events = world.api::<k8s_openapi::api::events::v1::Event>().list(&kube::api::ListParams::default()).await.unwrap();
    assert!(!events.items.iter().any(|event| event.reason.as_deref() == Some("HostNetwork")));
    end(&world, &hook).await;
}

/// A change of the image of the set `db`.
fn image(name: &str) -> Patch<Value> {
    let container = json!({ "name": "mysql", "image": name });
    Patch::Strategic(json!({ "spec": { "template": { "spec": { "containers": [container] } } } }))
}

#[tokio::test]
async fn a_template_whose_pods_would_be_refused_never_reaches_a_running_database() {
    let Some(world) = world().await else { return };
    let made = world.make_set(set("db")).await;
    let hook = hook(&world).await;
    create(&world, &pod(&made.metadata.uid.unwrap())).await.unwrap();
    let (sets, params) = (world.api::<StatefulSet>(), PatchParams::default());
    let refused = sets.patch("db", &params, &image("acme/db:1")).await.unwrap_err().to_string();
    assert!(refused.contains("regent.dev/entrypoint"), "{refused}");
    let image_of = |set: StatefulSet| set.spec.unwrap().template.spec.unwrap().containers.remove(0).image.unwrap();
    assert_eq!(image_of(sets.get("db").await.unwrap()), "mysql:8.4");
    assert_eq!(image_of(sets.patch("db", &params, &image("mysql:9.7")).await.unwrap()), "mysql:9.7");

    // Rolled back to a time before Regent.
    let without = Patch::Merge(json!({ "spec": { "template": { "metadata": { "labels": { "regent.dev/inject": null } } } } }));
    let dry = PatchParams { dry_run: true, ..PatchParams::default() };
    sets.patch("db", &dry, &without).await.expect("nobody has founded the cluster");
    let ours = json!({ names::MANAGED_BY: names::REGENT, names::CLUSTER: "db" });
    let record = json!({ "metadata": { "name": "db-regent", "labels": ours }, "data": { "founded": "n-1" } });
    world.api::<ConfigMap>().create(&PostParams::default(), &from(record)).await.unwrap();
    let refused = sets.patch("db", &params, &without).await.unwrap_err().to_string();
    assert!(refused.contains("scale the StatefulSet to 0"), "{refused}");
    let renamed = Patch::Merge(json!({ "spec": { "template": { "metadata": { "labels": { "regent.dev/cluster": "shop" } } } } }));
    let refused = sets.patch("db", &params, &renamed).await.unwrap_err().to_string();
    assert!(refused.contains("from 'db' to 'shop'"), "{refused}");

    // While nobody answers, a template that asks for Regent waits, and nothing else does.
    let mut other = set("other");
    other["spec"]["template"]["metadata"]["labels"] = json!({ "app": "other" });
    world.make_set(other).await;
    hook.stop.cancel();
    until("the webhook is down", async || sets.patch("db", &dry, &image("mysql:9.8")).await.err()).await;
    sets.patch("other", &params, &image("acme/db:1")).await.unwrap();
    let smaller = Patch::Merge(json!({ "spec": { "replicas": 1 } }));
    assert_eq!(sets.patch("db", &params, &smaller).await.unwrap().spec.unwrap().replicas, Some(1));
    end(&world, &hook).await;
}

#[tokio::test]
async fn a_database_is_not_ended_for_a_member_that_would_wait_for_good() {
    let Some(world) = world().await else { return };
    let mut without = set("db");
    without["spec"]["template"]["metadata"]["labels"] = json!({ "app": "db" });
    let made = world.make_set(without).await;
    let foreign: Service = from(json!({ "metadata": { "name": "db-primary" }, "spec": { "ports": [{ "port": 1 }] } }));
    world.api::<Service>().create(&PostParams::default(), &foreign).await.unwrap();
    let hook = hook(&world).await;
    // Waits until the webhook is asked.
    create(&world, &pod(&made.metadata.uid.unwrap())).await.unwrap();
    let (sets, params) = (world.api::<StatefulSet>(), PatchParams::default());
    let meant = json!({ "labels": { "regent.dev/inject": "enabled" }, "annotations": { "regent.dev/existing-data": "leave" } });
    let joins = Patch::Merge(json!({ "spec": { "template": { "metadata": meant } } }));
    let refused = sets.patch("db", &params, &joins).await.unwrap_err().to_string();
    assert!(refused.contains("Service db-primary was not created by Regent"), "{refused}");
    world.api::<Service>().delete("db-primary", &DeleteParams::default()).await.unwrap();
    sets.patch("db", &params, &joins).await.expect("nothing is in the way");
    end(&world, &hook).await;
}

/// What `kubectl delete statefulset --cascade=orphan` leaves belongs to the next one of that selector, which ends it pod by pod.
#[tokio::test]
async fn a_new_stateful_set_does_not_take_over_databases_that_run_without_regent() {
    let Some(world) = world().await else { return };
    let made = world.make_set(set("old")).await;
    let hook = hook(&world).await;
    let mut left = pod(&made.metadata.uid.unwrap());
    create(&world, &left).await.unwrap();
    let mut next = set("db");
    next["metadata"]["name"] = json!("next");
    let dry = PostParams { dry_run: true, ..PostParams::default() };
    world.api::<StatefulSet>().create(&dry, &from(next.clone())).await.expect("what runs is injected");
    left["metadata"]["name"] = json!("db-1");
    left["metadata"]["labels"].as_object_mut().unwrap().remove("regent.dev/inject");
    world.api::<Pod>().create(&PostParams::default(), &from(left)).await.unwrap();
    let refused = world.api::<StatefulSet>().create(&dry, &from(next)).await.unwrap_err().to_string();
    assert!(refused.contains("regent.dev/existing-data"), "{refused}");
    end(&world, &hook).await;
}

#[tokio::test]
async fn a_pod_without_the_label_is_made_while_the_webhook_is_down_and_one_with_it_waits() {
    let Some(world) = world().await else { return };
    let made = world.make_set(set("db")).await;
    let hook = hook(&world).await;
    let asking = pod(&made.metadata.uid.unwrap());
    create(&world, &asking).await.unwrap();
    world.api::<Pod>().delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
    hook.stop.cancel();
    let mut other = asking.clone();
    other["metadata"]["labels"].as_object_mut().unwrap().remove("regent.dev/inject");
    world.api::<Pod>().create(&PostParams::default(), &from(other)).await.unwrap();
    world.api::<Pod>().delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
    until("the webhook is down", async || {
        world.api::<Pod>().create(&PostParams { dry_run: true, ..PostParams::default() }, &from(asking.clone())).await.err()
    })
    .await;
    end(&world, &hook).await;
}

#[tokio::test]
async fn the_api_server_goes_on_calling_through_a_change_of_the_ca() {
    let Some(world) = world().await else { return };
    let made = world.make_set(set("db")).await;
    let hook = hook(&world).await;
    let asking = pod(&made.metadata.uid.unwrap());
    create(&world, &asking).await.unwrap();
    let (dry, client) = (PostParams { dry_run: true, ..PostParams::default() }, world.client.clone());
    // The clock of the rotation is ahead of the API server's by most of the CA's life; the certificates begin an hour before it,
    // so lives are short enough that each is valid now: an hour of life from an hour ago.
    let lives = Lives {
        ca: std::time::Duration::from_secs(3000),
        serving: std::time::Duration::from_secs(2000),
        overlap: std::time::Duration::from_secs(100),
    };
    let store = || Store::new(client.clone(), &world.namespace, "short", vec![host()], lives);
    let source = Source::Own(Box::new(Own { store: store(), configuration: Some(hook.name.clone()), client: client.clone() }));
    refresh(&source, &hook.serving).await.unwrap();
    let mut bundles = std::collections::BTreeSet::new();
    for seconds in (0..2900).step_by(50) {
        let now = Timestamp::now().checked_add(jiff::SignedDuration::from_secs(seconds)).unwrap();
        let material = store().refresh(now).await.unwrap();
        refresh(&source, &hook.serving).await.unwrap();
        bundles.insert(material.bundle);
    }
    // Old alone, both, and new alone.
    assert!(bundles.len() >= 3, "{} bundles", bundles.len());
    let mut again = asking.clone();
    again["metadata"]["name"] = json!("db-1");
    until("the API server trusts the new CA", async || world.api::<Pod>().create(&dry, &from(again.clone())).await.ok()).await;
    end(&world, &hook).await;
}
