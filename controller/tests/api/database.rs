//! The `Database` CRD: its validation rules, and the objects created from it.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::ResourceExt;
use kube::api::{Api, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::ApiResource;
use regent_controller::client::Clients;
use regent_controller::database;
use regent_controller::database::apply::reconcile;
use regent_controller::database::backup::Backup;
use regent_controller::database::kind::Database;
use serde_json::{Value, json};

use super::support::{TEST_LABEL, World, from_json, poll_until, world};

/// A port on which nothing listens.
const CLOSED_AGENT_PORT: u16 = 9;

/// A fresh namespace, with the CRDs installed.
pub(crate) async fn world_with_crds() -> Option<World> {
    let world = world().await?;
    let crds: Api<CustomResourceDefinition> = Api::all(world.client.clone());
    for mut crd in database::kinds() {
        crd.metadata.labels.get_or_insert_default().insert(TEST_LABEL.to_owned(), "api".to_owned());
        match crds.create(&PostParams::default(), &crd).await {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => panic!("the CRD was rejected: {error}"),
        }
    }
    let (databases, backups) = (world.api::<Database>(), world.api::<Backup>());
    poll_until("the CRDs are served", async || {
        databases.list(&Default::default()).await.ok().zip(backups.list(&Default::default()).await.ok())
    })
    .await;
    Some(world)
}

async fn create_database(world: &World, name: &str, spec: Value) -> Result<Database, String> {
    // Send untyped JSON, because the Rust types would reject some invalid specs before the API server sees them.
    let api: Api<DynamicObject> =
        Api::namespaced_with(world.client.clone(), &world.namespace, &ApiResource::erase::<Database>(&()));
    let wanted =
        from_json(json!({ "apiVersion": "regent.dev/v1alpha1", "kind": "Database", "metadata": { "name": name }, "spec": spec }));
    let created = api.create(&PostParams::default(), &wanted).await.map_err(|error| error.to_string())?;
    created.try_parse().map_err(|error| error.to_string())
}

/// The status as JSON. Unlike the Rust types, it includes the new aliases of legacy fields, such as `message` for `says`.
async fn raw_status<K: kube::Resource<DynamicType = ()>>(world: &World, name: &str) -> Value {
    let api = Api::<DynamicObject>::namespaced_with(world.client.clone(), &world.namespace, &ApiResource::erase::<K>(&()));
    api.get(name).await.unwrap().data["status"].take()
}

async fn patch_spec(world: &World, name: &str, spec: Value) -> Result<Database, String> {
    let change = Patch::Merge(json!({ "spec": spec }));
    world.api::<Database>().patch(name, &PatchParams::default(), &change).await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn database_object_creates_its_resources_and_reports_status() {
    let Some(world) = world_with_crds().await else { return };
    let shop = create_database(&world, "shop", json!({ "engine": "postgres" })).await.unwrap();
    assert_eq!(
        (shop.spec.members, shop.spec.storage.as_str(), shop.spec.protected),
        (3, "10Gi", true),
        "the API server applies defaults"
    );
    reconcile(&world.client, &shop, CLOSED_AGENT_PORT).await.unwrap();
    let set = world.api::<StatefulSet>().get("shop").await.unwrap();
    assert_eq!(set.owner_references()[0].uid, shop.uid().unwrap());
    let status = world.api::<Database>().get("shop").await.unwrap().status.unwrap();
    assert_eq!((status.version.as_str(), status.serving.as_str(), status.copies.as_str()), ("17", "none", "0/3"));

    // Stand in for the cluster controller, which creates the Secret, and for Kubernetes, which creates the volumes.
    let secret = json!({ "metadata": { "name": "shop-regent" }, "stringData": { "application": "first" } });
    world.api::<Secret>().create(&PostParams::default(), &from_json(secret)).await.unwrap();
    let claim = json!({
        "metadata": { "name": "data-shop-0", "labels": { "regent.dev/cluster": "shop" } },
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } } },
    });
    let claims = world.api::<PersistentVolumeClaim>();
    claims.create(&PostParams::default(), &from_json(claim)).await.unwrap();
    let bound = json!({ "status": { "phase": "Bound", "capacity": { "storage": "10Gi" } } });
    claims.patch_status("data-shop-0", &PatchParams::default(), &Patch::Merge(bound)).await.unwrap();
    let larger = patch_spec(&world, "shop", json!({ "storage": "20Gi", "members": 5 })).await.unwrap();
    reconcile(&world.client, &larger, CLOSED_AGENT_PORT).await.unwrap();
    assert_eq!(world.api::<StatefulSet>().get("shop").await.unwrap().spec.unwrap().replicas, Some(5));
    let app = world.api::<Secret>().get("shop-app").await.unwrap().data.unwrap();
    let uri = format!("postgresql://app:first@shop-primary.{}.svc:5432/app", world.namespace);
    assert_eq!(String::from_utf8(app["uri"].0.clone()).unwrap(), uri);
    let status = world.api::<Database>().get("shop").await.unwrap().status.unwrap();
    let message = &status.says;
    assert!(
        message.starts_with("make volume data-shop-0 larger: ") && !message.contains('\n'),
        "no StorageClass allows expansion: {message}"
    );
}

