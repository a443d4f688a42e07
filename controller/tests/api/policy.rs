//! Tests the detection of a ValidatingAdmissionPolicy that is missing or not enforced.

use k8s_openapi::api::admissionregistration::v1::{ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding};
use kube::api::{Api, DeleteParams, PostParams};
use regent_controller::policy::fault;
use serde_json::json;

use crate::support::{TEST_LABEL, from_json, world};

#[tokio::test]
async fn missing_unbound_or_warn_only_admission_policy_is_detected() {
    let Some(world) = world().await else { return };
    let (client, name) = (&world.client, world.namespace.as_str());
    let policies: Api<ValidatingAdmissionPolicy> = Api::all(client.clone());
    let bindings: Api<ValidatingAdmissionPolicyBinding> = Api::all(client.clone());
    assert!(fault(client, name).await.unwrap().is_some_and(|fault| fault.contains("no such")));
    let metadata = json!({ "name": name, "labels": { TEST_LABEL: "api" } });
    let rule = json!({ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["configmaps"] });
    let constraints =
        json!({ "resourceRules": [rule], "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": name } } });
    let spec = json!({ "matchConstraints": constraints, "validations": [{ "expression": "true" }] });
    policies.create(&PostParams::default(), &from_json(json!({ "metadata": metadata, "spec": spec }))).await.unwrap();
    assert!(fault(client, name).await.unwrap().is_some_and(|fault| fault.contains("no binding")));
    let binding = |action: &str| json!({ "metadata": metadata, "spec": { "policyName": name, "validationActions": [action] } });
    bindings.create(&PostParams::default(), &from_json(binding("Warn"))).await.unwrap();
    assert!(fault(client, name).await.unwrap().is_some_and(|fault| fault.contains("does not deny")));
    bindings.delete(name, &DeleteParams::default()).await.unwrap();
    bindings.create(&PostParams::default(), &from_json(binding("Deny"))).await.unwrap();
    assert_eq!(fault(client, name).await.unwrap(), None);
    bindings.delete(name, &DeleteParams::default()).await.unwrap();
    policies.delete(name, &DeleteParams::default()).await.unwrap();
}
