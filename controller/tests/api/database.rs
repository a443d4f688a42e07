//! One object gives a database: the kind's rules, and what is made of it.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::ResourceExt;
use kube::api::{Api, DynamicObject, Patch, PatchParams, PostParams};
use kube::core::ApiResource;
use regent_controller::database;
use regent_controller::database::act::see_to;
use regent_controller::database::backup::Backup;
use regent_controller::database::kind::Database;
use serde_json::{Value, json};

use super::support::{TEST, World, from, until, world};

/// Nobody answers there.
const NO_AGENT: u16 = 9;

/// A namespace of an API server that knows the kind.
pub(crate) async fn world_with_kind() -> Option<World> {
    let world = world().await?;
    let kinds: Api<CustomResourceDefinition> = Api::all(world.client.clone());
    for mut kind in database::kinds() {
        kind.metadata.labels.get_or_insert_default().insert(TEST.to_owned(), "api".to_owned());
        match kinds.create(&PostParams::default(), &kind).await {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => panic!("the kind is not taken: {error}"),
        }
    }
    let (databases, backups) = (world.api::<Database>(), world.api::<Backup>());
    until("the kinds are served", async || {
        databases.list(&Default::default()).await.ok().zip(backups.list(&Default::default()).await.ok())
    })
    .await;
    Some(world)
}

async fn make(world: &World, name: &str, spec: Value) -> Result<Database, String> {
    // As people write it: our own types would refuse some of it before the API server does.
    let api: Api<DynamicObject> =
        Api::namespaced_with(world.client.clone(), &world.namespace, &ApiResource::erase::<Database>(&()));
    let wanted =
        from(json!({ "apiVersion": "regent.dev/v1alpha1", "kind": "Database", "metadata": { "name": name }, "spec": spec }));
    let made = api.create(&PostParams::default(), &wanted).await.map_err(|error| error.to_string())?;
    made.try_parse().map_err(|error| error.to_string())
}

async fn change(world: &World, name: &str, spec: Value) -> Result<Database, String> {
    let change = Patch::Merge(json!({ "spec": spec }));
    world.api::<Database>().patch(name, &PatchParams::default(), &change).await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn one_object_gives_a_database_and_says_how_it_is() {
    let Some(world) = world_with_kind().await else { return };
    let shop = make(&world, "shop", json!({ "engine": "postgres" })).await.unwrap();
    assert_eq!(
        (shop.spec.members, shop.spec.storage.as_str(), shop.spec.protected),
        (3, "10Gi", true),
        "the server fills in what is not said"
    );
    see_to(&world.client, &shop, NO_AGENT).await.unwrap();
    let set = world.api::<StatefulSet>().get("shop").await.unwrap();
    assert_eq!(set.owner_references()[0].uid, shop.uid().unwrap());
    let told = world.api::<Database>().get("shop").await.unwrap().status.unwrap();
    assert_eq!((told.version.as_str(), told.serving.as_str(), told.copies.as_str()), ("17", "none", "0/3"));

    // As the controller of clusters makes it, and Kubernetes the volumes.
    let secret = json!({ "metadata": { "name": "shop-regent" }, "stringData": { "application": "first" } });
    world.api::<Secret>().create(&PostParams::default(), &from(secret)).await.unwrap();
    let claim = json!({
        "metadata": { "name": "data-shop-0", "labels": { "regent.dev/cluster": "shop" } },
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } } },
    });
    let claims = world.api::<PersistentVolumeClaim>();
    claims.create(&PostParams::default(), &from(claim)).await.unwrap();
    let bound = json!({ "status": { "phase": "Bound", "capacity": { "storage": "10Gi" } } });
    claims.patch_status("data-shop-0", &PatchParams::default(), &Patch::Merge(bound)).await.unwrap();
    let larger = change(&world, "shop", json!({ "storage": "20Gi", "members": 5 })).await.unwrap();
    see_to(&world.client, &larger, NO_AGENT).await.unwrap();
    assert_eq!(world.api::<StatefulSet>().get("shop").await.unwrap().spec.unwrap().replicas, Some(5));
    let app = world.api::<Secret>().get("shop-app").await.unwrap().data.unwrap();
    let uri = format!("postgresql://app:first@shop-primary.{}.svc:5432/app", world.namespace);
    assert_eq!(String::from_utf8(app["uri"].0.clone()).unwrap(), uri);
    let told = world.api::<Database>().get("shop").await.unwrap().status.unwrap();
    let says = &told.says;
    assert!(says.starts_with("make volume data-shop-0 larger: ") && !says.contains('\n'), "no class lets it grow: {says}");
}

