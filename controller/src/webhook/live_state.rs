//! Checks a StatefulSet change against the existing pods and objects, which its template alone does not show.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::Client;
use kube::api::{Api, ListParams};
use kube::core::Selector;
use serde_json::Value;

use crate::client::{ApiError, call};
use crate::cluster::api::Objects;
use crate::cluster::objects::{Kind, is_claimed};
use crate::cluster::preflight;
use crate::inject::review::{adds_inject_label, cluster_name, cluster_name_change};
use crate::inject::{Refusal, runs_member, runs_unmanaged};
use crate::names::{self, ClusterName};

/// Reads the existing pods and objects of the StatefulSet under review.
pub(super) struct LiveState<'a> {
    request: &'a Value,
    client: &'a Client,
}

impl<'a> LiveState<'a> {
    pub(super) fn of(request: &'a Value, client: &'a Client) -> Self {
        Self { request, client }
    }

    /// Why the change to a StatefulSet with the inject label must be refused, if it must.
    pub(super) async fn change_refusal(&self) -> Option<String> {
        fail_closed(self.find_conflict().await)
    }

    /// Refuses to remove the inject label from a running cluster, whose members would become standalone servers.
    pub(super) async fn opt_out_refusal(&self) -> Option<String> {
        let mode = &self.request["oldObject"]["spec"]["template"]["metadata"]["annotations"][names::EXISTING_DATA];
        let adopted = mode == "adopt" || mode == "return";
        let refusal = if adopted { Refusal::LeavesAdopted } else { Refusal::LeavesRegent };
        fail_closed(self.has_running_cluster().await.map(|runs| runs.then(|| refusal.to_string())))
    }

    /// The refusal message if the change would take over pods that run a database without Regent, add a cluster that cannot be
    /// created, or rename a running cluster.
    async fn find_conflict(&self) -> Result<Option<String>, ApiError> {
        let set = &self.request["object"];
        // A StatefulSet adopts every pod that matches its selector, including orphans and pods created before Regent was
        // installed. Unmanaged pods therefore need the user's consent, given by the existing-data annotation.
        let consented = !set["spec"]["template"]["metadata"]["annotations"][names::EXISTING_DATA].is_null();
        if !consented && self.pods().await?.iter().any(runs_unmanaged) {
            return Ok(Some(Refusal::ExistingData.to_string()));
        }
        if adds_inject_label(self.request) {
            // Refuse if the cluster cannot be created (e.g. a name is taken): the replacement pods would wait forever.
            let Ok(set) = serde_json::from_value::<StatefulSet>(set.clone()) else { return Ok(None) };
            return Ok(preflight::find_creation_blocker(self.client, &set)
                .await?
                .map(|blocker| blocker.without_owner().to_string()));
        }
        match cluster_name_change(self.request) {
            Some((from, to)) if self.has_running_cluster().await? && self.owns_cluster_name().await? => {
                Ok(Some(Refusal::Renamed { from, to }.to_string()))
            }
            _ => Ok(None),
        }
    }

    /// Whether the StatefulSet owned its old cluster name. If another cluster had that name, a rename must be allowed.
    async fn owns_cluster_name(&self) -> Result<bool, ApiError> {
        let Ok(old) = serde_json::from_value::<StatefulSet>(self.request["oldObject"].clone()) else { return Ok(false) };
        preflight::find_creation_blocker(self.client, &old).await.map(|blocker| blocker.is_none())
    }

    /// Whether the old StatefulSet has running members of a bootstrapped cluster. Before the bootstrap there is no data to lose.
    async fn has_running_cluster(&self) -> Result<bool, ApiError> {
        let Ok(cluster) = ClusterName::parse(cluster_name(&self.request["oldObject"])) else { return Ok(false) };
        let objects = Objects::new(self.client.clone(), self.namespace());
        let bootstrapped = objects.get(Kind::ConfigMap, &cluster.shared()).await?.as_ref().is_some_and(is_claimed);
        Ok(bootstrapped && self.pods().await?.iter().any(runs_member))
    }

    /// The pods that match the StatefulSet's selector. Empty if the selector is missing or invalid.
    async fn pods(&self) -> Result<Vec<Pod>, ApiError> {
        let selector = serde_json::from_value::<LabelSelector>(self.request["object"]["spec"]["selector"].clone()).ok();
        let Some(selector) = selector.and_then(|selector| Selector::try_from(selector).ok()) else { return Ok(Vec::new()) };
        let api: Api<Pod> = Api::namespaced(self.client.clone(), self.namespace());
        let params = ListParams::default().labels_from(&selector);
        call(format!("list pods of {}", self.namespace()), api.list(&params)).await.map(|pods| pods.items)
    }

    fn namespace(&self) -> &str {
        self.request["namespace"].as_str().unwrap_or_default()
    }
}

/// Turns a failed check into a refusal. The sender of the admission review is not authenticated, so the API server's error goes
/// only to the log.
fn fail_closed(result: Result<Option<String>, ApiError>) -> Option<String> {
    result.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot check for existing workloads");
        Some("cannot check for existing workloads: see the controller's log".to_owned())
    })
}
