//! Scale-down detection. A terminated pod is recreated unless the StatefulSet was scaled down; then its member must leave the
//! cluster first.

use serde_json::Value;

use crate::client::{ApiError, KubeClient};
pub use crate::compat::scaling::*;
use crate::target::Pod;

/// Whether the ordinal of `pod` is outside its StatefulSet's range, so that it will not be recreated.
pub async fn is_scaled_down(client: &KubeClient, pod: &Pod) -> Result<bool, ApiError> {
    let Some((name, ordinal)) = pod.name.rsplit_once('-') else { return Ok(false) };
    let Ok(ordinal) = ordinal.parse() else { return Ok(false) };
    match client.get(&format!("/apis/apps/v1/namespaces/{}/statefulsets/{name}", pod.namespace)).await {
        Ok(set) => Ok(is_surplus(&set, ordinal)),
        // The StatefulSet was deleted or its pods were orphaned. That is no scale-down, so leave membership to the other members.
        Err(ApiError::NotFound) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether `ordinal` is out of range. Never for a hibernating (zero replicas) or deleted StatefulSet, whose members may return.
fn is_surplus(set: &Value, ordinal: i64) -> bool {
    let spec = &set["spec"];
    let (replicas, first) = (spec["replicas"].as_i64().unwrap_or(1), spec["ordinals"]["start"].as_i64().unwrap_or(0));
    set["metadata"]["deletionTimestamp"].is_null() && replicas > 0 && !(first..first + replicas).contains(&ordinal)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_is_surplus_only_if_its_ordinal_is_outside_the_stateful_set_range() {
        let set = |spec: Value| json!({ "metadata": { "name": "db" }, "spec": spec });
        assert!(is_surplus(&set(json!({ "replicas": 2 })), 2));
        assert!(!is_surplus(&set(json!({ "replicas": 2 })), 1));
        assert!(!is_surplus(&set(json!({ "replicas": 2, "ordinals": { "start": 1 } })), 2));
        assert!(
            is_surplus(&set(json!({ "replicas": 2, "ordinals": { "start": 1 } })), 0),
            "ordinal 0 is below the start ordinal"
        );
        assert!(is_surplus(&set(json!({})), 1));
    }

    #[test]
    fn hibernating_or_deleted_stateful_set_has_no_surplus_pod() {
        assert!(!is_surplus(&json!({ "spec": { "replicas": 0 } }), 2));
        let deleted = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" }, "spec": { "replicas": 1 } });
        assert!(!is_surplus(&deleted, 2));
    }
}
