//! Snapshot support: a verification pod that mirrors the database's pods but shares only their configuration, and a container
//! that runs before a bootstrap from a snapshot.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use regent_core::pod_env;
use serde_json::{Value, json};

use super::agent::{AGENT, BIN, FOLDER, HOME, INSTALL, SECRET, STATE};
use super::facts::Facts;
use super::sidecars::{PASSWORDS, REGENT, SAME, SOCKET, both, environment, instead, passwords, seen, set};
use super::{escape_added, older};
use crate::names;

/// Puts the agent's folder of the other cluster aside.
pub(super) const RENEW: &str = "regent-renew";
/// Volumes that hold no data, so that a copy of the pod may have them.
const PLAIN: [&str; 6] = ["emptyDir", "secret", "configMap", "projected", "downwardAPI", "csi"];
/// What the pod takes over, beside its containers.
pub(super) const PLACE: [&str; 6] =
    ["serviceAccountName", "securityContext", "imagePullSecrets", "nodeSelector", "tolerations", "runtimeClassName"];

/// The template of a pod that tries out the copy which snapshot `id` has given of a volume of `live`'s cluster. `claim` is the
/// specification of the copy's claim; the copy ends with the pod.
///
/// # Errors
/// That pod is none of a member.
pub(crate) fn trial(live: &Pod, id: &str, claim: &Value) -> Result<Value, String> {
    let (spec, name) = (json!(live.spec), live.metadata.name.as_deref().unwrap_or_default());
    let list = |what: &str| spec[what].as_array().cloned().unwrap_or_default();
    let supervised = list("containers").into_iter().find(|container| container["command"][0] == REGENT);
    let first = |wanted: &str| list("initContainers").into_iter().find(|container| container["name"] == wanted);
    let (Some(database), Some(agent), Some(install)) = (supervised, first(AGENT), first(INSTALL)) else {
        return Err(format!("pod {name} has no agent"));
    };
    let mounts = both(&database["volumeMounts"], &agent["volumeMounts"], "mountPath");
    let own = format!("data-{name}");
    let volumes: Vec<Value> = list("volumes").into_iter().filter_map(|volume| kept(volume, &own, claim)).collect();
    let is_there = |mount: &Value| volumes.iter().any(|volume| volume["name"] == mount["name"]);
    let words = database["command"].as_array().cloned().unwrap_or_default();
    let program: Vec<Value> = words.into_iter().skip_while(|word| word != "--").skip(1).collect();
    let mut container = json!({
        "name": "regent-check",
        "command": [REGENT, "volume", "--kubernetes", id],
        "env": both(&json!([{ "name": "POD_NAME", "value": name }]), &environment(&agent, &database), "name"),
        "volumeMounts": mounts.into_iter().filter_map(|mount| seen(mount, true)).filter(is_there).collect::<Vec<_>>(),
        "resources": { "requests": { "cpu": "50m", "memory": "128Mi" }, "limits": { "cpu": "1", "memory": "1Gi" } },
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    for field in SAME.iter().filter(|field| !database[**field].is_null()) {
        container[*field] = database[*field].clone();
    }
    instead(&mut container, pod_env::SUPERVISOR_SOCKET, SOCKET);
    set(&mut container, pod_env::SERVER_COMMAND, &json!(program).to_string());
    let older = first(older::NAME).map(|older| carrier(older, &container["resources"], is_there));
    let prepares: Vec<Value> = [installer(&install)].into_iter().chain(older).collect();
    let mut pod = json!({
        "restartPolicy": "Never",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "initContainers": prepares,
        "containers": [container],
        "volumes": volumes,
    });
    for field in PLACE.iter().filter(|field| !spec[**field].is_null()) {
        pod[*field] = spec[*field].clone();
    }
    escape_added(&mut pod, &spec);
    // The names of the database's user are among them; others may be for that pod's network alone.
    let own = live.metadata.annotations.iter().flatten().filter(|(key, _)| key.starts_with("regent.dev/"));
    let mut annotations: BTreeMap<&str, &str> = own.map(|(key, value)| (key.as_str(), value.as_str())).collect();
    annotations.insert("linkerd.io/inject", "disabled");
    // No label of the cluster's: it is none of its pods.
    let labels = json!({ names::MANAGED_BY: names::REGENT, "sidecar.istio.io/inject": "false" });
    Ok(json!({ "metadata": { "labels": labels, "annotations": annotations }, "spec": pod }))
}

/// In place of the claim `own` comes the copy; other data are left out. Code that lies in the data may run there: so are the token for the API
/// server, and the cluster's CA.
fn kept(volume: Value, own: &str, claim: &Value) -> Option<Value> {
    if volume["persistentVolumeClaim"]["claimName"] == own {
        return Some(json!({ "name": volume["name"], "ephemeral": { "volumeClaimTemplate": { "spec": claim } } }));
    }
    if volume["name"] == SECRET {
        return Some(passwords(&volume["secret"]["secretName"]));
    }
    if volume["name"] == PASSWORDS {
        return None;
    }
    let sources = volume["projected"]["sources"].as_array();
    let opens = sources.into_iter().flatten().any(|source| !source["serviceAccountToken"].is_null());
    (!opens && PLAIN.iter().any(|kind| !volume[*kind].is_null())).then_some(volume)
}

/// Adds the container [`RENEW`] before those that make that folder ready for the agent. Not where it lies on a volume of its own.
pub(super) fn renew(spec: &mut Value, facts: &Facts, id: &str) {
    let Some(first) = spec["initContainers"].as_array_mut() else { return };
    let Some(mut renew) = first.iter().find(|container| container["name"] == INSTALL).cloned() else { return };
    // As that one sees the whole volume.
    let is_whole = |mount: &&Value| mount["mountPath"] == STATE && mount["name"] == facts.data.volume.as_str();
    let mount = renew["volumeMounts"].as_array().and_then(|mounts| mounts.iter().find(is_whole)).cloned();
    let (Some(mount), Some(subfolder)) = (mount, &facts.data.folder) else { return };
    let parts = [STATE, subfolder, "regent/data"];
    let data: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    let folder = format!("{STATE}/{AGENT}");
    renew["name"] = json!(RENEW);
    renew["command"] = json!(["/regent", "volume", "--kubernetes", "--renews", folder, "--data", data.join("/"), id]);
    renew["volumeMounts"] = json!([mount]);
    let ours = [FOLDER, HOME, INSTALL];
    let place = first.iter().position(|container| ours.iter().any(|name| container["name"] == *name));
    first.insert(place.unwrap_or(0), renew);
}

/// Copies the binary, and touches nothing else.
fn installer(install: &Value) -> Value {
    let mut installer = install.clone();
    installer["command"] = json!(["/regent", "install", REGENT]);
    installer["volumeMounts"] = json!([{ "name": BIN, "mountPath": "/regent-bin" }]);
    installer
}

/// Brings the programs for data that the image's own server cannot read. To copy files it needs no more than the check.
fn carrier(mut older: Value, resources: &Value, is_there: impl Fn(&Value) -> bool) -> Value {
    if let Some(mounts) = older["volumeMounts"].as_array_mut() {
        mounts.retain(is_there);
    }
    older["resources"] = resources.clone();
    older
}
