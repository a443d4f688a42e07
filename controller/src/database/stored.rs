//! Reads a `Database` from the API server, and writes its status.

use kube::api::{Api, ApiResource, DynamicObject, ListParams, Patch, PatchParams};
use kube::{Client, ResourceExt as _};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::kind::{Database, DatabaseStatus};
use super::platform::spec::PlatformSpec;
use super::platform::status::PlatformStatus;
use super::{aliases, readiness};
use crate::client::{ApiError, call};

/// One version of the object.
pub(super) struct Stored {
    pub(super) database: Database,
    pub(super) spec: PlatformSpec,
    pub(super) status: PlatformStatus,
}

impl Stored {
    pub(super) async fn read(client: &Client, database: &Database) -> Result<Option<Self>, ApiError> {
        let (namespace, name) = (database.namespace().unwrap_or_default(), database.name_any());
        let api = Api::<DynamicObject>::namespaced_with(client.clone(), &namespace, &ApiResource::erase::<Database>(&()));
        let read = async {
            // A list needs no permission beyond that of the watch.
            let found = api.list(&ListParams::default().fields(&format!("metadata.name={name}"))).await?;
            found.items.first().map(|object| Self::parse(&json!(object))).transpose().map_err(kube::Error::SerdeError)
        };
        call(format!("find Database {namespace}/{name}"), read).await
    }

    fn parse(object: &Value) -> serde_json::Result<Self> {
        let status = Option::<PlatformStatus>::deserialize(&object["status"])?.unwrap_or_default();
        Ok(Self { database: Database::deserialize(object)?, spec: PlatformSpec::deserialize(&object["spec"])?, status })
    }
}

pub(super) struct StatusWriter<'a> {
    client: &'a Client,
    database: &'a Database,
    written: Value,
}

impl<'a> StatusWriter<'a> {
    pub(super) fn new(client: &'a Client, stored: &'a Stored) -> Self {
        Self { client, database: &stored.database, written: combine(stored.database.status.as_ref(), &stored.status) }
    }

    /// Writes the status if it has changed. If `resource_version` is set, the write fails unless the object still has it.
    pub(super) async fn write(
        &mut self,
        (status, platform): (&DatabaseStatus, &PlatformStatus),
        now: &str,
        resource_version: Option<String>,
    ) -> Result<(), ApiError> {
        let mut status = status.clone();
        readiness::summarize(&mut status, self.database.status.as_ref(), now);
        let status = combine(Some(&status), platform);
        if status != self.written {
            let patch = aliases::add_to_status(merge_patch(&self.written, status.clone()));
            patch_status(self.client, self.database, patch, resource_version).await?;
            self.written = status;
        }
        Ok(())
    }
}

fn combine(status: Option<&DatabaseStatus>, platform: &PlatformStatus) -> Value {
    let mut all = json!(status);
    json_patch::merge(&mut all, &json!(platform));
    all
}

pub(super) async fn patch_status(
    client: &Client,
    database: &Database,
    status: Value,
    resource_version: Option<String>,
) -> Result<(), ApiError> {
    let api: Api<Database> = Api::namespaced(client.clone(), &database.namespace().unwrap_or_default());
    let mut patch = json!({ "status": status });
    if let Some(resource_version) = resource_version {
        patch["metadata"] = json!({ "resourceVersion": resource_version });
    }
    let (name, params, patch) = (database.name_any(), PatchParams::default(), Patch::Merge(&patch));
    call(format!("write the status of Database {name}"), api.patch_status(&name, &params, &patch)).await.map(drop)
}

/// `new` as a JSON merge patch on `old`: removed fields become null.
fn merge_patch(old: &Value, mut new: Value) -> Value {
    if let (Value::Object(old), Value::Object(new)) = (old, &mut new) {
        for (name, before) in old {
            let after = new.remove(name).map_or(Value::Null, |after| merge_patch(before, after));
            new.insert(name.clone(), after);
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_patch_sets_removed_fields_to_null() {
        let (old, new) = (json!({ "a": 1, "b": { "c": 1, "d": 2 }, "e": [1] }), json!({ "b": { "c": 3 }, "e": [] }));
        assert_eq!(merge_patch(&old, new), json!({ "a": null, "b": { "c": 3, "d": null }, "e": [] }));
        assert_eq!(merge_patch(&Value::Null, json!({ "a": 1 })), json!({ "a": 1 }));
    }
}
