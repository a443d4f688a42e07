//! Pod volumes for backups: the repository's claim, the claim that a new database restores from, and scratch space.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::database::kind::Database;
use crate::database::template::claim_spec;
use crate::inject::{FROM_VOLUME, REPOSITORY_VOLUME, SCRATCH_VOLUME};

/// A volume that is created and deleted with each member's pod.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Scratch {
    /// Its size: that of the data, plus a tenth, plus a day of WAL or binlog.
    #[schemars(regex(pattern = r"^[1-9][0-9]*(Mi|Gi|Ti)$"))]
    pub storage: String,
    /// Its StorageClass. Default: that of the data volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_class: Option<String>,
}

/// The backup volumes of a member's pod. `source_claim` is the claim that the database bootstraps from.
pub(crate) fn pod_volumes(database: &Database, source_claim: Option<&String>) -> Vec<Value> {
    let repo = database.backup_config().and_then(|backup| backup.claim.as_ref());
    // The kubelet cannot mount one claim under two volume names, so omit the source if it is also the repository.
    let claims = [(REPOSITORY_VOLUME, repo), (FROM_VOLUME, source_claim.filter(|_| source_claim != repo))].into_iter();
    let claims =
        claims.filter_map(|(name, claim)| Some(json!({ "name": name, "persistentVolumeClaim": { "claimName": claim? } })));
    let scratch = database.backup_config().and_then(|backup| backup.scratch.as_ref()).map(|scratch| {
        let spec = claim_spec(&scratch.storage, scratch.storage_class.as_ref().or(database.spec.storage_class.as_ref()));
        json!({ "name": SCRATCH_VOLUME, "ephemeral": { "volumeClaimTemplate": { "spec": spec } } })
    });
    claims.chain(scratch).collect()
}

/// Why pods that mount the claim `name` could not start.
pub(crate) fn claim_mount_error(name: &str, found: Option<&PersistentVolumeClaim>, members: i32) -> Option<String> {
    let Some(found) = found.filter(|found| found.metadata.deletion_timestamp.is_none()) else {
        return Some(format!("the backup repository's PersistentVolumeClaim {name} is missing or being deleted: create it"));
    };
    let mut modes = found.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    (members > 1 && !modes.any(|mode| mode == "ReadWriteMany"))
        .then(|| format!("all members mount the PersistentVolumeClaim {name}: use a claim with the access mode ReadWriteMany"))
}
