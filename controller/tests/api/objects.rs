//! The objects that the reconciler creates for a StatefulSet, and those that it must not change.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use regent_controller::cluster::queue::Depth;
use serde_json::json;

use crate::support::{World, from_json, stateful_set_manifest, world};

const SLICE_MANAGER_LABEL: &str = "endpointslice.kubernetes.io/managed-by";

/// The versions of all objects in the namespace that the controller may write, except those that Kubernetes creates.
async fn resource_versions(world: &World) -> BTreeMap<String, String> {
    let mut versions = BTreeMap::new();
    macro_rules! add {
        ($kind:ty) => {
            for object in world.api::<$kind>().list(&ListParams::default()).await.unwrap().items {
                let metadata = object.metadata;
                let name = format!("{} {}", stringify!($kind), metadata.name.unwrap());
                let is_built_in = metadata
                    .labels
                    .is_some_and(|labels| labels.get(SLICE_MANAGER_LABEL).is_some_and(|by| by.ends_with("k8s.io")));
                if !is_built_in && name != "ConfigMap kube-root-ca.crt" {
                    // Kubernetes writes a PodDisruptionBudget's status, so only its generation is compared.
                    let generation = metadata.generation.filter(|_| stringify!($kind) == "PodDisruptionBudget");
                    versions.insert(name, generation.map(|n| n.to_string()).or(metadata.resource_version).unwrap());
                }
            }
        };
    }
    add!(Service);
    add!(EndpointSlice);
    add!(ConfigMap);
    add!(Secret);
    add!(Role);
    add!(RoleBinding);
    add!(PodDisruptionBudget);
    versions
}

#[tokio::test]
async fn stateful_set_gets_its_objects_and_reconciling_is_idempotent() {
    let Some(world) = world().await else { return };
    let created = world.create_stateful_set(stateful_set_manifest("db")).await;
    let reconciler = world.reconciler();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    let first = resource_versions(&world).await;
    let names: Vec<&str> = first.keys().map(String::as_str).collect();
    assert_eq!(
        names,
        [
            "ConfigMap db-regent",
            "EndpointSlice db-primary-v4",
            "EndpointSlice db-primary-v6",
            "PodDisruptionBudget db-regent",
            "Role db-regent-agent",
            "RoleBinding db-regent-agent",
            "Secret db-regent",
            "Service db-peers",
            "Service db-primary",
            "Service db-replicas",
            "Service db-routers",
        ]
    );
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    assert_eq!(resource_versions(&world).await, first);

    let slice = world.endpoint_slice("db-primary-v4").await;
    assert!(slice.endpoints.is_empty());
    assert_eq!(slice.metadata.annotations.unwrap()["regent.dev/epoch"], "0");
    assert_eq!(slice.metadata.labels.unwrap()["endpointslice.kubernetes.io/managed-by"], "regent.dev");
    let primary = world.service("db-primary").await.unwrap();
    assert!(primary.spec.unwrap().selector.is_none());
    assert_eq!(primary.metadata.owner_references.unwrap()[0].uid, created.metadata.uid.unwrap());
    let secret: Secret = world.api().get("db-regent").await.unwrap();
    let data = secret.data.unwrap();
    let keys: Vec<&str> = data.keys().map(String::as_str).collect();
    assert_eq!(keys, ["admin", "application", "ca.crt", "ca.key", "proxy-token", "replication", "token"]);
    let record: ConfigMap = world.api().get("db-regent").await.unwrap();
    assert_eq!(record.data.unwrap()["ca.crt"].as_bytes(), data["ca.crt"].0, "the CA is published before any agent starts");
    // The Secret has no owner: the volumes outlive the StatefulSet, so their passwords must too.
    assert!(secret.metadata.owner_references.is_none());
}

