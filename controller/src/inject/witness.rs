//! Turns the placeholder container of a witness pod into an agent without a database server.
//!
//! A witness has its own StatefulSet, `NAME-witness`, because all pods of one StatefulSet get the same volume size.

use k8s_openapi::api::core::v1::PodSpec;
use regent_core::pod_env;
use serde_json::{Value, json};

use super::agent::{self, AGENT, RAFT_VOLUME, SECRET_DIR, SECRET_VOLUME, STATE_DIR, TOKEN_VOLUME};
use super::annotations::Annotations;
use super::facts::Subject;
use super::variables::InheritedVariables;
use super::write::{ensure_array, finalize};
use super::{Options, Refusal, notifications, user};
use crate::names::{self, ClusterName};

/// The environment variable that makes an agent a witness. It is read in `regent_node::pod`.
const WITNESS_ENV_VAR: &str = "REGENT_WITNESS";

/// Whether the placeholder container has already been replaced by the witness agent.
pub(super) fn is_injected(spec: &PodSpec) -> bool {
    spec.containers.iter().flat_map(|container| container.env.iter().flatten()).any(|variable| variable.name == WITNESS_ENV_VAR)
}

/// Injects the witness agent into `pod`, which is the JSON of `subject`.
pub(super) fn write(pod: &mut Value, subject: Subject<'_>, options: &Options) -> Result<(), Refusal> {
    let (cluster, index) = check(subject, pod["metadata"]["name"].as_str().unwrap_or_default())?;
    let annotations = Annotations::parse(subject.annotations)?;
    let vars = variables(&cluster, &annotations)?;
    pod["metadata"]["labels"][names::CLUSTER] = json!(cluster.as_str());
    pod["metadata"]["annotations"][names::INJECTED_BY] = json!(options.version);

    let spec = &mut pod["spec"];
    let user = subject.spec.security_context.as_ref().and_then(|pod| pod.run_as_user).unwrap_or(user::AGENT_UID);
    let mut agent = agent::container(options, &vars.env, &vars.mounts, &agent::restricted_context(user));
    let placeholder = &mut spec["containers"][index];
    if placeholder["resources"].as_object().is_some_and(|resources| !resources.is_empty()) {
        agent["resources"] = placeholder["resources"].take();
    }
    *placeholder = agent;
    ensure_array(spec, "volumes")
        .extend(agent::credential_volumes(&cluster).into_iter().chain(notifications::volume(&annotations.notifications)));
    spec["subdomain"] = json!(cluster.peers());
    if spec["securityContext"]["fsGroup"].is_null() {
        spec["securityContext"]["fsGroup"] = json!(user);
    }
    // Keep the witness off the members' nodes, where one failure would take two of the three votes. A third member is exempt,
    // because it replaces the witness and may need its node.
    let third = format!("{}-2", subject.owner.trim_end_matches(names::WITNESS_SUFFIX));
    let anti_affinity = json!({
        "topologyKey": "kubernetes.io/hostname",
        "labelSelector": {
            "matchLabels": { names::CLUSTER: cluster.as_str() },
            "matchExpressions": [{ "key": "statefulset.kubernetes.io/pod-name", "operator": "NotIn", "values": [third] }],
        },
    });
    ensure_array(&mut spec["affinity"]["podAntiAffinity"], "requiredDuringSchedulingIgnoredDuringExecution").push(anti_affinity);
    finalize(spec);
    Ok(())
}

/// Validates a witness pod. Returns the cluster name and the placeholder container's index.
fn check(Subject { owner, labels, spec, .. }: Subject<'_>, pod: &str) -> Result<(ClusterName, usize), Refusal> {
    let members = owner.strip_suffix(names::WITNESS_SUFFIX);
    let members = members.ok_or(Refusal::Witness("the name of the database's StatefulSet followed by -witness"))?;
    let index = spec.containers.iter().position(|container| container.name == AGENT);
    let index = index.ok_or(Refusal::Witness("the placeholder container {name: regent-agent, image: auto}"))?;
    if pod != format!("{owner}-0") {
        return Err(Refusal::Witness("replicas: 1"));
    }
    if !spec.volumes.iter().flatten().any(|volume| volume.name == RAFT_VOLUME && volume.persistent_volume_claim.is_some()) {
        return Err(Refusal::Witness("a volumeClaimTemplate named regent-raft, because its vote must survive a restart"));
    }
    if spec.host_network == Some(true) {
        return Err(Refusal::HostNetwork);
    }
    Ok((ClusterName::parse(labels.get(names::CLUSTER).map_or(members, String::as_str))?, index))
}

fn variables(cluster: &ClusterName, annotations: &Annotations) -> Result<InheritedVariables, Refusal> {
    let engine = annotations.engine.ok_or(Refusal::Witness("the annotation regent.dev/engine: mysql, mariadb or postgres"))?;
    annotations.check_settings(engine)?;
    let mut vars = InheritedVariables::default();
    notifications::configure(&mut vars, &annotations.notifications);
    let mut values = vec![
        (WITNESS_ENV_VAR, true.to_string()),
        (pod_env::CLUSTER, cluster.to_string()),
        (pod_env::ENGINE, engine.to_string()),
        (pod_env::SUBDOMAIN, cluster.peers()),
        (pod_env::TOKEN_NEEDS_TLS, (!annotations.allows_plaintext_token).to_string()),
        ("REGENTCTL_TOKEN_FILE", format!("{SECRET_DIR}/token")),
        ("REGENT_LOG_FORMAT", "json".to_owned()),
    ];
    values.extend(annotations.cluster_settings.clone().map(|settings| (pod_env::SETTINGS, settings)));
    vars.env = agent::environment(values, &vars.env);
    vars.mounts.extend([
        json!({ "name": RAFT_VOLUME, "mountPath": STATE_DIR }),
        json!({ "name": SECRET_VOLUME, "mountPath": SECRET_DIR, "readOnly": true }),
        agent::token_mount(TOKEN_VOLUME),
    ]);
    Ok(vars)
}