#[tokio::test]
async fn invalid_specs_and_changes_are_rejected_at_admission() {
    let Some(world) = world_with_crds().await else { return };
    let good = json!({ "engine": "mysql", "storage": "10Gi" });
    create_database(&world, "good", good.clone()).await.unwrap();
    for (name, wrong, expected) in [
        ("a", json!({}), "spec.engine"),
        ("b", json!({ "engine": "oracle" }), "supported values"),
        ("c", json!({ "engine": "mysql", "members": 9 }), "spec.members"),
        ("d", json!({ "engine": "mysql", "storage": "much" }), "spec.storage"),
        ("e", json!({ "engine": "mysql", "memory": "64Mi" }), "at least 512Mi"),
        ("f", json!({ "engine": "mysql", "version": "latest" }), "spec.version"),
        ("g", json!({ "engine": "mysql", "proxy": { "replicas": 0 } }), "spec.proxy.replicas"),
        ("h", json!({ "engine": "postgres", "proxy": { "customSettings": ["a.b,$(C)"] } }), "spec.proxy.customSettings"),
        ("i", json!({ "engine": "mysql", "proxy": { "resources": { "limits": { "cpu": "much" } } } }), "limits.cpu"),
        ("j", json!({ "engine": "mysql", "witness": {} }), "set `members: 2`"),
        ("k", json!({ "engine": "mysql", "backup": { "method": "stream" } }), "MySQL cannot stream"),
        ("l", json!({ "engine": "mysql", "backup": { "store": "s3://a", "claim": "b" } }), "one repository"),
        ("m", json!({ "engine": "mysql", "from": { "database": "a", "claim": "b" } }), "file:///backups/NAMESPACE"),
        ("n", json!({ "engine": "mysql", "initScripts": "a", "firstSchema": "a" }), "set only one"),
        ("1-shop", good.clone(), "starts with a letter"),
    ] {
        let refused = create_database(&world, name, wrong.clone()).await.expect_err(&wrong.to_string());
        assert!(refused.contains(expected), "{wrong}: {refused}");
    }
    // No 200Gi volume is ever created, so the requested size can be reduced again.
    patch_spec(&world, "good", json!({ "storage": "200Gi" })).await.unwrap();
    let status = Patch::Merge(json!({ "status": { "volumes": "10Gi" } }));
    world.api::<Database>().patch_status("good", &PatchParams::default(), &status).await.unwrap();
    patch_spec(&world, "good", json!({ "storage": "20Gi" })).await.unwrap();
    for (change_to, expected) in [
        (json!({ "engine": "postgres" }), "the engine cannot change"),
        (json!({ "initScripts": "a" }), "initScripts applies only at creation"),
        (json!({ "storage": "5Gi" }), "a volume cannot shrink"),
        (json!({ "storageClass": "fast" }), "volumes cannot change their class"),
        (json!({ "from": { "store": "s3://a/b/c" } }), "`from` applies only at creation"),
    ] {
        let refused = patch_spec(&world, "good", change_to.clone()).await.expect_err(&change_to.to_string());
        assert!(refused.contains(expected), "{change_to}: {refused}");
    }
}

#[tokio::test]
async fn witness_volume_is_immutable_and_its_removal_needs_a_third_member() {
    let Some(world) = world_with_crds().await else { return };
    create_database(&world, "shop", json!({ "engine": "mariadb", "members": 2, "witness": {} })).await.unwrap();
    for (witness, message) in [(json!(null), "third member"), (json!({ "storageClass": "fast" }), "cannot change")] {
        assert!(patch_spec(&world, "shop", json!({ "witness": witness })).await.unwrap_err().contains(message));
    }
    patch_spec(&world, "shop", json!({ "witness": null, "members": 3 })).await.unwrap();
}

#[tokio::test]
async fn new_database_is_not_ready_and_ignores_a_restore_set_at_creation() {
    let Some(world) = world_with_crds().await else { return };
    let shop = create_database(&world, "shop", json!({ "engine": "mariadb", "restoreTo": "latest" })).await.unwrap();
    assert_eq!(shop.status.as_ref().unwrap().observed_generation, -1);
    reconcile(&world.client, &shop, CLOSED_AGENT_PORT).await.unwrap();
    let status = world.api::<Database>().get("shop").await.unwrap().status.unwrap();
    assert!(status.conditions.iter().any(|condition| condition.type_ == "Reconciling"));
    let message = status.restore.unwrap().says;
    assert!(message.contains("creat"), "a restore that is set at creation is ignored: {message}");
    let raw = raw_status::<Database>(&world, "shop").await;
    assert_eq!((&raw["message"], &raw["restore"]["message"]), (&json!(status.says), &json!(message)));
    assert_eq!(raw["restore"]["finished"], raw["restore"]["over"]);
}

