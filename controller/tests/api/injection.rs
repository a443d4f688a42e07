//! Injection end to end: API server, TLS, webhook, patch and the resulting pod.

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
use regent_controller::webhook::certificates::Lifetimes;
use regent_controller::webhook::renewal::{SelfSignedCa, Source, refresh};
use regent_controller::webhook::serving::Serving;
use regent_controller::webhook::store::Store;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::support::{TEST_LABEL, World, from_json, poll_until, stateful_set_manifest, world};

/// A webhook that answers for one namespace.
struct TestWebhook {
    name: String,
    serving: Arc<Serving>,
    stop: CancellationToken,
}

/// The address at which the API server reaches this machine.
fn webhook_host() -> String {
    std::env::var("REGENT_TEST_HOST").unwrap_or_else(|_| "127.0.0.1".to_owned())
}

async fn start_webhook(world: &World) -> TestWebhook {
    let port = Port::open(0).await.unwrap();
    let url = format!("https://{}:{}/inject", webhook_host(), port.number().unwrap());
    let name = world.namespace.clone();
    let api: Api<MutatingWebhookConfiguration> = Api::all(world.client.clone());
    api.create(&PostParams::default(), &webhook_configuration(world, &name, &url).await).await.unwrap();
    let store = Store::new(world.client.clone(), &world.namespace, "hook", vec![webhook_host()], Lifetimes::default());
    let source = Source::Own(Box::new(SelfSignedCa { store, configuration: Some(name.clone()), client: world.client.clone() }));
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
    TestWebhook { name, serving, stop }
}

/// The chart's webhooks, limited to one namespace and served at `url`. They come from the chart's rendered test snapshot. A
/// dry-run request to the API server converts that YAML to JSON.
async fn webhook_configuration(world: &World, name: &str, url: &str) -> MutatingWebhookConfiguration {
    let snapshot = include_str!("../../../charts/tests/snapshots/regent.yaml");
    let part = snapshot.split("\n---\n").find(|part| part.contains("\nkind: MutatingWebhookConfiguration\n"));
    let yaml = part.expect("the chart has webhooks").replacen("  name: regent\n", &format!("  name: {name}\n"), 1);
    let request = Request::post("/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations?dryRun=All");
    let request = request.header("content-type", "application/yaml").body(yaml.into_bytes()).unwrap();
    let mut config: Value = world.client.request(request).await.unwrap();
    config["metadata"] = json!({ "name": name, "labels": { TEST_LABEL: "api" } });
    for webhook in config["webhooks"].as_array_mut().unwrap() {
        webhook["clientConfig"] = json!({ "url": url });
        webhook["namespaceSelector"] = json!({ "matchLabels": { "kubernetes.io/metadata.name": world.namespace } });
    }
    from_json(config)
}

/// The first pod of StatefulSet `db`, as the StatefulSet controller would create it.
fn pod_manifest(owner_uid: &str) -> Value {
    let mut pod = stateful_set_manifest("db")["spec"]["template"].clone();
    pod["metadata"]["name"] = json!("db-0");
    let owner = json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": owner_uid, "controller": true });
    pod["metadata"]["ownerReferences"] = json!([owner]);
    pod["spec"]["hostname"] = json!("db-0");
    pod["spec"]["serviceAccountName"] = json!("default");
    pod["spec"]["volumes"] = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": "data-db-0" } }]);
    pod
}

/// Creates the pod, and retries until the API server calls the webhook.
async fn create_via_webhook(world: &World, pod: &Value) -> Result<Pod, kube::Error> {
    poll_until("the API server calls the webhook", async || {
        match world.api::<Pod>().create(&PostParams::default(), &from_json(pod.clone())).await {
            Ok(created) if created.metadata.labels.as_ref().unwrap().contains_key("regent.dev/cluster") => Some(Ok(created)),
            Ok(_) => {
                world.api::<Pod>().delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
                None
            }
            // The API server has not loaded the CA bundle yet.
            Err(kube::Error::Api(status)) if status.message.contains("certificate") => None,
            Err(error) => Some(Err(error)),
        }
    })
    .await
}

async fn stop_webhook(world: &World, hook: &TestWebhook) {
    hook.stop.cancel();
    let api: Api<MutatingWebhookConfiguration> = Api::all(world.client.clone());
    api.delete(&hook.name, &DeleteParams::default()).await.unwrap();
}

