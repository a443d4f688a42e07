use serde_json::json;

use super::*;
use crate::database::plan::tests::{database, healthy_state, spec_hash};

const THURSDAY: &str = "2026-01-01T03:00:00Z";
const SUNDAY: &str = "2026-01-04T03:00:00Z";

fn proxied_database(change: &Value) -> Database {
    let mut spec = json!({ "engine": "postgres", "proxy": { "image": "regent:1" } });
    json_patch::merge(&mut spec, change);
    database(spec)
}

fn running_state() -> ObservedState {
    let shop = proxied_database(&json!({}));
    let mut deployment = objects::deployment(&shop, shop.spec.proxy.as_ref().unwrap(), "regent:1", false);
    deployment.body["status"] = json!({ "replicas": 2, "updatedReplicas": 2, "readyReplicas": 2 });
    let all = [objects::network_policy(&shop), objects::service(&shop), objects::disruption_budget(&shop), deployment];
    let objects = all.map(|object| (object.kind, object.body)).into();
    let proxy = ObservedProxy { objects, published: Account::ALL.into(), ..ObservedProxy::default() };
    ObservedState { proxy, ..healthy_state(&shop) }
}

#[test]
fn database_maintenance_does_not_change_the_proxies() {
    let change = json!({
        "cpu": "4", "memory": "8Gi", "storage": "1Ti", "members": 5, "version": "18", "image": "mirror/postgres",
        "settings": { "work_mem": "8MB" }, "pod": { "spec": { "nodeSelector": { "disk": "fast" } } },
    });
    assert_eq!(plan(&proxied_database(&change), &running_state(), THURSDAY), (vec![], Ok(())));
}

#[test]
fn enabling_the_proxy_does_not_change_the_members() {
    assert_eq!(
        spec_hash(&proxied_database(&json!({})), &running_state()),
        spec_hash(&proxied_database(&json!({ "proxy": null })), &running_state())
    );
}

#[test]
fn proxy_image_update_waits_for_the_maintenance_window() {
    let upgraded = proxied_database(&json!({ "restarts": "Sun 02:00-05:00", "proxy": { "image": "regent:2" } }));
    assert_eq!(plan(&upgraded, &running_state(), THURSDAY), (vec![], Ok(())));
    let (steps, _) = plan(&upgraded, &running_state(), SUNDAY);
    assert!(matches!(&steps[..], [Step::Apply(object)] if object.body.to_string().contains("regent:2")), "{steps:?}");
}

#[test]
fn a_stopped_database_has_no_proxy_pods() {
    let (steps, _) = plan(&proxied_database(&json!({ "running": false })), &running_state(), THURSDAY);
    assert!(matches!(&steps[..], [Step::Apply(object)] if object.body["spec"]["replicas"] == 0), "{steps:?}");
}