#[tokio::test]
async fn init_scripts_and_its_legacy_name_give_the_same_immutable_spec() {
    let Some(world) = world_with_crds().await else { return };
    for (name, field) in [("old", "firstSchema"), ("new", "initScripts")] {
        let created = create_database(&world, name, json!({ "engine": "mysql", field: "tables" })).await.unwrap();
        assert_eq!(created.spec.first_schema.as_deref(), Some("tables"));
        assert!(patch_spec(&world, name, json!({ field: "other" })).await.unwrap_err().contains("only at creation"));
    }
}

#[tokio::test]
async fn statuses_of_an_earlier_release_gain_aliases_when_the_controller_starts() {
    let Some(world) = world_with_crds().await else { return };
    let (databases, backups) = (world.api::<Database>(), world.api::<Backup>());
    reconcile(&world.client, &create_database(&world, "shop", json!({ "engine": "mysql" })).await.unwrap(), CLOSED_AGENT_PORT)
        .await
        .unwrap();
    reconcile(&world.client, &databases.get("shop").await.unwrap(), CLOSED_AGENT_PORT).await.unwrap();
    let manifest = from_json(json!({ "metadata": { "name": "orphan" }, "spec": { "database": "deleted" } }));
    backups.create(&PostParams::default(), &manifest).await.unwrap();
    let (missing, stale) = (json!({ "status": { "message": null } }), json!({ "status": { "says": "damaged" } }));
    databases.patch_status("shop", &PatchParams::default(), &Patch::Merge(missing)).await.unwrap();
    backups.patch_status("orphan", &PatchParams::default(), &Patch::Merge(stale)).await.unwrap();

    let (clients, namespaces) =
        (Clients { acting: world.client.clone(), watching: world.client.clone() }, [world.namespace.clone()]);
    let controller =
        database::watch::run(clients, &namespaces, CLOSED_AGENT_PORT, Default::default(), Arc::default(), Arc::default());
    let updated = poll_until("both statuses have the message", async || {
        let (shop, orphan) = (raw_status::<Database>(&world, "shop").await, raw_status::<Backup>(&world, "orphan").await);
        (shop["message"] == shop["says"] && orphan["message"] == "damaged").then_some(())
    });
    tokio::select! {
        () = controller => panic!("the controller stopped"),
        () = updated => {}
    }
}

#[tokio::test]
async fn restore_source_in_the_spec_can_be_removed_but_not_changed() {
    let Some(world) = world_with_crds().await else { return };
    create_database(&world, "shop", json!({ "engine": "mariadb", "from": { "store": "s3://a/b/c" } })).await.unwrap();
    let refused = patch_spec(&world, "shop", json!({ "from": { "store": "s3://a/b/d" } })).await.unwrap_err();
    assert!(refused.contains("`from` applies only at creation"), "{refused}");
    patch_spec(&world, "shop", json!({ "from": null })).await.unwrap();
}

#[tokio::test]
async fn a_backup_that_is_recreated_without_status_and_uid_keeps_its_base_backup() {
    let Some(world) = world_with_crds().await else { return };
    let spec = json!({ "engine": "postgres", "backup": { "store": "s3://a/b" } });
    let (shop, backups) = (create_database(&world, "shop", spec).await.unwrap(), world.api::<Backup>());
    let manifest = |annotations: Value| -> Backup {
        from_json(json!({ "metadata": { "name": "kept", "annotations": annotations }, "spec": { "database": "shop" } }))
    };
    backups.create(&PostParams::default(), &manifest(json!({}))).await.unwrap();
    let taken = json!({ "status": { "state": "Verified", "id": "b1", "at": "2026-01-01T00:00:00Z" } });
    backups.patch_status("kept", &PatchParams::default(), &Patch::Merge(taken)).await.unwrap();
    reconcile(&world.client, &shop, CLOSED_AGENT_PORT).await.unwrap();

    let saved = backups.get("kept").await.unwrap();
    assert_eq!(json!(saved.status)["conditions"][0]["status"], "True", "the status of an earlier release becomes Ready");
    let clear_finalizers = Patch::Merge(json!({ "metadata": { "finalizers": null } }));
    backups.patch("kept", &PatchParams::default(), &clear_finalizers).await.unwrap();
    backups.delete("kept", &Default::default()).await.unwrap();
    backups.create(&PostParams::default(), &manifest(json!(saved.annotations()))).await.unwrap();
    reconcile(&world.client, &shop, CLOSED_AGENT_PORT).await.unwrap();
    assert_eq!(backups.get("kept").await.unwrap().status.unwrap().id, "b1");
}

