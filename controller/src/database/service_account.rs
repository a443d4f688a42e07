//! `spec.serviceAccount`: a cloud identity for the pods of a `Database`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::connection::fingerprint;
use super::kind::DatabaseSpec;
use crate::names;

/// The ServiceAccount of the pods. It has the name of the Database.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceAccountSpec {
    /// Its annotations, such as eks.amazonaws.com/role-arn. With azure.workload.identity/client-id, the pods also get the label
    /// that Azure requires.
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
}

pub(super) fn annotations(spec: &DatabaseSpec) -> Option<&BTreeMap<String, String>> {
    spec.service_account.as_ref().map(|account| &account.annotations).filter(|annotations| !annotations.is_empty())
}

/// Adds a hash of the ServiceAccount's annotations to a pod, so that a change replaces it: clouds inject the identity only at pod
/// creation.
pub(super) fn annotate_pod(spec: &DatabaseSpec, metadata: &mut Value) {
    let Some(annotations) = annotations(spec) else { return };
    metadata["annotations"][names::SERVICE_ACCOUNT_HASH] = json!(fingerprint(&json!(annotations).to_string()));
    if annotations.contains_key("azure.workload.identity/client-id") {
        metadata["labels"]["azure.workload.identity/use"] = json!("true");
    }
}
