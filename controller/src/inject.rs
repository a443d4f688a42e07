//! Injects the agent into a pod. A pure function of the pod, the known images and the options.
//!
//! ```text
//!   Pod (JSON) ──► Facts::of ──► write ──► JSON patch        nothing is read twice, nothing is guessed
//!                      └───────► Refusal                     what is missing, and what to add
//! ```
//!
//! The pod is read typed and changed as plain JSON, so that fields of a newer API survive.

mod adoption;
mod agent;
mod annotations;
mod assigned;
mod backup;
mod backup_tuning;
mod command;
mod data;
mod disposer;
mod escape;
mod expansion;
mod facts;
pub mod images;
mod move_in;
mod notifications;
mod older;
mod options;
mod refusal;
mod resources;
pub mod review;
mod rules;
mod sidecars;
mod template;
#[cfg(test)]
mod tests;
mod trial;
mod user;
mod variables;
mod witness;
mod write;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::Value;

use crate::names;
use adoption::Adoption;
pub use annotations::{Repoint, SlicePort};
pub(crate) use assigned::stand_in;
pub(crate) use backup::{FROM_VOLUME, SCRATCH, SNAPSHOT, VOLUME as REPOSITORY_VOLUME, deadline};
pub use data::DataVolume;
pub(crate) use disposer::disposer;
pub(crate) use escape::escape_added;
pub use facts::{Account, Facts, Subject};
pub use images::{KNOWN, KnownImage};
pub use notifications::{NotificationFormat, NotificationTarget};
pub use options::Options;
pub use refusal::Refusal;
pub(crate) use resources::bytes;
pub use template::first_pod;
pub(crate) use trial::trial;
pub(crate) use user::PREFER_OWN;

/// What becomes of a pod.
#[derive(Clone, Debug, PartialEq)]
pub struct Injection {
    /// The change; empty for a pod that has everything.
    pub patch: json_patch::Patch,
    /// For whoever creates the pod.
    pub warnings: Vec<String>,
}

/// Decides what to change in `pod`.
///
/// # Errors
/// See [`Refusal`]; nothing is changed then.
pub fn inject(pod: &Value, known: &[KnownImage], options: &Options) -> Result<Injection, Refusal> {
    let mut typed: Pod = serde_json::from_value(pod.clone()).map_err(|error| Refusal::Unreadable(error.to_string()))?;
    if options.assigns_users {
        typed.spec.as_mut().into_iter().for_each(stand_in);
    }
    let spec = typed.spec.as_ref().ok_or_else(|| Refusal::Unreadable("it has no spec".to_owned()))?;
    if adoption::is_given_back(spec) {
        return Ok(Injection { patch: json_patch::Patch(Vec::new()), warnings: Vec::new() });
    }
    if write::is_injected(spec) {
        let mut changed = pod.clone();
        write::complete(&mut changed["spec"]);
        return Ok(Injection { patch: json_patch::diff(pod, &changed), warnings: Vec::new() });
    }
    let owner = stateful_set(&typed).ok_or(Refusal::NotOfStatefulSet)?;
    let empty = BTreeMap::new();
    let labels = typed.metadata.labels.as_ref().unwrap_or(&empty);
    let annotations = typed.metadata.annotations.as_ref().unwrap_or(&empty);
    let (subject, mut changed) = (Subject { owner, labels, annotations, spec, claims: &[] }, pod.clone());
    let warnings = if names::is_witness(labels) {
        witness::write(&mut changed, subject, options)?;
        Vec::new()
    } else {
        write_member(&mut changed, subject, known, options)?
    };
    escape_added(&mut changed["spec"], &pod["spec"]);
    if options.assigns_users {
        assigned::leave(&mut changed["spec"]);
    }
    Ok(Injection { patch: json_patch::diff(pod, &changed), warnings })
}

/// Returns the warnings.
fn write_member(pod: &mut Value, subject: Subject<'_>, known: &[KnownImage], options: &Options) -> Result<Vec<String>, Refusal> {
    // First: what is left of an injection has our ports, too.
    write::check_names(subject.spec)?;
    let facts = Facts::of(subject, known)?;
    if facts.adoption == Some(Adoption::Return) {
        adoption::give_back(pod, &facts, subject.spec, options);
    } else {
        write::write(pod, &facts, subject.spec, options);
    }
    Ok(facts.warnings)
}

/// Whether a database runs in this pod, or is about to, that Regent knows nothing of.
#[must_use]
pub fn runs_without(pod: &Pod) -> bool {
    // A backup's, say: an old StatefulSet's pods have no controller any more, or another StatefulSet.
    let of_other = controller(pod).is_some_and(|owner| owner.kind != "StatefulSet");
    let gates = pod.spec.as_ref().and_then(|spec| spec.scheduling_gates.as_deref()).unwrap_or_default();
    runs(pod) && gates.is_empty() && !of_other && !pod.spec.as_ref().is_some_and(write::is_injected)
}

/// Whether a member runs in this pod.
#[must_use]
pub fn runs_with(pod: &Pod) -> bool {
    runs(pod) && pod.spec.as_ref().is_some_and(write::is_injected)
}

fn runs(pod: &Pod) -> bool {
    let ended = pod.status.as_ref().is_some_and(|status| matches!(status.phase.as_deref(), Some("Failed" | "Succeeded")));
    pod.spec.is_some() && pod.metadata.deletion_timestamp.is_none() && !ended
}

/// Name of the StatefulSet that made the pod.
fn stateful_set(pod: &Pod) -> Option<&str> {
    controller(pod).filter(|owner| owner.kind == "StatefulSet").map(|owner| owner.name.as_str())
}

fn controller(pod: &Pod) -> Option<&OwnerReference> {
    let owners = pod.metadata.owner_references.as_deref().unwrap_or_default();
    owners.iter().find(|owner| owner.controller == Some(true))
}
