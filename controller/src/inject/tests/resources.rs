//! Injection into pods that set their own resources.

use super::*;

fn pod_with_resources(requests: &Value, limits: &Value) -> Value {
    let mut pod = mysql_pod();
    pod["spec"]["containers"][0]["resources"] = json!({ "requests": requests, "limits": limits });
    pod
}

fn injected_resources(pod: &Value) -> Value {
    injected(pod)["spec"]["initContainers"][0]["resources"].clone()
}

#[test]
fn guaranteed_pod_keeps_its_qos_class() {
    let size = json!({ "cpu": "2", "memory": "4Gi" });
    let expected = json!({ "cpu": "250m", "memory": "128Mi" });
    for pod in [pod_with_resources(&size, &size), pod_with_resources(&Value::Null, &size)] {
        let after = injected(&pod);
        assert_eq!(database(&after)["resources"], pod["spec"]["containers"][0]["resources"]);
        for container in after["spec"]["initContainers"].as_array().unwrap() {
            assert_eq!(container["resources"], json!({ "requests": expected, "limits": expected }), "{}", container["name"]);
        }
    }
    let mut routing = pod_with_resources(&size, &size);
    routing["metadata"]["annotations"] = json!({ "regent.dev/router-endpoint": "true" });
    assert_eq!(injected_resources(&routing)["requests"]["cpu"], "1", "clients come through the agent");
    let unlimited = Options { resources: json!({}), ..options() };
    let after = apply(&routing, &inject(&routing, KNOWN, &unlimited).unwrap());
    assert_eq!(agent(&after)["resources"]["limits"], expected, "the default limits apply");
}

#[test]
fn non_guaranteed_pods_get_the_configured_agent_resources() {
    let size = json!({ "cpu": "2", "memory": "4Gi" });
    let mut with_exporter = pod_with_resources(&size, &size);
    with_exporter["spec"]["containers"].as_array_mut().unwrap().push(json!({ "name": "exporter", "image": "exporter:1" }));
    for pod in [mysql_pod(), pod_with_resources(&json!({ "cpu": "1", "memory": "4Gi" }), &size), with_exporter] {
        assert_eq!(injected_resources(&pod), options().resources);
    }
}

/// The API server rejects a pod if its containers' total request, or any container's limit, exceeds the pod's.
#[test]
fn pod_level_resources_grow_by_the_injected_containers() {
    let mut pod = pod_with_resources(&json!({ "cpu": "2", "memory": "4Gi" }), &Value::Null);
    pod["spec"]["resources"] = json!({ "requests": { "cpu": "2", "memory": "4Gi" }, "limits": { "cpu": "3" } });
    let grown = json!({ "requests": { "cpu": "2200m", "memory": "4160Mi" }, "limits": { "cpu": "4" } });
    assert_eq!(injected(&pod)["spec"]["resources"], grown);

    let size = json!({ "cpu": "2", "memory": "4Gi" });
    pod["spec"]["resources"] = json!({ "requests": size, "limits": size });
    let after = injected(&pod)["spec"]["resources"].clone();
    assert_eq!((&after["requests"], &after["limits"]), (&json!({ "cpu": "2250m", "memory": "4224Mi" }), &after["requests"]));
}

#[test]
fn agent_that_fails_its_liveness_probe_gets_a_short_grace_period() {
    let after = injected(&mysql_pod());
    assert_eq!(agent(&after)["livenessProbe"]["terminationGracePeriodSeconds"], 10);
    assert!(
        agent(&after)["readinessProbe"]["terminationGracePeriodSeconds"].is_null(),
        "the API server rejects this field on a readiness probe"
    );
}

#[test]
fn kube_proxy_sync_period_is_passed_to_the_agent() {
    let slow = Options { proxies_sync_seconds: Some(10), ..options() };
    let after = apply(&mysql_pod(), &inject(&mysql_pod(), KNOWN, &slow).unwrap());
    assert_eq!(env(agent(&after), "REGENT_PROXIES_SYNC_SECONDS")["value"], "10");
    assert!(env(agent(&injected(&mysql_pod())), "REGENT_PROXIES_SYNC_SECONDS").is_null());
}