#[tokio::test]
async fn injected_pod_is_admitted_under_the_restricted_pod_security_standard() {
    let Some(world) = world().await else { return };
    let enforce = Patch::Merge(json!({ "metadata": { "labels": { "pod-security.kubernetes.io/enforce": "restricted" } } }));
    Api::<Namespace>::all(world.client.clone()).patch(&world.namespace, &PatchParams::default(), &enforce).await.unwrap();
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    let hook = start_webhook(&world).await;
    let mut pod = pod_manifest(&owner.metadata.uid.unwrap());
    pod["metadata"]["annotations"] = json!({ "regent.dev/backup-store": "s3://b", "regent.dev/backup-secret": "keys",
        "regent.dev/from": "s3://b/shop/db", "regent.dev/agent-user": "own" });
    let pod = create_via_webhook(&world, &pod).await.unwrap();
    let spec = pod.spec.unwrap();
    let names: Vec<&str> = spec.init_containers.as_ref().unwrap().iter().map(|container| container.name.as_str()).collect();
    assert_eq!(names, ["regent-install", "regent-restore", "regent-home", "regent-archive", "regent-agent"]);
    assert_eq!(spec.containers[0].command.as_ref().unwrap()[1], "supervise");
    assert_eq!(spec.subdomain.as_deref(), Some("db-peers"));
    assert!(spec.termination_grace_period_seconds.unwrap() >= 120);
    stop_webhook(&world, &hook).await;
}

/// Older API servers drop pod-level resources, so there the test's second pod is the same as its first.
#[tokio::test]
async fn pod_keeps_its_qos_class_with_and_without_pod_level_resources() {
    let Some(world) = world().await else { return };
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    let hook = start_webhook(&world).await;
    let mut sized = pod_manifest(&owner.metadata.uid.unwrap());
    let size = json!({ "requests": { "cpu": "2", "memory": "4Gi" }, "limits": { "cpu": "2", "memory": "4Gi" } });
    sized["spec"]["containers"][0]["resources"] = size.clone();
    let class = |pod: Pod| pod.status.unwrap().qos_class;
    assert_eq!(class(create_via_webhook(&world, &sized).await.unwrap()).as_deref(), Some("Guaranteed"));
    world.api::<Pod>().delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
    sized["spec"]["resources"] = size;
    assert_eq!(class(create_via_webhook(&world, &sized).await.unwrap()).as_deref(), Some("Guaranteed"));
    stop_webhook(&world, &hook).await;
}

#[tokio::test]
async fn refused_pod_causes_an_event_on_its_owner_except_in_a_dry_run() {
    let Some(world) = world().await else { return };
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    let hook = start_webhook(&world).await;
    let mut wrong = pod_manifest(&owner.metadata.uid.unwrap());
    wrong["spec"]["containers"][0]["image"] = json!("acme/db:1");
    wrong["metadata"]["annotations"] = json!({ "regent.dev/engine": "mysql" });
    let refused = create_via_webhook(&world, &wrong).await.unwrap_err().to_string();
    assert!(refused.contains("regent.dev/entrypoint"), "{refused}");
    assert!(world.wait_for_event("db", "UnknownImage").await.contains("acme/db:1"));
    wrong["spec"]["hostNetwork"] = json!(true);
    let dry = PostParams { dry_run: true, ..PostParams::default() };
    world.api::<Pod>().create(&dry, &from_json(wrong.clone())).await.unwrap_err();
    wrong["spec"]["hostNetwork"] = json!(false);
    wrong["metadata"]["annotations"] = json!({ "regent.dev/port": "0" });
    world.api::<Pod>().create(&PostParams::default(), &from_json(wrong)).await.unwrap_err();
    // Events are recorded in order, so one from the dry run would exist by now.
    world.wait_for_event("db", "BadAnnotation").await;
    let events = world.api::<k8s_openapi::api::events::v1::Event>().list(&kube::api::ListParams::default()).await.unwrap();
    assert!(!events.items.iter().any(|event| event.reason.as_deref() == Some("HostNetwork")));
    stop_webhook(&world, &hook).await;
}

/// A patch that changes the image of the `mysql` container.
fn image_patch(name: &str) -> Patch<Value> {
    let container = json!({ "name": "mysql", "image": name });
    Patch::Strategic(json!({ "spec": { "template": { "spec": { "containers": [container] } } } }))
}

