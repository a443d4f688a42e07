//! Adopts an existing database on the volume, or returns it to its original server.

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Value, json};

use super::agent;
use super::facts::Facts;
use super::options::Options;
use super::refusal::Refusal;
use super::review::adds_inject_label;
use super::sidecars;
use super::write;
use crate::names;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Adoption {
    /// Bootstraps the cluster from the existing database.
    Adopt,
    /// Returns the data to the pod's original server, which then runs without Regent.
    Return,
}

/// Parses the annotation [`names::EXISTING_DATA`]. `None` means that the existing data is left untouched.
pub(crate) fn parse(value: &str) -> Result<Option<Adoption>, Refusal> {
    let hint = "use adopt (bootstrap the cluster from the existing database), leave (start an empty database beside it; dump \
        it first) or return (give an adopted database back to its original server)";
    match value {
        "leave" => Ok(None),
        "adopt" => Ok(Some(Adoption::Adopt)),
        "return" => Ok(Some(Adoption::Return)),
        _ => Err(Refusal::BadAnnotation { name: names::EXISTING_DATA, value: value.to_owned(), wanted: hint.to_owned() }),
    }
}

/// Refuses to adopt or return the data of a StatefulSet with more than one replica.
pub(crate) fn replica_count_refusal(request: &Value) -> Option<Refusal> {
    let spec = &request["object"]["spec"];
    let replicas = spec["replicas"].as_i64().unwrap_or(1);
    let mode = match spec["template"]["metadata"]["annotations"][names::EXISTING_DATA].as_str()? {
        // Check only the update that starts the adoption. Scaling up later is safe, because new members clone the data.
        "adopt" if adds_inject_label(request) => "adopt",
        "return" => "return",
        _ => return None,
    };
    (replicas > 1).then_some(Refusal::SeveralServers { wish: mode, replicas })
}

/// Warns that arguments which Regent manages apply only to the original server, not after the adoption.
pub(crate) fn arguments_warning(adoption: Option<Adoption>, managed: &[String]) -> Option<String> {
    (adoption == Some(Adoption::Adopt) && !managed.is_empty()).then(|| {
        format!(
            "the arguments {} are managed by Regent and apply only to the old server: remove them together with the annotation",
            managed.join(", ")
        )
    })
}

/// Whether this pod gives adopted data back to its original server, and then starts that server without Regent.
pub(crate) fn undoes_adoption(spec: &PodSpec) -> bool {
    spec.init_containers.iter().flatten().any(|container| container.name == sidecars::RETURN)
}

/// Adds only the init containers that return the data, and what they need. The user's containers stay unchanged.
pub(crate) fn inject_adoption_undo(pod: &mut Value, facts: &Facts, spec: &PodSpec, options: &Options) {
    let mut member = pod.clone();
    write::write(&mut member, facts, spec, options);
    let mut inits = member["spec"]["initContainers"].as_array().cloned().unwrap_or_default();
    inits.retain(|container| container["name"] != agent::AGENT && container["name"] != sidecars::ARCHIVE);
    pod["metadata"] = member["metadata"].clone();
    let spec = &mut pod["spec"];
    spec["initContainers"] = json!(inits);
    for field in ["volumes", "securityContext", "serviceAccountName", "schedulingGates"] {
        if !member["spec"][field].is_null() {
            spec[field] = member["spec"][field].clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starting_or_undoing_an_adoption_requires_a_single_pod() {
        let set = |label: bool, mode: &str, replicas: i64| {
            let labels = if label { json!({ names::INJECT: names::ENABLED }) } else { json!({}) };
            json!({ "spec": { "replicas": replicas, "template": { "metadata": { "labels": labels, "annotations": { names::EXISTING_DATA: mode } } } } })
        };
        let refused = |old: Value, new: Value| replica_count_refusal(&json!({ "oldObject": old, "object": new })).is_some();
        assert!(refused(set(false, "", 3), set(true, "adopt", 3)) && !refused(set(false, "", 1), set(true, "adopt", 1)));
        assert!(!refused(set(true, "adopt", 1), set(true, "adopt", 3)), "the adoption is complete");
        assert!(
            refused(set(true, "adopt", 3), set(true, "return", 3)) && !refused(set(true, "adopt", 1), set(true, "return", 1))
        );
    }
}
