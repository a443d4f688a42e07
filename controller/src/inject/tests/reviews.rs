//! Admission reviews of StatefulSets, before their pods exist.

use super::*;
use crate::inject::review::{Answer, Outcome, answer};

/// A StatefulSet whose only pod is [`mysql_pod`], on a claim of its own.
fn stateful_set() -> Value {
    let mut template = mysql_pod();
    template["spec"].as_object_mut().unwrap().remove("volumes");
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": { "name": "db", "namespace": "default" },
        "spec": {
            "replicas": 1, "serviceName": "db-headless", "volumeClaimTemplates": [{ "metadata": { "name": "data" } }],
            "template": { "metadata": { "labels": template["metadata"]["labels"] }, "spec": template["spec"] },
        },
    })
}

fn review(operation: &str, set: &Value) -> Answer {
    review_change(operation, &Value::Null, set)
}

fn review_change(operation: &str, old: &Value, set: &Value) -> Answer {
    let request = json!({ "uid": "r-1", "operation": operation, "oldObject": old, "object": set });
    let body = json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": request });
    answer(&body, KNOWN, &options()).unwrap()
}

#[test]
fn template_is_refused_with_the_same_message_as_its_pods() {
    let mut bad = stateful_set();
    bad["spec"]["template"]["spec"]["containers"][0]["image"] = json!("acme/db:1");
    for operation in ["CREATE", "UPDATE"] {
        let answer = review(operation, &bad);
        let message = answer.review["response"]["status"]["message"].as_str().unwrap().to_owned();
        assert_eq!(answer.review["response"]["allowed"], false);
        assert_eq!(message, format!("regent: {}", refusal(&pod("acme/db:1", "/var/lib/mysql"))));
        assert!(matches!(answer.outcome, Outcome::Judged { refusal: Some(_) }));
    }
}

#[test]
fn valid_template_is_allowed_unchanged_with_its_warnings() {
    let mut probed = stateful_set();
    probed["spec"]["template"]["spec"]["containers"][0]["livenessProbe"] = json!({ "exec": { "command": ["true"] } });
    let answer = review("UPDATE", &probed);
    let response = &answer.review["response"];
    assert_eq!((&response["allowed"], &response["patch"]), (&json!(true), &Value::Null));
    assert!(response["warnings"][0].as_str().unwrap().contains("probes and lifecycle hooks"));
}

#[test]
fn stateful_set_without_the_inject_label_is_skipped() {
    let mut other = stateful_set();
    other["spec"]["template"]["metadata"]["labels"] = json!({ "app": "db" });
    other["spec"]["template"]["spec"]["containers"][0]["image"] = json!("nginx:1");
    let answer = review("UPDATE", &other);
    assert_eq!(answer.review["response"]["allowed"], true);
    assert_eq!(answer.outcome, Outcome::Skipped);
}

#[test]
fn claim_template_replaces_a_volume_of_the_same_name() {
    let mut set = stateful_set();
    set["spec"]["template"]["spec"]["volumes"] = json!([{ "name": "data", "emptyDir": {} }]);
    assert_eq!(review("CREATE", &set).review["response"]["allowed"], true);
}

#[test]
fn running_unmanaged_database_is_not_replaced_without_consent() {
    let mut old = stateful_set();
    old["spec"]["template"]["metadata"]["labels"] = json!({ "app": "db" });
    let refused = review_change("UPDATE", &old, &stateful_set());
    let message = refused.review["response"]["status"]["message"].as_str().unwrap_or_default();
    assert!(message.contains("dump it first") && message.contains("regent.dev/existing-data: leave"), "{message}");

    let mut consented = stateful_set();
    consented["spec"]["template"]["metadata"]["annotations"] = json!({ "regent.dev/existing-data": "leave" });
    assert_eq!(review_change("UPDATE", &old, &consented).review["response"]["allowed"], true);
    assert_eq!(
        review_change("UPDATE", &stateful_set(), &stateful_set()).review["response"]["allowed"],
        true,
        "injection was already enabled"
    );
    old["spec"]["replicas"] = json!(0);
    assert_eq!(review_change("UPDATE", &old, &stateful_set()).review["response"]["allowed"], true, "no pod is running");
}

#[test]
fn removing_the_inject_label_is_detected_unless_scaled_to_zero() {
    let mut without = stateful_set();
    without["spec"]["template"]["metadata"]["labels"] = json!({ "app": "db" });
    assert_eq!(review_change("UPDATE", &stateful_set(), &without).outcome, Outcome::Leaves);
    without["spec"]["replicas"] = json!(0);
    assert_eq!(review_change("UPDATE", &stateful_set(), &without).outcome, Outcome::Skipped);
}

#[test]
fn only_stateful_set_pods_and_orphans_count_as_unmanaged_databases() {
    let mut pod = mysql_pod();
    let is_unmanaged = |pod: &Value| crate::inject::runs_unmanaged(&serde_json::from_value(pod.clone()).unwrap());
    assert!(is_unmanaged(&pod) && !is_unmanaged(&injected(&pod)));
    pod["metadata"]["ownerReferences"][0]["kind"] = json!("Job");
    assert!(!is_unmanaged(&pod));
    pod["metadata"].as_object_mut().unwrap().remove("ownerReferences");
    assert!(is_unmanaged(&pod), "an orphaned pod counts as unmanaged");
}

#[test]
fn data_mount_with_sub_path_expr_causes_a_warning() {
    let mut set = stateful_set();
    set["spec"]["template"]["spec"]["containers"][0]["volumeMounts"][0]["subPathExpr"] = json!("$(POD_NAME)");
    let warning = review("CREATE", &set).review["response"]["warnings"][0].clone();
    assert!(warning.as_str().is_some_and(|text| text.contains("subPathExpr")), "{warning}");
}
