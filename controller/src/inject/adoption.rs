//! Adopts an existing database on the volume, or returns it to its original server.

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Value, json};

use super::agent;
use super::facts::Facts;
use super::options::Options;
use super::refusal::Refusal;
use super::review::joins;
use super::sidecars;
use super::write;
use crate::names;

/// What becomes of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Adoption {
    /// The cluster is founded upon it.
    Adopt,
    /// The pod's own server gets it back, and runs without Regent.
    Return,
}

/// The annotation [`names::EXISTING_DATA`]; `None`: it is left where it is.
pub(crate) fn read(value: &str) -> Result<Option<Adoption>, Refusal> {
    let wanted = "use adopt (bootstrap the cluster from the existing database), leave (start an empty database beside it; dump \
        it first) or return (give an adopted database back to its original server)";
    match value {
        "leave" => Ok(None),
        "adopt" => Ok(Some(Adoption::Adopt)),
        "return" => Ok(Some(Adoption::Return)),
        _ => Err(Refusal::BadAnnotation { name: names::EXISTING_DATA, value: value.to_owned(), wanted: wanted.to_owned() }),
    }
}

/// Why a StatefulSet with this many pods cannot have its wish.
pub(crate) fn of_several(request: &Value) -> Option<Refusal> {
    let spec = &request["object"]["spec"];
    let replicas = spec["replicas"].as_i64().unwrap_or(1);
    let wish = match spec["template"]["metadata"]["annotations"][names::EXISTING_DATA].as_str()? {
        // Once it is adopted, others copy it.
        "adopt" if joins(request) => "adopt",
        "return" => "return",
        _ => return None,
    };
    (replicas > 1).then_some(Refusal::SeveralServers { wish, replicas })
}

/// What is said of arguments that only the old server gets.
pub(crate) fn of_owned(adoption: Option<Adoption>, owned: &[String]) -> Option<String> {
    (adoption == Some(Adoption::Adopt) && !owned.is_empty()).then(|| {
        format!(
            "the arguments {} are managed by Regent and apply only to the old server: remove them together with the annotation",
            owned.join(", ")
        )
    })
}

/// Whether the data go back in this pod, and its own server starts afterwards.
pub(crate) fn is_given_back(spec: &PodSpec) -> bool {
    spec.init_containers.iter().flatten().any(|container| container.name == sidecars::RETURN)
}

/// The pod stays as its owner wrote it, but for what brings the data back before its server starts.
pub(crate) fn give_back(pod: &mut Value, facts: &Facts, spec: &PodSpec, options: &Options) {
    let mut member = pod.clone();
    write::write(&mut member, facts, spec, options);
    let mut first = member["spec"]["initContainers"].as_array().cloned().unwrap_or_default();
    first.retain(|container| container["name"] != agent::AGENT && container["name"] != sidecars::ARCHIVE);
    pod["metadata"] = member["metadata"].clone();
    let spec = &mut pod["spec"];
    spec["initContainers"] = json!(first);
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
    fn one_server_is_adopted_and_more_members_come_afterwards() {
        let set = |label: bool, wish: &str, replicas: i64| {
            let labels = if label { json!({ names::INJECT: names::ENABLED }) } else { json!({}) };
            json!({ "spec": { "replicas": replicas, "template": { "metadata": { "labels": labels, "annotations": { names::EXISTING_DATA: wish } } } } })
        };
        let several = |old: Value, new: Value| of_several(&json!({ "oldObject": old, "object": new })).is_some();
        assert!(several(set(false, "", 3), set(true, "adopt", 3)) && !several(set(false, "", 1), set(true, "adopt", 1)));
        assert!(!several(set(true, "adopt", 1), set(true, "adopt", 3)), "it is a cluster by now");
        assert!(
            several(set(true, "adopt", 3), set(true, "return", 3)) && !several(set(true, "adopt", 1), set(true, "return", 1))
        );
    }
}