#[tokio::test]
async fn what_cannot_be_is_refused_when_it_is_said() {
    let Some(world) = world_with_kind().await else { return };
    let good = json!({ "engine": "mysql", "storage": "10Gi" });
    make(&world, "good", good.clone()).await.unwrap();
    for (name, wrong, words) in [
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
        ("1-shop", good.clone(), "starts with a letter"),
    ] {
        let refused = make(&world, name, wrong.clone()).await.expect_err(&wrong.to_string());
        assert!(refused.contains(words), "{wrong}: {refused}");
    }
    // Nobody has made a volume of that size.
    change(&world, "good", json!({ "storage": "200Gi" })).await.unwrap();
    let has = Patch::Merge(json!({ "status": { "volumes": "10Gi" } }));
    world.api::<Database>().patch_status("good", &PatchParams::default(), &has).await.unwrap();
    change(&world, "good", json!({ "storage": "20Gi" })).await.unwrap();
    for (change_to, words) in [
        (json!({ "engine": "postgres" }), "the engine cannot change"),
        (json!({ "storage": "5Gi" }), "a volume cannot shrink"),
        (json!({ "storageClass": "fast" }), "volumes cannot change their class"),
        (json!({ "from": { "store": "s3://a/b/c" } }), "`from` applies only at creation"),
    ] {
        let refused = change(&world, "good", change_to.clone()).await.expect_err(&change_to.to_string());
        assert!(refused.contains(words), "{change_to}: {refused}");
    }
}

#[tokio::test]
async fn a_witness_keeps_its_volume_and_gives_way_only_to_a_third_member() {
    let Some(world) = world_with_kind().await else { return };
    make(&world, "shop", json!({ "engine": "mariadb", "members": 2, "witness": {} })).await.unwrap();
    for (witness, message) in [(json!(null), "third member"), (json!({ "storageClass": "fast" }), "cannot change")] {
        assert!(change(&world, "shop", json!({ "witness": witness })).await.unwrap_err().contains(message));
    }
    change(&world, "shop", json!({ "witness": null, "members": 3 })).await.unwrap();
}

#[tokio::test]
async fn the_default_status_is_not_ready_and_counts_as_none() {
    let Some(world) = world_with_kind().await else { return };
    let shop = make(&world, "shop", json!({ "engine": "mariadb", "restoreTo": "latest" })).await.unwrap();
    assert_eq!(shop.status.as_ref().unwrap().observed_generation, -1);
    see_to(&world.client, &shop, NO_AGENT).await.unwrap();
    let status = world.api::<Database>().get("shop").await.unwrap().status.unwrap();
    assert!(status.conditions.iter().any(|condition| condition.type_ == "Reconciling"));
    let says = status.restore.unwrap().says;
    assert!(says.contains("creat"), "a restore that is set at creation is ignored: {says}");
}

#[tokio::test]
async fn from_can_be_removed_and_not_changed() {
    let Some(world) = world_with_kind().await else { return };
    make(&world, "shop", json!({ "engine": "mariadb", "from": { "store": "s3://a/b/c" } })).await.unwrap();
    let refused = change(&world, "shop", json!({ "from": { "store": "s3://a/b/d" } })).await.unwrap_err();
    assert!(refused.contains("`from` applies only at creation"), "{refused}");
    change(&world, "shop", json!({ "from": null })).await.unwrap();
}

#[tokio::test]
async fn a_backup_that_is_recreated_without_status_and_uid_keeps_its_base_backup() {
    let Some(world) = world_with_kind().await else { return };
    let spec = json!({ "engine": "postgres", "backup": { "store": "s3://a/b" } });
    let (shop, backups) = (make(&world, "shop", spec).await.unwrap(), world.api::<Backup>());
    let manifest = |annotations: Value| -> Backup {
        from(json!({ "metadata": { "name": "kept", "annotations": annotations }, "spec": { "database": "shop" } }))
    };
    backups.create(&PostParams::default(), &manifest(json!({}))).await.unwrap();
    let taken = json!({ "status": { "state": "Verified", "id": "b1", "at": "2026-01-01T00:00:00Z" } });
    backups.patch_status("kept", &PatchParams::default(), &Patch::Merge(taken)).await.unwrap();
    see_to(&world.client, &shop, NO_AGENT).await.unwrap();

    let saved = backups.get("kept").await.unwrap();
    assert_eq!(json!(saved.status)["conditions"][0]["status"], "True", "the status of an earlier release becomes Ready");
    let release = Patch::Merge(json!({ "metadata": { "finalizers": null } }));
    backups.patch("kept", &PatchParams::default(), &release).await.unwrap();
    backups.delete("kept", &Default::default()).await.unwrap();
    backups.create(&PostParams::default(), &manifest(json!(saved.annotations()))).await.unwrap();
    see_to(&world.client, &shop, NO_AGENT).await.unwrap();
    assert_eq!(backups.get("kept").await.unwrap().status.unwrap().id, "b1");
}