#[tokio::test]
async fn unsafe_template_changes_to_a_running_database_are_refused() {
    let Some(world) = world().await else { return };
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    let hook = start_webhook(&world).await;
    create_via_webhook(&world, &pod_manifest(&owner.metadata.uid.unwrap())).await.unwrap();
    let (sets, params) = (world.api::<StatefulSet>(), PatchParams::default());
    let refused = sets.patch("db", &params, &image_patch("acme/db:1")).await.unwrap_err().to_string();
    assert!(refused.contains("regent.dev/entrypoint"), "{refused}");
    let image_of = |set: StatefulSet| set.spec.unwrap().template.spec.unwrap().containers.remove(0).image.unwrap();
    assert_eq!(image_of(sets.get("db").await.unwrap()), "mysql:8.4");
    assert_eq!(image_of(sets.patch("db", &params, &image_patch("mysql:9.7")).await.unwrap()), "mysql:9.7");

    // Remove the inject label, as a rollback to a revision without Regent would.
    let without = Patch::Merge(json!({ "spec": { "template": { "metadata": { "labels": { "regent.dev/inject": null } } } } }));
    let dry = PatchParams { dry_run: true, ..PatchParams::default() };
    sets.patch("db", &dry, &without).await.expect("the cluster is not bootstrapped");
    let labels = json!({ names::MANAGED_BY: names::REGENT, names::CLUSTER: "db" });
    let record = json!({ "metadata": { "name": "db-regent", "labels": labels }, "data": { "founded": "n-1" } });
    world.api::<ConfigMap>().create(&PostParams::default(), &from_json(record)).await.unwrap();
    let refused = sets.patch("db", &params, &without).await.unwrap_err().to_string();
    assert!(refused.contains("scale the StatefulSet to 0"), "{refused}");
    let renamed = Patch::Merge(json!({ "spec": { "template": { "metadata": { "labels": { "regent.dev/cluster": "shop" } } } } }));
    let refused = sets.patch("db", &params, &renamed).await.unwrap_err().to_string();
    assert!(refused.contains("from 'db' to 'shop'"), "{refused}");

    // While the webhook is down, only changes to templates with the inject label are blocked.
    let mut other = stateful_set_manifest("other");
    other["spec"]["template"]["metadata"]["labels"] = json!({ "app": "other" });
    world.create_stateful_set(other).await;
    hook.stop.cancel();
    poll_until("the webhook is down", async || sets.patch("db", &dry, &image_patch("mysql:9.8")).await.err()).await;
    sets.patch("other", &params, &image_patch("acme/db:1")).await.unwrap();
    let smaller = Patch::Merge(json!({ "spec": { "replicas": 1 } }));
    assert_eq!(sets.patch("db", &params, &smaller).await.unwrap().spec.unwrap().replicas, Some(1));
    stop_webhook(&world, &hook).await;
}

#[tokio::test]
async fn adding_the_inject_label_is_refused_while_an_object_name_conflicts() {
    let Some(world) = world().await else { return };
    let mut without = stateful_set_manifest("db");
    without["spec"]["template"]["metadata"]["labels"] = json!({ "app": "db" });
    let owner = world.create_stateful_set(without).await;
    let foreign: Service = from_json(json!({ "metadata": { "name": "db-primary" }, "spec": { "ports": [{ "port": 1 }] } }));
    world.api::<Service>().create(&PostParams::default(), &foreign).await.unwrap();
    let hook = start_webhook(&world).await;
    // Waits until the API server calls the webhook.
    create_via_webhook(&world, &pod_manifest(&owner.metadata.uid.unwrap())).await.unwrap();
    let (sets, params) = (world.api::<StatefulSet>(), PatchParams::default());
    let metadata =
        json!({ "labels": { "regent.dev/inject": "enabled" }, "annotations": { "regent.dev/existing-data": "leave" } });
    let opt_in = Patch::Merge(json!({ "spec": { "template": { "metadata": metadata } } }));
    let refused = sets.patch("db", &params, &opt_in).await.unwrap_err().to_string();
    assert!(refused.contains("Service db-primary was not created by Regent"), "{refused}");
    world.api::<Service>().delete("db-primary", &DeleteParams::default()).await.unwrap();
    sets.patch("db", &params, &opt_in).await.expect("nothing conflicts");
    stop_webhook(&world, &hook).await;
}