#[tokio::test]
async fn missing_or_non_headless_service_causes_an_event_with_a_remedy() {
    let Some(world) = world().await else { return };
    world.create_stateful_set(stateful_set_manifest("db")).await;
    let reconciler = world.reconciler();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    let message = world.wait_for_event("db", "NoPodNames").await;
    assert!(message.contains("db-headless") && message.contains("does not exist"), "{message}");

    let mut plain = json!({ "metadata": { "name": "web" }, "spec": { "ports": [{ "port": 3306 }] } });
    world.api::<Service>().create(&PostParams::default(), &from_json(plain.clone())).await.unwrap();
    let mut other = stateful_set_manifest("web");
    other["spec"]["serviceName"] = json!("web");
    world.create_stateful_set(other).await;
    reconciler.reconcile(&world.reconcile_key("web"), Depth::Objects).await.unwrap();
    let message = world.wait_for_event("web", "NoPodNames").await;
    assert!(message.contains("is not headless") && message.contains("clusterIP: None"), "{message}");

    plain["metadata"]["name"] = json!("good");
    plain["spec"]["clusterIP"] = json!("None");
    world.api::<Service>().create(&PostParams::default(), &from_json(plain)).await.unwrap();
    let mut third = stateful_set_manifest("good");
    third["spec"]["serviceName"] = json!("good");
    third["spec"]["replicas"] = json!(1);
    world.create_stateful_set(third).await;
    reconciler.reconcile(&world.reconcile_key("good"), Depth::Objects).await.unwrap();
    // `OneMember` is emitted after any `NoPodNames` Event, so wait for it before checking that there is none.
    world.wait_for_event("good", "OneMember").await;
    let events = world.api::<k8s_openapi::api::events::v1::Event>().list(&ListParams::default()).await.unwrap().items;
    let is_for_good =
        |event: &&k8s_openapi::api::events::v1::Event| event.regarding.as_ref().and_then(|on| on.name.as_deref()) == Some("good");
    assert!(events.iter().filter(is_for_good).all(|event| event.reason.as_deref() != Some("NoPodNames")));
}

#[tokio::test]
async fn service_name_conflict_prevents_creating_or_modifying_any_object() {
    let Some(world) = world().await else { return };
    world.create_stateful_set(stateful_set_manifest("db")).await;
    let foreign: Service = from_json(json!({ "metadata": { "name": "db-primary" }, "spec": { "ports": [{ "port": 1 }] } }));
    world.api::<Service>().create(&PostParams::default(), &foreign).await.unwrap();
    let before = resource_versions(&world).await;
    world.reconciler().reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    assert_eq!(resource_versions(&world).await, before);
    let text = world.wait_for_event("db", "NameTaken").await;
    assert!(text.contains("Service db-primary") && text.contains("regent.dev/cluster"), "{text}");
}

#[tokio::test]
async fn clusters_of_the_same_name_in_two_namespaces_are_independent() {
    let (Some(one), Some(other)) = (world().await, world().await) else { return };
    for world in [&one, &other] {
        world.create_stateful_set(stateful_set_manifest("db")).await;
        world.reconciler().reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    }
    let secrets = [one.api::<Secret>().get("db-regent").await.unwrap(), other.api::<Secret>().get("db-regent").await.unwrap()];
    let [one_data, other_data] = secrets.map(|secret| secret.data.unwrap());
    for key in ["admin", "replication", "application", "token", "ca.crt", "ca.key"] {
        assert_ne!(one_data[key], other_data[key], "{key}");
    }
    assert!(one.service("db-primary").await.is_some() && other.service("db-primary").await.is_some());
}

#[tokio::test]
async fn two_stateful_sets_cannot_share_a_cluster() {
    let Some(world) = world().await else { return };
    let mut second = stateful_set_manifest("two");
    second["spec"]["template"]["metadata"]["labels"]["regent.dev/cluster"] = json!("db");
    world.create_stateful_set(stateful_set_manifest("db")).await;
    world.create_stateful_set(second).await;
    let reconciler = world.reconciler();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    let before = resource_versions(&world).await;
    reconciler.reconcile(&world.reconcile_key("two"), Depth::Objects).await.unwrap();
    assert_eq!(resource_versions(&world).await, before);
    let text = world.wait_for_event("two", "NameTaken").await;
    assert!(text.contains("belongs to the cluster of StatefulSet db"), "{text}");
}

#[tokio::test]
async fn a_template_that_cannot_be_injected_gets_an_event_and_no_objects() {
    let Some(world) = world().await else { return };
    let mut wrong = stateful_set_manifest("db");
    wrong["spec"]["template"]["spec"]["hostNetwork"] = json!(true);
    world.create_stateful_set(wrong).await;
    world.reconciler().reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    assert!(resource_versions(&world).await.is_empty());
    assert!(world.wait_for_event("db", "HostNetwork").await.contains("remove it"));
}

