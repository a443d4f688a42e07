//! The `Database` resource and its controller.
//!
//! It is a separate process (`regent-controller databases`) with its own permissions. Running databases do not depend on it.

pub mod apply;
pub(crate) mod audit;
pub mod backup;
mod compat;
pub mod connection;
pub mod defaults;
pub mod kind;
pub mod metrics;
pub mod observe;
pub mod observed;
mod passwords;
pub mod plan;
pub mod proxy;
pub mod restore;
mod rollout;
mod scale;
pub(crate) mod storage;
pub mod switchover;
pub mod template;
pub mod tune;
pub mod upgrade;
pub mod watch;
mod window;

pub use compat::*;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;

/// The kinds that Kubernetes must know for that.
#[must_use]
pub fn kinds() -> [CustomResourceDefinition; 2] {
    [kind::Database::crd(), backup::Backup::crd()]
}

/// The same as a file; JSON is YAML, so `kubectl apply` takes it as it is.
///
/// # Errors
/// When a kind cannot be encoded.
pub fn manifest() -> serde_json::Result<String> {
    let texts: Result<Vec<String>, _> = kinds().iter().map(serde_json::to_string_pretty).collect();
    Ok(texts?.join("\n---\n") + "\n")
}
