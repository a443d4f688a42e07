//! Databases that are asked for by one object each: the kind, what follows from it, and who sees to it.
//!
//! A process of its own (`regent-controller databases`) with rights of its own: without it everything that runs goes on.

pub mod act;
pub mod backup;
pub mod connection;
pub mod defaults;
pub mod figures;
mod former;
mod identity;
pub mod kind;
pub mod look;
mod major;
pub mod origin;
mod passwords;
pub mod plan;
mod recovery;
pub mod restore;
mod rollout;
mod room;
mod scale;
mod schedule;
pub mod snapshots;
pub mod state;
pub mod switch;
pub mod template;
pub mod tune;
pub mod upgrade;
mod volume;
pub mod watch;
mod window;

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