#[tokio::test]
async fn nonzero_start_ordinal_is_refused_until_the_cluster_is_bootstrapped() {
    let Some(world) = world().await else { return };
    let mut shifted = stateful_set_manifest("db");
    shifted["spec"]["ordinals"] = json!({ "start": 1 });
    world.create_stateful_set(shifted).await;
    let reconciler = world.reconciler();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    assert!(resource_versions(&world).await.is_empty());
    let text = world.wait_for_event("db", "FirstOrdinal").await;
    assert!(text.contains("spec.ordinals.start is 1") && text.contains("set start to 0"), "{text}");
    let start = |start: i32| Patch::Merge(json!({ "spec": { "ordinals": { "start": start } } }));
    world.api::<StatefulSet>().patch("db", &PatchParams::default(), &start(0)).await.unwrap();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    let claim = Patch::Merge(json!({ "data": { "founded": "nonce" } }));
    world.api::<ConfigMap>().patch("db-regent", &PatchParams::default(), &claim).await.unwrap();
    world.api::<StatefulSet>().patch("db", &PatchParams::default(), &start(1)).await.unwrap();
    world.api::<Service>().delete("db-peers", &DeleteParams::default()).await.unwrap();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    assert!(world.service("db-peers").await.is_some(), "a bootstrapped cluster does not need its first member");
}

#[tokio::test]
async fn stateful_set_with_one_or_two_replicas_gets_a_warning_event() {
    let Some(world) = world().await else { return };
    for (name, replicas, reason) in [("one", 1, "OneMember"), ("two", 2, "TwoMembers")] {
        let mut small = stateful_set_manifest(name);
        small["spec"]["replicas"] = json!(replicas);
        world.create_stateful_set(small).await;
        world.reconciler().reconcile(&world.reconcile_key(name), Depth::Objects).await.unwrap();
        assert!(world.wait_for_event(name, reason).await.contains("set replicas to 3"));
    }
}

#[tokio::test]
async fn no_disruption_budget_is_created_if_the_user_has_one() {
    let Some(world) = world().await else { return };
    let own =
        json!({ "metadata": { "name": "own" }, "spec": { "minAvailable": 1, "selector": { "matchLabels": { "app": "db" } } } });
    world.api::<PodDisruptionBudget>().create(&PostParams::default(), &from_json(own)).await.unwrap();
    world.create_stateful_set(stateful_set_manifest("db")).await;
    world.reconciler().reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    assert!(world.api::<PodDisruptionBudget>().get_opt("db-regent").await.unwrap().is_none());
}

#[tokio::test]
async fn existing_secret_and_bootstrap_config_map_are_not_overwritten() {
    let Some(world) = world().await else { return };
    let created = world.create_stateful_set(stateful_set_manifest("db")).await;
    let existing: Secret = from_json(json!({ "metadata": { "name": "db-regent" }, "stringData": { "admin": "mine" } }));
    world.api::<Secret>().create(&PostParams::default(), &existing).await.unwrap();
    let reconciler = world.reconciler();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    let claim = Patch::Merge(json!({ "data": { "founded": "nonce" } }));
    world.api::<ConfigMap>().patch("db-regent", &PatchParams::default(), &claim).await.unwrap();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    let secret: Secret = world.api().get("db-regent").await.unwrap();
    assert_eq!(
        secret.data.unwrap().into_iter().map(|(key, value)| (key, value.0)).collect::<Vec<_>>(),
        [("admin".to_owned(), b"mine".to_vec())]
    );
    let record: ConfigMap = world.api().get("db-regent").await.unwrap();
    assert_eq!(record.data.unwrap()["founded"], "nonce");
    // A deleted Secret is not recreated while a pod has a copy of it.
    world.create_pod(&created, "db-0", "10.0.0.1").await;
    world.api::<Secret>().delete("db-regent", &DeleteParams::default()).await.unwrap();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    assert!(world.api::<Secret>().get_opt("db-regent").await.unwrap().is_none());
    let message = world.wait_for_event("db", "SecretMissing").await;
    assert!(message.contains("from a backup") && message.contains("pod db-0"), "{message}");
    world.api::<Pod>().delete("db-0", &DeleteParams::default().grace_period(0)).await.unwrap();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    world.api::<Secret>().get("db-regent").await.expect("the Secret is recreated when no pod has the old one");
    world.wait_for_event("db", "SecretRenewed").await;
}

