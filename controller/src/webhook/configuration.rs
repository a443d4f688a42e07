//! Maintains the CA bundle in the `MutatingWebhookConfiguration`, with which the API server verifies the webhook.

use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::MutatingWebhookConfiguration;
use kube::Client;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};

use crate::client::{ApiError, call};

/// Sets the CA bundle of every webhook in the configuration `name`. Returns whether any needed the update.
///
/// # Errors
/// A conflict means that the configuration changed concurrently, and the call should be retried.
pub async fn trust(client: Client, name: &str, bundle: &[u8]) -> Result<bool, ApiError> {
    let api: Api<MutatingWebhookConfiguration> = Api::all(client);
    let found = call(format!("read MutatingWebhookConfiguration {name}"), api.get(name)).await?;
    let operations = patch_operations(&found, bundle);
    if operations.is_empty() {
        return Ok(false);
    }
    let patch: json_patch::Patch = serde_json::from_value(Value::Array(operations)).unwrap_or_default();
    let action = format!("write the CA bundle into MutatingWebhookConfiguration {name}");
    call(action, api.patch(name, &PatchParams::default(), &Patch::<()>::Json(patch))).await?;
    tracing::info!(configuration = name, "CA bundle written");
    Ok(true)
}

/// Builds the JSON patch. It tests `resourceVersion`, so it fails if the object changed after it was read.
fn patch_operations(configuration: &MutatingWebhookConfiguration, bundle: &[u8]) -> Vec<Value> {
    let bundle = ByteString(bundle.to_vec());
    let webhooks = configuration.webhooks.iter().flatten().enumerate();
    let webhooks = webhooks.filter(|(_, webhook)| webhook.client_config.ca_bundle.as_ref() != Some(&bundle));
    let mut operations: Vec<Value> = webhooks
        .map(|(index, _)| json!({ "op": "add", "path": format!("/webhooks/{index}/clientConfig/caBundle"), "value": bundle }))
        .collect();
    if !operations.is_empty() {
        let version = &configuration.metadata.resource_version;
        operations.insert(0, json!({ "op": "test", "path": "/metadata/resourceVersion", "value": version }));
    }
    operations
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patch_updates_only_outdated_bundles_and_tests_the_resource_version() {
        let entry = |bundle: Option<&[u8]>| {
            json!({ "name": "a", "sideEffects": "None", "admissionReviewVersions": ["v1"],
                "clientConfig": { "caBundle": bundle.map(|bytes| ByteString(bytes.to_vec())) } })
        };
        let found = json!({ "metadata": { "resourceVersion": "7" }, "webhooks": [entry(Some(b"new")), entry(None), entry(Some(b"old"))] });
        let operations = patch_operations(&serde_json::from_value(found).unwrap(), b"new");
        let paths: Vec<&Value> = operations.iter().map(|operation| &operation["path"]).collect();
        assert_eq!(
            paths,
            ["/metadata/resourceVersion", "/webhooks/1/clientConfig/caBundle", "/webhooks/2/clientConfig/caBundle"]
        );
        let good = json!({ "metadata": {}, "webhooks": [entry(Some(b"new"))] });
        assert!(super::patch_operations(&serde_json::from_value(good).unwrap(), b"new").is_empty());
    }
}
