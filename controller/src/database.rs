//! The `Database` resource and its controller.
//!
//! The controller is a separate process (`regent-controller databases`) with its own permissions. Running databases do not depend
//! on it.

mod aliases;
pub mod apply;
pub(crate) mod audit;
pub mod backup;
mod compat;
pub mod connection;
pub mod defaults;
mod diagnosis;
mod dry_run;
pub mod kind;
mod live_parameters;
mod maintenance_window;
pub mod metrics;
pub mod observe;
pub mod observed;
mod operations;
mod passwords;
pub mod plan;
pub(crate) mod platform;
mod pod_change;
mod pod_merge;
mod problem;
pub mod proxy;
pub(crate) mod readiness;
pub mod restore;
mod rollout;
mod scale;
pub mod service_account;
mod serving;
pub(crate) mod storage;
mod stored;
pub mod switchover;
pub mod template;
pub mod tune;
pub mod upgrade;
pub mod watch;
pub mod witness;

pub use compat::*;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{CustomResourceDefinition, JSON};
use kube::CustomResourceExt;

/// The CRDs of `Database` and `Backup`.
#[must_use]
pub fn kinds() -> [CustomResourceDefinition; 2] {
    let mut kinds = [kind::Database::crd(), backup::Backup::crd()];
    for (kind, default) in kinds.iter_mut().zip(readiness::default_statuses()) {
        let schemas = kind.spec.versions.iter_mut().filter_map(|version| version.schema.as_mut()?.open_api_v3_schema.as_mut());
        for status in schemas.filter_map(|schema| schema.properties.as_mut()?.get_mut("status")) {
            status.default = Some(JSON(aliases::add_to_status(default.clone())));
        }
    }
    kinds
}

/// The CRDs as a manifest. JSON is valid YAML, so `kubectl apply` accepts it.
pub fn manifest() -> serde_json::Result<String> {
    let texts: Result<Vec<String>, _> = kinds().iter().map(serde_json::to_string_pretty).collect();
    Ok(texts?.join("\n---\n") + "\n")
}