#[tokio::test]
async fn pending_backup_reports_the_reason() {
    let Some(world) = world_with_crds().await else { return };
    let backups = world.api::<Backup>();
    let manifest = from_json(json!({ "metadata": { "name": "early" }, "spec": { "database": "shop" } }));
    backups.create(&PostParams::default(), &manifest).await.unwrap();
    let message = async || backups.get("early").await.unwrap().status.unwrap().says;
    assert!(message().await.contains("spec.database"));
    let shop = create_database(&world, "shop", json!({ "engine": "postgres" })).await.unwrap();
    reconcile(&world.client, &shop, CLOSED_AGENT_PORT).await.unwrap();
    assert!(message().await.contains("no backup repository"));
    assert_eq!(raw_status::<Backup>(&world, "early").await["message"], message().await);
}

#[tokio::test]
async fn existing_object_not_owned_by_the_database_is_not_modified() {
    let Some(world) = world_with_crds().await else { return };
    let foreign: ServiceAccount = from_json(json!({ "metadata": { "name": "shop", "labels": { "team": "a" } } }));
    let before = world.api::<ServiceAccount>().create(&PostParams::default(), &foreign).await.unwrap();
    let shop = create_database(&world, "shop", json!({ "engine": "mariadb" })).await.unwrap();
    reconcile(&world.client, &shop, CLOSED_AGENT_PORT).await.unwrap();
    assert_eq!(
        world.api::<ServiceAccount>().get("shop").await.unwrap().metadata.resource_version,
        before.metadata.resource_version
    );
    assert!(world.api::<StatefulSet>().get_opt("shop").await.unwrap().is_none());
    let status = world.api::<Database>().get("shop").await.unwrap().status.unwrap();
    assert!(status.says.contains("ServiceAccount shop") && status.says.contains("another name"), "{}", status.says);
}

#[tokio::test]
async fn a_foreign_service_with_the_name_of_the_proxy_is_not_changed_published_or_deleted() {
    let Some(world) = world_with_crds().await else { return };
    let foreign = from_json(json!({ "metadata": { "name": "shop-proxy" }, "spec": { "ports": [{ "port": 80 }] } }));
    let before = world.api::<Service>().create(&PostParams::default(), &foreign).await.unwrap();
    create_database(&world, "shop", json!({ "engine": "mariadb" })).await.unwrap();
    for proxy in [json!({}), Value::Null] {
        let shop = patch_spec(&world, "shop", json!({ "proxy": proxy })).await.unwrap();
        reconcile(&world.client, &shop, CLOSED_AGENT_PORT).await.unwrap();
        assert_eq!(world.api::<Service>().get("shop-proxy").await.unwrap(), before);
        assert_eq!(world.api::<Database>().get("shop").await.unwrap().status.unwrap().proxy, None);
        assert!(world.api::<StatefulSet>().get_opt("shop").await.unwrap().is_some());
    }
}

#[test]
fn chart_crds_match_the_generated_ones() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/regent/files/kinds.json");
    let wanted = database::manifest().unwrap();
    if std::env::var_os("REGENT_UPDATE_KINDS").is_some() {
        std::fs::write(path, &wanted).unwrap();
    }
    let found = std::fs::read_to_string(path).unwrap();
    assert_eq!(found, wanted, "regenerate it with REGENT_UPDATE_KINDS=1, and review the diff");
}

/// With the same cluster name, the Database would mount the other cluster's Secret, and send its requests to that cluster's
/// agents.
#[tokio::test]
async fn a_database_does_not_take_the_cluster_name_of_another_stateful_set() {
    let Some(world) = world_with_crds().await else { return };
    let foreign = world.create_stateful_set(super::support::stateful_set_manifest("theirs")).await;
    world.create_pod(&foreign, "theirs-0", "127.0.0.1").await;
    let label = Patch::Merge(json!({ "metadata": { "labels": { "regent.dev/cluster": "shop" } } }));
    world.api::<Pod>().patch("theirs-0", &PatchParams::default(), &label).await.unwrap();
    reconcile(&world.client, &create_database(&world, "shop", json!({ "engine": "mysql" })).await.unwrap(), CLOSED_AGENT_PORT)
        .await
        .unwrap();
    assert!(world.api::<StatefulSet>().get_opt("shop").await.unwrap().is_none());
    let message = world.api::<Database>().get("shop").await.unwrap().status.unwrap().says;
    assert!(message.contains("Pod theirs-0"), "{message}");
}
