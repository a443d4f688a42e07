//! Builds the pod that verifies a volume snapshot, and the init container that runs before a bootstrap from a snapshot. The
//! verification pod copies a member's configuration, but mounts none of the member's data volumes.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use regent_core::pod_env;
use serde_json::{Value, json};

use super::agent::{AGENT, BIN_VOLUME, CHOWN_CONTAINER, INSTALL, MKDIR_CONTAINER, SECRET_VOLUME, STATE_MOUNT};
use super::facts::Facts;
use super::sidecars::{
    COPIED_FIELDS, HELPER_SOCKET, PASSWORDS_VOLUME, REGENT_BINARY, add_env, environment, helper_mount, merge_by_key,
    passwords_volume, replace_env,
};
use super::{escape_added, older_image};
use crate::names;

/// The init container that moves aside the agent directory in a restored snapshot. That directory belongs to the cluster from
/// which the snapshot was taken.
pub(super) const RESET_CONTAINER: &str = "regent-renew";
/// Volume types that hold no database data, so the verification pod may mount them.
const SAFE_VOLUME_TYPES: [&str; 6] = ["emptyDir", "secret", "configMap", "projected", "downwardAPI", "csi"];
/// The fields that helper pods copy from a member's pod spec.
pub(super) const COPIED_POD_FIELDS: [&str; 6] =
    ["serviceAccountName", "securityContext", "imagePullSecrets", "nodeSelector", "tolerations", "runtimeClassName"];

/// The template of the pod that verifies snapshot `id`. `claim` is the spec of its ephemeral volume. Fails if `member` has no
/// agent.
pub(crate) fn verifier_pod(member: &Pod, id: &str, claim: &Value) -> Result<Value, String> {
    let (spec, name) = (json!(member.spec), member.metadata.name.as_deref().unwrap_or_default());
    let list = |field: &str| spec[field].as_array().cloned().unwrap_or_default();
    let supervised = list("containers").into_iter().find(|container| container["command"][0] == REGENT_BINARY);
    let init = |wanted: &str| list("initContainers").into_iter().find(|container| container["name"] == wanted);
    let (Some(database), Some(agent), Some(install)) = (supervised, init(AGENT), init(INSTALL)) else {
        return Err(format!("pod {name} has no agent"));
    };
    let mounts = merge_by_key(&database["volumeMounts"], &agent["volumeMounts"], "mountPath");
    let own_pvc = format!("data-{name}");
    let volumes: Vec<Value> = list("volumes").into_iter().filter_map(|volume| verifier_volume(volume, &own_pvc, claim)).collect();
    let has_volume = |mount: &Value| volumes.iter().any(|volume| volume["name"] == mount["name"]);
    let args = database["command"].as_array().cloned().unwrap_or_default();
    let program: Vec<Value> = args.into_iter().skip_while(|arg| arg != "--").skip(1).collect();
    let mut container = json!({
        "name": "regent-check",
        "command": [REGENT_BINARY, "volume", "--kubernetes", id],
        "env": merge_by_key(&json!([{ "name": "POD_NAME", "value": name }]), &environment(&agent, &database), "name"),
        "volumeMounts": mounts.into_iter().filter_map(|mount| helper_mount(mount, true)).filter(has_volume).collect::<Vec<_>>(),
        "resources": { "requests": { "cpu": "50m", "memory": "128Mi" }, "limits": { "cpu": "1", "memory": "1Gi" } },
        "terminationMessagePolicy": "FallbackToLogsOnError",
    });
    for field in COPIED_FIELDS.iter().filter(|field| !database[**field].is_null()) {
        container[*field] = database[*field].clone();
    }
    replace_env(&mut container, pod_env::SUPERVISOR_SOCKET, HELPER_SOCKET);
    add_env(&mut container, pod_env::SERVER_COMMAND, &json!(program).to_string());
    let older = init(older_image::NAME).map(|older| binary_copier(older, &container["resources"], has_volume));
    let inits: Vec<Value> = [installer(&install)].into_iter().chain(older).collect();
    let mut pod = json!({
        "restartPolicy": "Never",
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "initContainers": inits,
        "containers": [container],
        "volumes": volumes,
    });
    for field in COPIED_POD_FIELDS.iter().filter(|field| !spec[**field].is_null()) {
        pod[*field] = spec[*field].clone();
    }
    escape_added(&mut pod, &spec);
    // Copy only Regent's annotations, which include the `passwd` entries. Others may apply only to the member's network.
    let own = member.metadata.annotations.iter().flatten().filter(|(key, _)| key.starts_with("regent.dev/"));
    let mut annotations: BTreeMap<&str, &str> = own.map(|(key, value)| (key.as_str(), value.as_str())).collect();
    annotations.insert("linkerd.io/inject", "disabled");
    // The verification pod gets no cluster label, because it is not a member.
    let labels = json!({ names::MANAGED_BY: names::REGENT, "sidecar.istio.io/inject": "false" });
    Ok(json!({ "metadata": { "labels": labels, "annotations": annotations }, "spec": pod }))
}

