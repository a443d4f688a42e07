//! Scale-down detection. A terminated pod is recreated unless the StatefulSet was scaled down; then its member must leave the
//! cluster first.

use serde_json::Value;

use crate::access::{Access, ApiError};
use crate::target::Pod;

/// Whether its StatefulSet has no place for `pod`, which so will not be made again.
///
/// # Errors
/// When the API server cannot be reached or refuses; nothing is known then.
pub async fn is_superfluous(access: &Access, pod: &Pod) -> Result<bool, ApiError> {
    let Some((name, ordinal)) = pod.name.rsplit_once('-') else { return Ok(false) };
    let Ok(ordinal) = ordinal.parse() else { return Ok(false) };
    match access.get(&format!("/apis/apps/v1/namespaces/{}/statefulsets/{name}", pod.namespace)).await {
        Ok(set) => Ok(is_beyond(&set, ordinal)),
        // The whole set goes, or its pods were taken from it: who is left decides.
        Err(ApiError::NotFound) => Ok(false),
        Err(error) => Err(error),
    }
}

/// A set of nobody only sleeps, and the members of one that is deleted may come back with their volumes.
fn is_beyond(set: &Value, ordinal: i64) -> bool {
    let spec = &set["spec"];
    let (replicas, first) = (spec["replicas"].as_i64().unwrap_or(1), spec["ordinals"]["start"].as_i64().unwrap_or(0));
    set["metadata"]["deletionTimestamp"].is_null() && replicas > 0 && !(first..first + replicas).contains(&ordinal)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_pod_without_a_place_is_superfluous() {
        let of = |spec: Value| json!({ "metadata": { "name": "db" }, "spec": spec });
        assert!(is_beyond(&of(json!({ "replicas": 2 })), 2));
        assert!(!is_beyond(&of(json!({ "replicas": 2 })), 1));
        assert!(!is_beyond(&of(json!({ "replicas": 2, "ordinals": { "start": 1 } })), 2));
        assert!(is_beyond(&of(json!({ "replicas": 2, "ordinals": { "start": 1 } })), 0), "the numbers have moved on");
        assert!(is_beyond(&of(json!({})), 1));
    }

    #[test]
    fn nobody_leaves_a_set_that_sleeps_or_is_deleted() {
        assert!(!is_beyond(&json!({ "spec": { "replicas": 0 } }), 2));
        let deleted = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" }, "spec": { "replicas": 1 } });
        assert!(!is_beyond(&deleted, 2));
    }
}
