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
use crate::inject::review::{cluster_of, joins, renames};
use crate::inject::{Refusal, runs_with, runs_without};
use crate::names::{self, ClusterName};

/// A review's StatefulSet among its pods and objects.
pub(super) struct LiveState<'a> {
    request: &'a Value,
    client: &'a Client,
}

// === impl LiveState ===

impl<'a> LiveState<'a> {
    pub(super) fn of(request: &'a Value, client: &'a Client) -> Self {
        Self { request, client }
    }

    /// Why a StatefulSet that asks for Regent may not be as it would be.
    pub(super) async fn against_change(&self) -> Option<String> {
        told(self.would_end_or_wait().await)
    }

    /// Why it may not go without Regent: the members of a cluster that runs would become single servers.
    pub(super) async fn against_leaving(&self) -> Option<String> {
        let wish = &self.request["oldObject"]["spec"]["template"]["metadata"]["annotations"][names::EXISTING_DATA];
        let adopted = wish == "adopt" || wish == "return";
        let refusal = if adopted { Refusal::LeavesAdopted } else { Refusal::LeavesRegent };
        told(self.has_cluster().await.map(|runs| runs.then(|| refusal.to_string())))
    }

    async fn would_end_or_wait(&self) -> Result<Option<String>, ApiError> {
        let set = &self.request["object"];
        // Whatever fits its selector is its own, also what another one left behind, or what was made before Regent was there.
        let meant = !set["spec"]["template"]["metadata"]["annotations"][names::EXISTING_DATA].is_null();
        if !meant && self.pods().await?.iter().any(runs_without) {
            return Ok(Some(Refusal::ExistingData.to_string()));
        }
        if joins(self.request) {
            // A pod that runs would be ended for one that waits for good.
            let Ok(set) = serde_json::from_value::<StatefulSet>(set.clone()) else { return Ok(None) };
            return Ok(preflight::obstacle(self.client, &set).await?.map(|obstacle| obstacle.without_owner().to_string()));
        }
        match renames(self.request) {
            Some((from, to)) if self.has_cluster().await? && self.owns_name().await? => {
                Ok(Some(Refusal::Renamed { from, to }.to_string()))
            }
            _ => Ok(None),
        }
    }

    /// Whether the name that its cluster had was its own: whoever took another's name is told to change it.
    async fn owns_name(&self) -> Result<bool, ApiError> {
        let Ok(old) = serde_json::from_value::<StatefulSet>(self.request["oldObject"].clone()) else { return Ok(false) };
        preflight::obstacle(self.client, &old).await.map(|obstacle| obstacle.is_none())
    }

    /// Whether the StatefulSet, as it was, has members that run. Those of a cluster that nobody has founded have nothing to lose.
    async fn has_cluster(&self) -> Result<bool, ApiError> {
        let Ok(cluster) = ClusterName::parse(cluster_of(&self.request["oldObject"])) else { return Ok(false) };
        let objects = Objects::new(self.client.clone(), self.namespace());
        let founded = objects.get(Kind::ConfigMap, &cluster.shared()).await?.as_ref().is_some_and(is_claimed);
        Ok(founded && self.pods().await?.iter().any(runs_with))
    }

    /// The pods that fit the StatefulSet's selector; none if it has no selector that can be read.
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

/// Not to know is a reason to refuse. The caller is not authenticated, so the API server's error goes only to the log.
fn told(found: Result<Option<String>, ApiError>) -> Option<String> {
    found.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot check for existing workloads");
        Some("cannot check for existing workloads: see the controller's log".to_owned())
    })
}
