//! Reads the observed state of the witness.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

use super::Observer;
use crate::client::ApiError;
use crate::database::observed::pod_problem;
use crate::database::witness::ObservedWitness;
use crate::names;

impl Observer<'_> {
    /// Reads the witness's StatefulSet. If `spec.witness` is set, also returns an unrelated StatefulSet with that name, which
    /// `observe` then reports as a name conflict.
    pub(super) async fn witness_set(&self, database: &str) -> Result<Option<StatefulSet>, ApiError> {
        let set = self.get::<StatefulSet>(&names::witness_set_name(database)).await?;
        Ok(set.filter(|set| {
            self.database.spec.witness.is_some() || (self.is_ours(&set.metadata) && names::is_witness(set.labels()))
        }))
    }

    pub(super) async fn witness(&self, set: Option<StatefulSet>, pods: &[Pod]) -> Option<ObservedWitness> {
        let set = set?;
        let lacks_pod = pods.is_empty() && self.database.spec.running && self.database.spec.witness.is_some();
        Some(ObservedWitness::of(
            &set,
            if lacks_pod { self.pod_creation_error(&set.name_any()).await } else { pod_problem(pods) },
        ))
    }
}
