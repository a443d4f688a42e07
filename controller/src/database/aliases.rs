//! Preferred aliases for legacy `Database` and `Backup` fields.
//!
//! Adding fields to the Rust types would break semver. So the aliases are added to schemas and to each written status.

use std::time::Duration;

use kube::api::{Api, ApiResource, DynamicObject, ListParams, Patch, PatchParams};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};

use super::backup::Backup;
use super::kind::Database;
use crate::client::{ApiError, call};

/// Each legacy field name, and its preferred alias.
const ALIASES: [(&str, &str); 6] = [
    ("firstSchema", "initScripts"),
    ("says", "message"),
    ("asked", "requested"),
    ("over", "finished"),
    ("beside", "annotation"),
    ("founding", "historyId"),
];
/// The objects in a status that have aliases. Others, such as `settings`, have keys that users choose.
const ALIASED_STATUS_PATHS: [&str; 5] = ["", "/switchover", "/restore", "/upgrade", "/passwords"];
const RETRY_DELAY: Duration = Duration::from_secs(10);

pub(super) fn add_to_schema(schema: &mut schemars::Schema) {
    let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) else { return };
    for (legacy, standard) in ALIASES {
        let Some(Value::Object(property)) = properties.get_mut(legacy) else { continue };
        let mut alias = property.clone();
        // The alias gets no default. A status written by an earlier release has only the legacy key, so the API server would fill
        // the alias with a default that contradicts that key.
        alias.remove("default");
        property.insert("description".to_owned(), json!(format!("Former name of `{standard}`.")));
        properties.insert(standard.to_owned(), alias.into());
    }
}

pub(super) fn add_to_status(mut status: Value) -> Value {
    for parent in ALIASED_STATUS_PATHS {
        let Some(Value::Object(fields)) = status.pointer_mut(parent) else { continue };
        for (legacy, standard) in ALIASES {
            if let Some(value) = fields.get(legacy).cloned() {
                fields.insert(standard.to_owned(), value);
            }
        }
    }
    status
}

/// Adds the aliases to statuses that an earlier release wrote. A reconcile would not rewrite those statuses, because it compares
/// only the legacy keys.
pub(super) async fn backfill(client: Client, namespace: Option<&String>) {
    for kind in [ApiResource::erase::<Database>(&()), ApiResource::erase::<Backup>(&())] {
        while let Err(error) = backfill_kind(&client, namespace, &kind).await {
            tracing::warn!(%error, "cannot update a status of an earlier release; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

async fn backfill_kind(client: &Client, namespace: Option<&String>, kind: &ApiResource) -> Result<(), ApiError> {
    let api_in = |namespace: &str| Api::<DynamicObject>::namespaced_with(client.clone(), namespace, kind);
    let all = namespace.map_or_else(|| Api::all_with(client.clone(), kind), |namespace| api_in(namespace));
    let mut result = Ok(());
    for object in call(format!("list {}", kind.plural), all.list(&ListParams::default())).await? {
        let status = add_to_status(object.data["status"].clone());
        if status != object.data["status"] {
            // The resourceVersion keeps this from undoing a concurrent reconcile.
            let patch = Patch::Merge(json!({ "metadata": { "resourceVersion": object.resource_version() }, "status": status }));
            let (api, name) = (api_in(&object.namespace().unwrap_or_default()), object.name_any());
            let action = format!("write the status of {} {name}", kind.kind);
            result = result.and(call(action, api.patch_status(&name, &PatchParams::default(), &patch)).await.map(drop));
        }
    }
    result
}