/// The next StatefulSet with the same selector adopts and replaces the pods that `kubectl delete --cascade=orphan` leaves.
#[tokio::test]
async fn new_stateful_set_cannot_adopt_unmanaged_database_pods() {
    let Some(world) = world().await else { return };
    let owner = world.create_stateful_set(stateful_set_manifest("old")).await;
    let hook = start_webhook(&world).await;
    let mut orphan = pod_manifest(&owner.metadata.uid.unwrap());
    create_via_webhook(&world, &orphan).await.unwrap();
    let mut next = stateful_set_manifest("db");
    next["metadata"]["name"] = json!("next");
    let dry = PostParams { dry_run: true, ..PostParams::default() };
    world.api::<StatefulSet>().create(&dry, &from_json(next.clone())).await.expect("the running pods are already injected");
    orphan["metadata"]["name"] = json!("db-1");
    orphan["metadata"]["labels"].as_object_mut().unwrap().remove("regent.dev/inject");
    world.api::<Pod>().create(&PostParams::default(), &from_json(orphan)).await.unwrap();
    let refused = world.api::<StatefulSet>().create(&dry, &from_json(next)).await.unwrap_err().to_string();
    assert!(refused.contains("regent.dev/existing-data"), "{refused}");
    stop_webhook(&world, &hook).await;
}

#[tokio::test]
async fn webhook_outage_blocks_only_pods_with_the_inject_label() {
    let Some(world) = world().await else { return };
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    let hook = start_webhook(&world).await;
    let labeled = pod_manifest(&owner.metadata.uid.unwrap());
    create_via_webhook(&world, &labeled).await.unwrap();
    world.api::<Pod>().delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
    hook.stop.cancel();
    let mut other = labeled.clone();
    other["metadata"]["labels"].as_object_mut().unwrap().remove("regent.dev/inject");
    world.api::<Pod>().create(&PostParams::default(), &from_json(other)).await.unwrap();
    world.api::<Pod>().delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
    poll_until("the webhook is down", async || {
        world.api::<Pod>().create(&PostParams { dry_run: true, ..PostParams::default() }, &from_json(labeled.clone())).await.err()
    })
    .await;
    stop_webhook(&world, &hook).await;
}

#[tokio::test]
async fn api_server_still_calls_the_webhook_after_a_ca_rotation() {
    let Some(world) = world().await else { return };
    let owner = world.create_stateful_set(stateful_set_manifest("db")).await;
    let hook = start_webhook(&world).await;
    let labeled = pod_manifest(&owner.metadata.uid.unwrap());
    create_via_webhook(&world, &labeled).await.unwrap();
    let (dry, client) = (PostParams { dry_run: true, ..PostParams::default() }, world.client.clone());
    // The simulated clock runs ahead of the API server's by most of the CA's lifetime. Certificates are backdated by an hour, so
    // with lifetimes below an hour each is already valid for the API server.
    let lifetimes = Lifetimes {
        ca: std::time::Duration::from_secs(3000),
        serving: std::time::Duration::from_secs(2000),
        overlap: std::time::Duration::from_secs(100),
    };
    let store = || Store::new(client.clone(), &world.namespace, "short", vec![webhook_host()], lifetimes);
    let source =
        Source::Own(Box::new(SelfSignedCa { store: store(), configuration: Some(hook.name.clone()), client: client.clone() }));
    refresh(&source, &hook.serving).await.unwrap();
    let mut bundles = std::collections::BTreeSet::new();
    for seconds in (0..2900).step_by(50) {
        let now = Timestamp::now().checked_add(jiff::SignedDuration::from_secs(seconds)).unwrap();
        let material = store().refresh(now).await.unwrap();
        refresh(&source, &hook.serving).await.unwrap();
        bundles.insert(material.bundle);
    }
    // Expect at least three bundles: the old CA, both CAs, and the new CA.
    assert!(bundles.len() >= 3, "{} bundles", bundles.len());
    let mut again = labeled.clone();
    again["metadata"]["name"] = json!("db-1");
    poll_until("the API server trusts the new CA", async || {
        world.api::<Pod>().create(&dry, &from_json(again.clone())).await.ok()
    })
    .await;
    stop_webhook(&world, &hook).await;
}
