//! Keeps GitOps tools from pruning the members' claims. They have the application's label, but are in no manifest.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};

use super::Platform;
use crate::client::call;
use crate::database::problem::Problem;

/// The chart's admission policy lets the controller set these, but not change them.
pub(super) const ANNOTATIONS: [(&str, &str); 3] = [
    ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
    ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
];

impl Platform<'_> {
    /// A value that a user has set stays.
    pub(super) async fn guard_claims(&self) -> Result<(), Problem> {
        let api: Api<PersistentVolumeClaim> =
            Api::namespaced(self.client.clone(), &self.database.namespace().unwrap_or_default());
        for claim in &self.live.claims {
            let missing: Vec<_> = ANNOTATIONS.into_iter().filter(|(key, _)| !claim.annotations().contains_key(*key)).collect();
            if !missing.is_empty() {
                let patch = Patch::Merge(json!({ "metadata": { "annotations": missing.into_iter().collect::<Value>() } }));
                let (name, params) = (claim.name_any(), PatchParams::default());
                call(format!("protect volume {name} from pruning"), api.patch(&name, &params, &patch)).await?;
            }
        }
        Ok(())
    }
}
