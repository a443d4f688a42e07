//! Injects the agent into a pod. A pure function of the pod, the known images and the options.
//!
//! ```text
//!   Pod (JSON) ──► Facts::of ──► write ──► JSON patch        analyzed once; missing values are not guessed
//!                      └───────► Refusal                     what is missing, and what to add
//! ```
//!
//! The pod is read into typed structs but changed as plain JSON, so that fields of a newer API survive.

mod adoption;
mod agent;
mod annotations;
mod assigned_user;
mod backup;
mod backup_tuning;
mod client_rules;
mod command;
mod data;
mod disposal_pod;
mod escape;
mod expansion;
mod facts;
pub mod images;
mod migration;
mod notifications;
mod older_image;
mod options;
mod refusal;
mod resources;
pub mod review;
mod server_tls;
mod sidecars;
mod snapshot;
mod template;
#[cfg(test)]
mod tests;
mod user;
mod variables;
mod witness;
mod write;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::Value;

pub use crate::compat::inject::*;
use crate::names;
use adoption::Adoption;
pub(crate) use annotations::EXPORTER_PORT;
pub(crate) use annotations::SETTINGS;
pub use annotations::{Repoint, SlicePort};
pub(crate) use assigned_user::set_placeholder_uid;
pub(crate) use backup::{BOOTSTRAP_CHOICE, CHOICE_KEY};
pub(crate) use backup::{FROM_VOLUME, SCRATCH_VOLUME, SNAPSHOT_PREFIX, VOLUME as REPOSITORY_VOLUME, parse_max_age};
pub use data::DataVolume;
pub(crate) use disposal_pod::disposal_pod_spec;
pub(crate) use escape::escape_added;
pub(crate) use facts::default_data_dir;
pub use facts::{Account, Facts, Subject};
pub use images::{KNOWN, KnownImage};
pub(crate) use migration::{FIRST_MEMBER_ID, SECRET as SOURCE_SECRET};
pub use notifications::{NotificationFormat, NotificationTarget};
pub use options::Options;
pub use refusal::Refusal;
pub(crate) use resources::{parse_bytes, parse_millionths};
pub(crate) use server_tls::SECRET as TLS_SECRET;
pub(crate) use sidecars::RESTORE as RESTORE_CONTAINER;
pub(crate) use snapshot::verifier_pod;
pub use template::first_pod;
pub(crate) use user::PREFER_OWN;

/// The result of injecting a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct Injection {
    /// Empty if the pod is already fully injected.
    pub patch: json_patch::Patch,
    /// Admission warnings for the pod's creator.
    pub warnings: Vec<String>,
}

/// Decides what to change in `pod`.
pub fn inject(pod: &Value, known: &[KnownImage], options: &Options) -> Result<Injection, Refusal> {
    let mut typed: Pod = serde_json::from_value(pod.clone()).map_err(|error| Refusal::Unreadable(error.to_string()))?;
    if options.assigns_users {
        typed.spec.as_mut().into_iter().for_each(set_placeholder_uid);
    }
    let spec = typed.spec.as_ref().ok_or_else(|| Refusal::Unreadable("it has no spec".to_owned()))?;
    if adoption::undoes_adoption(spec) {
        return Ok(Injection { patch: json_patch::Patch(Vec::new()), warnings: Vec::new() });
    }
    if write::is_injected(spec) {
        let mut changed = pod.clone();
        write::finalize(&mut changed["spec"]);
        return Ok(Injection { patch: json_patch::diff(pod, &changed), warnings: Vec::new() });
    }
    let owner = owning_stateful_set(&typed).ok_or(Refusal::NotOfStatefulSet)?;
    let empty = BTreeMap::new();
    let labels = typed.metadata.labels.as_ref().unwrap_or(&empty);
    let annotations = typed.metadata.annotations.as_ref().unwrap_or(&empty);
    let (subject, mut changed) = (Subject { owner, labels, annotations, spec, claims: &[] }, pod.clone());
    let warnings = if names::is_witness(labels) {
        witness::write(&mut changed, subject, options)?;
        Vec::new()
    } else {
        inject_member(&mut changed, subject, known, options)?
    };
    escape_added(&mut changed["spec"], &pod["spec"]);
    if options.assigns_users {
        assigned_user::clear_placeholder_uid(&mut changed["spec"]);
    }
    Ok(Injection { patch: json_patch::diff(pod, &changed), warnings })
}

/// Injects a database member's pod, and returns the admission warnings.
fn inject_member(pod: &mut Value, subject: Subject<'_>, known: &[KnownImage], options: &Options) -> Result<Vec<String>, Refusal> {
    // Check for names that Regent reserves before analyzing the pod. A container left from an earlier injection would otherwise
    // be reported as a port conflict.
    write::check_names(subject.spec)?;
    let facts = Facts::of(subject, known)?;
    if facts.adoption == Some(Adoption::Return) {
        adoption::inject_adoption_undo(pod, &facts, subject.spec, options);
    } else {
        write::write(pod, &facts, subject.spec, options);
    }
    Ok(facts.warnings)
}

/// Whether this pod runs, or is about to run, a database without Regent.
#[must_use]
pub fn runs_unmanaged(pod: &Pod) -> bool {
    // Ignore pods of other controllers, such as backup Jobs. Orphans count, because they may come from a deleted StatefulSet.
    let other_owner = controller_owner(pod).is_some_and(|owner| owner.kind != "StatefulSet");
    let gates = pod.spec.as_ref().and_then(|spec| spec.scheduling_gates.as_deref()).unwrap_or_default();
    is_active(pod) && gates.is_empty() && !other_owner && !pod.spec.as_ref().is_some_and(write::is_injected)
}

/// Whether this pod runs, or is about to run, a member of a Regent cluster.
#[must_use]
pub fn runs_member(pod: &Pod) -> bool {
    is_active(pod) && pod.spec.as_ref().is_some_and(write::is_injected)
}

fn is_active(pod: &Pod) -> bool {
    let ended = pod.status.as_ref().is_some_and(|status| matches!(status.phase.as_deref(), Some("Failed" | "Succeeded")));
    pod.spec.is_some() && pod.metadata.deletion_timestamp.is_none() && !ended
}

/// The name of the StatefulSet that owns the pod.
fn owning_stateful_set(pod: &Pod) -> Option<&str> {
    controller_owner(pod).filter(|owner| owner.kind == "StatefulSet").map(|owner| owner.name.as_str())
}

fn controller_owner(pod: &Pod) -> Option<&OwnerReference> {
    let owners = pod.metadata.owner_references.as_deref().unwrap_or_default();
    owners.iter().find(|owner| owner.controller == Some(true))
}
