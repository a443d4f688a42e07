//! Builds the first pod of a StatefulSet as Kubernetes would, so that a refusal is known before a running pod is stopped.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::{Value, json};

use crate::names;

#[must_use]
pub fn first_pod(set: &Value) -> Value {
    let name = set["metadata"]["name"].as_str().unwrap_or("set");
    let mut pod = set["spec"]["template"].clone();
    if serde_json::from_value::<Option<PodTemplateSpec>>(pod.clone()).is_err() {
        // Return a malformed template unchanged, because writing into it could panic. Injection then refuses it as unreadable.
        return pod;
    }
    pod["apiVersion"] = json!("v1");
    pod["kind"] = json!("Pod");
    pod["metadata"]["name"] = json!(format!("{name}-0"));
    pod["metadata"]["labels"][names::INJECT] = json!(names::ENABLED);
    // The API server requires an owner UID even in a dry run.
    let uid = set["metadata"]["uid"].as_str().unwrap_or("00000000-0000-0000-0000-000000000000");
    let owner = json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": name, "uid": uid, "controller": true });
    pod["metadata"]["ownerReferences"] = json!([owner]);
    let claims = set["spec"]["volumeClaimTemplates"].as_array().cloned().unwrap_or_default();
    let claimed = |volume: &Value| claims.iter().any(|claim| claim["metadata"]["name"] == volume["name"]);
    let mut volumes = pod["spec"]["volumes"].as_array().cloned().unwrap_or_default();
    // A claim template replaces a volume of the same name.
    volumes.retain(|volume| !claimed(volume));
    volumes.extend(claims.iter().map(|claim| {
        let volume = &claim["metadata"]["name"];
        let claim_name = format!("{}-{name}-0", volume.as_str().unwrap_or_default());
        json!({ "name": volume, "persistentVolumeClaim": { "claimName": claim_name } })
    }));
    pod["spec"]["volumes"] = json!(volumes);
    if let Some(service) = set["spec"]["serviceName"].as_str() {
        pod["spec"]["subdomain"] = json!(service);
    }
    pod
}