#[tokio::test]
async fn a_waiting_backup_says_why() {
    let Some(world) = world_with_kind().await else { return };
    let backups = world.api::<Backup>();
    let manifest = from(json!({ "metadata": { "name": "early" }, "spec": { "database": "shop" } }));
    backups.create(&PostParams::default(), &manifest).await.unwrap();
    let says = async || backups.get("early").await.unwrap().status.unwrap().says;
    assert!(says().await.contains("spec.database"));
    let shop = make(&world, "shop", json!({ "engine": "postgres" })).await.unwrap();
    see_to(&world.client, &shop, NO_AGENT).await.unwrap();
    assert!(says().await.contains("no backup repository"));
}

#[tokio::test]
async fn an_object_of_somebody_else_is_left_as_it_is() {
    let Some(world) = world_with_kind().await else { return };
    let theirs: ServiceAccount = from(json!({ "metadata": { "name": "shop", "labels": { "team": "a" } } }));
    let before = world.api::<ServiceAccount>().create(&PostParams::default(), &theirs).await.unwrap();
    let shop = make(&world, "shop", json!({ "engine": "mariadb" })).await.unwrap();
    see_to(&world.client, &shop, NO_AGENT).await.unwrap();
    assert_eq!(
        world.api::<ServiceAccount>().get("shop").await.unwrap().metadata.resource_version,
        before.metadata.resource_version
    );
    assert!(world.api::<StatefulSet>().get_opt("shop").await.unwrap().is_none());
    let told = world.api::<Database>().get("shop").await.unwrap().status.unwrap();
    assert!(told.says.contains("ServiceAccount shop") && told.says.contains("another name"), "{}", told.says);
}

#[tokio::test]
async fn a_foreign_service_with_the_name_of_the_proxy_is_not_changed_published_or_deleted() {
    let Some(world) = world_with_kind().await else { return };
    let theirs = from(json!({ "metadata": { "name": "shop-proxy" }, "spec": { "ports": [{ "port": 80 }] } }));
    let before = world.api::<Service>().create(&PostParams::default(), &theirs).await.unwrap();
    make(&world, "shop", json!({ "engine": "mariadb" })).await.unwrap();
    for proxy in [json!({}), Value::Null] {
        let shop = change(&world, "shop", json!({ "proxy": proxy })).await.unwrap();
        see_to(&world.client, &shop, NO_AGENT).await.unwrap();
        assert_eq!(world.api::<Service>().get("shop-proxy").await.unwrap(), before);
        assert_eq!(world.api::<Database>().get("shop").await.unwrap().status.unwrap().proxy, None);
        assert!(world.api::<StatefulSet>().get_opt("shop").await.unwrap().is_some());
    }
}

/// The chart brings what this program means.
#[test]
fn the_chart_has_the_kinds_of_this_program() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../charts/regent/files/kinds.json");
    let wanted = database::manifest().unwrap();
    if std::env::var_os("REGENT_UPDATE_KINDS").is_some() {
        std::fs::write(path, &wanted).unwrap();
    }
    let found = std::fs::read_to_string(path).unwrap();
    assert_eq!(found, wanted, "write it anew by REGENT_UPDATE_KINDS=1, and look at the difference");
}

/// It would mount that cluster's Secret, and its requests would go to that cluster's agents.
#[tokio::test]
async fn a_database_does_not_take_the_cluster_name_of_another_stateful_set() {
    let Some(world) = world_with_kind().await else { return };
    let theirs = world.make_set(super::support::set("theirs")).await;
    world.make_pod(&theirs, "theirs-0", "127.0.0.1").await;
    let label = Patch::Merge(json!({ "metadata": { "labels": { "regent.dev/cluster": "shop" } } }));
    world.api::<Pod>().patch("theirs-0", &PatchParams::default(), &label).await.unwrap();
    see_to(&world.client, &make(&world, "shop", json!({ "engine": "mysql" })).await.unwrap(), NO_AGENT).await.unwrap();
    assert!(world.api::<StatefulSet>().get_opt("shop").await.unwrap().is_none());
    let message = world.api::<Database>().get("shop").await.unwrap().status.unwrap().says;
    assert!(message.contains("Pod theirs-0"), "{message}");
}