#[tokio::test]
async fn bootstrap_config_map_follows_volume_retention_and_the_secret_is_always_kept() {
    let Some(world) = world().await else { return };
    let retention = |when: &str| json!({ "whenDeleted": when, "whenScaled": "Retain" });
    let mut ephemeral = stateful_set_manifest("db");
    ephemeral["spec"]["persistentVolumeClaimRetentionPolicy"] = retention("Delete");
    world.create_stateful_set(ephemeral).await;
    let reconciler = world.reconciler();
    for (when, owned) in [("Delete", true), ("Retain", false), ("Delete", true)] {
        let change = Patch::Merge(json!({ "spec": { "persistentVolumeClaimRetentionPolicy": retention(when) } }));
        world.api::<StatefulSet>().patch("db", &PatchParams::default(), &change).await.unwrap();
        reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
        let record: ConfigMap = world.api().get("db-regent").await.unwrap();
        assert_eq!(record.metadata.owner_references.is_some_and(|owners| !owners.is_empty()), owned, "{when}");
        let secret: Secret = world.api().get("db-regent").await.unwrap();
        assert_eq!(secret.metadata.owner_references, None, "the Secret must outlive the StatefulSet");
    }
}

#[tokio::test]
async fn uninjected_pod_with_a_scheduling_gate_causes_an_event() {
    let Some(world) = world().await else { return };
    let created = world.create_stateful_set(stateful_set_manifest("db")).await;
    let mut pod = stateful_set_manifest("db")["spec"]["template"].clone();
    let owner =
        json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": created.metadata.uid, "controller": true });
    pod["metadata"]["name"] = json!("db-0");
    pod["metadata"]["ownerReferences"] = json!([owner]);
    pod["spec"]["schedulingGates"] = json!([{ "name": "regent.dev/inject" }]);
    pod["spec"]["serviceAccountName"] = json!("default");
    pod["spec"]["volumes"] = json!([{ "name": "data", "emptyDir": {} }]);
    world.api::<Pod>().create(&PostParams::default(), &from_json(pod)).await.unwrap();
    world.reconciler().reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    assert!(world.wait_for_event("db", "NotInjected").await.contains("delete pod db-0"));
}

#[tokio::test]
async fn orphaned_slices_are_adopted_by_the_next_stateful_set() {
    let Some(world) = world().await else { return };
    let created = world.create_stateful_set(stateful_set_manifest("db")).await;
    let reconciler = world.reconciler();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    let orphan = Patch::Merge(json!({ "metadata": { "ownerReferences": null } }));
    world.api::<EndpointSlice>().patch("db-primary-v4", &PatchParams::default(), &orphan).await.unwrap();
    reconciler.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    let owners = world.endpoint_slice("db-primary-v4").await.metadata.owner_references.unwrap();
    assert_eq!(Some(&owners[0].uid), created.metadata.uid.as_ref());
}

/// As on OpenShift, this API server requires the delete permission to change an owner reference.
#[tokio::test]
async fn orphans_that_cannot_be_adopted_are_reported_and_do_not_block_reconciling() {
    let Some(world) = world().await else { return };
    world.create_stateful_set(stateful_set_manifest("db")).await;
    world.reconciler().reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    let orphan = Patch::Merge(json!({ "metadata": { "ownerReferences": null } }));
    for name in ["db-primary", "db-peers"] {
        world.api::<Service>().patch(name, &PatchParams::default(), &orphan).await.unwrap();
    }
    world.api::<EndpointSlice>().patch("db-primary-v4", &PatchParams::default(), &orphan).await.unwrap();
    world.api::<Service>().delete("db-routers", &DeleteParams::default()).await.unwrap();
    world.reconciler_without_delete().await.reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    assert!(world.service("db-routers").await.is_some(), "the reconcile completed");
    let message = world.wait_for_event("db", "Orphans").await;
    assert!(message.contains("Service db-primary") && !message.contains("db-routers"), "{message}");
}

#[tokio::test]
async fn editor_of_a_stateful_set_cannot_label_its_objects() {
    let Some(world) = world().await else { return };
    let mut manifest = stateful_set_manifest("db");
    manifest["metadata"]["annotations"]["regent.dev/inherited-metadata"] = json!(r#"{"labels": {"publish": "yes"}}"#);
    world.create_stateful_set(manifest).await;
    world.reconciler().reconcile(&world.reconcile_key("db"), Depth::Objects).await.unwrap();
    let secret = world.api::<Secret>().get("db-regent").await.unwrap();
    assert_eq!(secret.metadata.labels.unwrap().get("publish"), None);
}
