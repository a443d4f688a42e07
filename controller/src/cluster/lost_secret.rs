//! Handles the deletion of a bootstrapped cluster's Secret. The controller does not regenerate the Secret while a pod has it
//! mounted, because the user can still recover the passwords from that pod.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{Api, ListParams};

use super::api::Objects;
use super::blueprint::Blueprint;
use super::reconciler::{ReconcileError, Reconciler};
use super::secrets;
use crate::client::call;
use crate::events::Note;
use crate::names;

impl Reconciler {
    /// Regenerates the Secret if no pod has a copy, and warns otherwise. Agents apply the new passwords when they start.
    pub(super) async fn replace_secret(
        &self,
        objects: &Objects,
        blueprint: &Blueprint,
        notes: &mut Vec<Note>,
    ) -> Result<(), ReconcileError> {
        let name = blueprint.cluster.shared();
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &blueprint.namespace);
        // Not filtered by owner: pods of the old StatefulSet may still run after it was recreated.
        let params = ListParams::default().labels(&format!("{}={}", names::CLUSTER, blueprint.cluster));
        let pods = call(format!("list pods of cluster {}", blueprint.cluster), api.list(&params)).await?;
        if let Some(pod) = pods.items.iter().find(|pod| has_secret(pod)) {
            notes.push(Note::warning("SecretMissing", "Reconcile", format!(
                "Secret {name} is gone, and with it the passwords of this cluster's servers: restore it from a backup or from \
                 a running pod (docs/backup/disaster-recovery.md). It is not regenerated while pod {} may have a copy; if no \
                 copy is left, scale the StatefulSet to 0 and back: then the servers get new passwords",
                pod.name_any(),
            )));
            return Ok(());
        }
        let content = secrets::generate(blueprint, &self.tokens).map_err(|error| ReconcileError::Authority(error.to_string()))?;
        if objects.create(&blueprint.secret(&content)).await? {
            notes.push(Note::warning(
                "SecretRenewed",
                "Reconcile",
                format!(
                    "Secret {name} was deleted and no pod had a copy, so it is regenerated: the servers apply its passwords when \
                 they start, and applications must read their new password from it"
                ),
            ));
        }
        Ok(())
    }
}

/// Whether this pod has mounted the Secret: the kubelet mounts all volumes before the first container runs.
fn has_secret(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    let containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    let has_run = containers
        .filter_map(|container| container.state.as_ref())
        .any(|state| state.running.is_some() || state.terminated.is_some());
    match status.phase.as_deref() {
        None | Some("Pending") => has_run,
        // The pod has terminated, and the kubelet has removed its volumes.
        Some("Failed" | "Succeeded") => false,
        Some(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_has_the_secret_once_its_first_container_starts() {
        let has = |status| has_secret(&serde_json::from_value(json!({ "metadata": {}, "status": status })).unwrap());
        let init_status = |state| {
            json!({ "phase": "Pending", "initContainerStatuses": [{
            "name": "regent-install", "image": "x", "imageID": "", "ready": false, "restartCount": 0, "state": state,
        }] })
        };
        assert!(!has(json!({})) && !has(json!({ "phase": "Pending" })));
        assert!(!has(init_status(json!({ "waiting": { "reason": "PodInitializing" } }))));
        assert!(has(init_status(json!({ "running": {} }))) && has(init_status(json!({ "terminated": { "exitCode": 0 } }))));
        assert!(has(json!({ "phase": "Running" })) && has(json!({ "phase": "Unknown" })));
    }
}