/// Maps a member's volume to the verification pod's, or to `None` to omit it. The PVC `data_claim` becomes an ephemeral volume
/// created from the snapshot. Other data volumes are omitted. So are the API server token and the cluster's CA, because code
/// stored in the data may run in this pod.
fn verifier_volume(volume: Value, data_claim: &str, claim: &Value) -> Option<Value> {
    if volume["persistentVolumeClaim"]["claimName"] == data_claim {
        return Some(json!({ "name": volume["name"], "ephemeral": { "volumeClaimTemplate": { "spec": claim } } }));
    }
    if volume["name"] == SECRET_VOLUME {
        return Some(passwords_volume(&volume["secret"]["secretName"]));
    }
    if volume["name"] == PASSWORDS_VOLUME {
        return None;
    }
    let sources = volume["projected"]["sources"].as_array();
    let has_token = sources.into_iter().flatten().any(|source| !source["serviceAccountToken"].is_null());
    (!has_token && SAFE_VOLUME_TYPES.iter().any(|kind| !volume[*kind].is_null())).then_some(volume)
}

/// Adds [`RESET_CONTAINER`] before the containers that prepare the agent's directory, unless that directory is on a separate
/// volume.
pub(super) fn add_reset_container(spec: &mut Value, facts: &Facts, id: &str) {
    let Some(inits) = spec["initContainers"].as_array_mut() else { return };
    let Some(mut reset) = inits.iter().find(|container| container["name"] == INSTALL).cloned() else { return };
    // The install container's mount of the whole data volume.
    let is_whole = |mount: &&Value| mount["mountPath"] == STATE_MOUNT && mount["name"] == facts.data.volume.as_str();
    let mount = reset["volumeMounts"].as_array().and_then(|mounts| mounts.iter().find(is_whole)).cloned();
    let (Some(mount), Some(sub_path)) = (mount, &facts.data.folder) else { return };
    let parts = [STATE_MOUNT, sub_path, "regent/data"];
    let data: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    let dir = format!("{STATE_MOUNT}/{AGENT}");
    reset["name"] = json!(RESET_CONTAINER);
    reset["command"] = json!(["/regent", "volume", "--kubernetes", "--renews", dir, "--data", data.join("/"), id]);
    reset["volumeMounts"] = json!([mount]);
    let preparers = [MKDIR_CONTAINER, CHOWN_CONTAINER, INSTALL];
    let index = inits.iter().position(|container| preparers.iter().any(|name| container["name"] == *name));
    inits.insert(index.unwrap_or(0), reset);
}

/// The install container, reduced to copying Regent's binary.
fn installer(install: &Value) -> Value {
    let mut installer = install.clone();
    installer["command"] = json!(["/regent", "install", REGENT_BINARY]);
    installer["volumeMounts"] = json!([{ "name": BIN_VOLUME, "mountPath": "/regent-bin" }]);
    installer
}

/// The container that copies an older PostgreSQL version's binaries, limited to the verification pod's volumes and resources.
fn binary_copier(mut older: Value, resources: &Value, has_volume: impl Fn(&Value) -> bool) -> Value {
    if let Some(mounts) = older["volumeMounts"].as_array_mut() {
        mounts.retain(has_volume);
    }
    older["resources"] = resources.clone();
    older
}
