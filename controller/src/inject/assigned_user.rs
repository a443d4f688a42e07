//! A placeholder for UIDs that the platform assigns. OpenShift gives a pod its UID before injection, but a pod template has none.
//! Injection needs a UID, so it uses a placeholder and removes it from the result.

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::Value;

pub(super) const PLACEHOLDER_UID: i64 = 2_147_483_646;

/// Sets `runAsUser` to the placeholder if it is unset.
pub(crate) fn set_placeholder_uid(spec: &mut PodSpec) {
    spec.security_context.get_or_insert_default().run_as_user.get_or_insert(PLACEHOLDER_UID);
}

/// Removes the placeholder from an injected pod, so that the platform assigns the real UID.
pub(crate) fn clear_placeholder_uid(spec: &mut Value) {
    let clear = |context: &mut Value| {
        if let Value::Object(fields) = context {
            fields.retain(|_, value| *value != PLACEHOLDER_UID);
        }
    };
    clear(&mut spec["securityContext"]);
    for list in ["containers", "initContainers"] {
        for container in spec[list].as_array_mut().into_iter().flatten() {
            clear(&mut container["securityContext"]);
        }
    }
}
