//! Applies the injection to the pod's JSON.

use k8s_openapi::api::core::v1::PodSpec;
use regent_core::EngineKind;
use serde_json::{Map, Value, json};

use super::agent;
use super::annotations::SlicePort;
use super::facts::Facts;
use super::older_image;
use super::options::Options;
use super::refusal::Refusal;
use super::resources;
use super::sidecars;
use super::user::AgentUser;
use super::{client_rules, migration};
use crate::names;

/// The lowest `ndots` with which a member's name is resolved through the cluster's search domain.
const MIN_NDOTS: u32 = 4;

/// Whether the pod already has the supervisor and the agent sidecar, or is an injected witness.
pub(crate) fn is_injected(spec: &PodSpec) -> bool {
    let is_regent = |command: &[String]| command.first().is_some_and(|word| word == "/regent-bin/regent");
    let supervised = spec.containers.iter().any(|container| container.command.as_deref().is_some_and(is_regent));
    let always = Some("Always");
    let mut inits = spec.init_containers.iter().flatten();
    let agent = inits.any(|container| container.name == agent::AGENT && container.restart_policy.as_deref() == always);
    (supervised && agent) || super::witness::is_injected(spec)
}

/// Refuses a pod that uses one of Regent's container or volume names.
pub(crate) fn check_names(spec: &PodSpec) -> Result<(), Refusal> {
    let taken = |kind, name: &str| Refusal::NameTaken { what: kind, name: name.to_owned() };
    let reserved = [agent::AGENT, agent::INSTALL, agent::MKDIR_CONTAINER, agent::CHOWN_CONTAINER];
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        if reserved.iter().chain(&sidecars::RESERVED_CONTAINERS).any(|name| *name == container.name) {
            return Err(taken("container", &container.name));
        }
    }
    let reserved = [
        agent::BIN_VOLUME,
        agent::RUN_VOLUME,
        agent::CONTROL_VOLUME,
        agent::SECRET_VOLUME,
        agent::TOKEN_VOLUME,
        agent::PASSWD_VOLUME,
        client_rules::VOLUME,
        migration::VOLUME,
        super::notifications::VOLUME,
        super::server_tls::VOLUME,
    ];
    match spec
        .volumes
        .iter()
        .flatten()
        .find(|volume| reserved.iter().chain(&sidecars::RESERVED_VOLUMES).any(|name| *name == volume.name))
    {
        Some(volume) => Err(taken("volume", &volume.name)),
        None => Ok(()),
    }
}

/// Injects the agent and the supervisor into `pod`. `spec` is its parsed pod spec.
pub(crate) fn write(pod: &mut Value, facts: &Facts, spec: &PodSpec, options: &Options) {
    resources::raise_default_cpu_limit(pod, facts.container);
    let routes = facts.slice_port.unwrap_or(options.slice_port) == SlicePort::Router;
    let options = &Options { resources: resources::fit_qos_class(&pod["spec"], &options.resources, routes), ..options.clone() };
    let metadata = ensure_object(pod, "metadata");
    let labels = ensure_object(metadata, "labels");
    labels[names::CLUSTER] = json!(facts.cluster.as_str());
    let annotations = ensure_object(metadata, "annotations");
    for (name, value) in agent::annotations(facts, &options.version) {
        annotations[name] = json!(value);
    }
    // Mark the binary's volume as safe to evict, or the cluster autoscaler would never remove the node.
    let evictable = match annotations[names::EVICTABLE].as_str() {
        Some(existing) => format!("{existing},{}", agent::BIN_VOLUME),
        None => agent::BIN_VOLUME.to_owned(),
    };
    annotations[names::EVICTABLE] = json!(older_image::add_evictable_volume(evictable, facts));
    let out = ensure_object(pod, "spec");
    let grace_seconds = spec.termination_grace_period_seconds.unwrap_or(0).max(options.grace_seconds);
    out["terminationGracePeriodSeconds"] = json!(grace_seconds);
    let subdomain = spec.subdomain.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| facts.cluster.peers());
    out["subdomain"] = json!(subdomain);
    if spec.service_account_name.as_deref().unwrap_or_default().is_empty() {
        // The agent's token needs an account. The ServiceAccount admission plugin, if enabled, sets the same default.
        out["serviceAccountName"] = json!("default");
    }
    finalize(out);
    set_fs_group(ensure_object(out, "securityContext"), facts);
    spread_across_nodes(out, spec, facts);
    ensure_array(out, "volumes").extend(agent::volumes(facts));
    if out.get("resources").is_some() {
        resources::raise_pod_totals(out, &options.resources);
    }
    let has_raft_volume = spec.volumes.iter().flatten().any(|volume| volume.name == agent::RAFT_VOLUME);
    for container in ensure_array(out, "containers") {
        mask_agent_dir(container, facts, has_raft_volume);
    }
    modify_database_container(&mut out["containers"][facts.container], facts, spec.automount_service_account_token == Some(true));
    let inits = ensure_array(out, "initContainers");
    add_init_containers(inits, agent::install_container(facts, options, has_raft_volume), facts, has_raft_volume);
    inits.push(agent::agent_sidecar(facts, options, &agent::PodContext { subdomain, grace_seconds }, has_raft_volume));
    older_image::mount_binaries(out, facts);
    sidecars::add(out, facts);
    older_image::add_init_container(out, facts);
}

/// Adds the init containers that copy the binary and give the agent's directory to its user.
fn add_init_containers(inits: &mut Vec<Value>, install: Value, facts: &Facts, has_raft_volume: bool) {
    // Init containers that prepare the volume see all of it. Sidecars must not see the agent's directory.
    let sidecars = inits.iter_mut().enumerate().filter(|(_, container)| container["restartPolicy"] == "Always");
    let masked: Vec<usize> =
        sidecars.filter_map(|(index, one)| mask_agent_dir(one, facts, has_raft_volume).then_some(index)).collect();
    let index = masked.first().copied().unwrap_or(inits.len());
    let own_user = matches!(facts.agent_user, AgentUser::Separate { .. });
    // The chown replaces the agent's directory and discards the mounts that hide it, so run it before the sidecars if possible.
    let is_early = own_user && !masked.is_empty() && can_chown_early(&inits[index..], facts);
    let mkdir = (!masked.is_empty()).then(|| agent::mkdir_container(&install, facts, is_early));
    let chown = agent::chown_container(&install, facts, has_raft_volume, is_early);
    let (share, early, late) = match (own_user, is_early) {
        (false, _) => (chown, None, None),
        (true, true) => (None, chown, None),
        (true, false) => (None, None, chown),
    };
    inits.splice(index..index, share.into_iter().chain(mkdir).chain(early));
    // The install container follows the user's init containers, because they may prepare the volume. The agent is added after it,
    // because the agent must be the first sidecar to stop.
    inits.push(install);
    inits.extend(late);
}

/// Whether the agent's directory can change owner before the init containers in `later` start. It cannot if the pod has a restore
/// or adoption helper, or if a non-sidecar container in `later` mounts the data volume: those need the volume unchanged.
fn can_chown_early(later: &[Value], facts: &Facts) -> bool {
    let has_volume = |container: &Value| {
        let mut mounts = container["volumeMounts"].as_array().into_iter().flatten();
        mounts.any(|mount| mount["name"] == facts.data.volume.as_str())
    };
    let prepares = |container: &Value| container["restartPolicy"] != "Always" && has_volume(container);
    facts.backups.origin.is_none() && facts.adoption.is_none() && !later.iter().any(prepares)
}

/// Removes the scheduling gate and sets the DNS options. It runs again after other webhooks have changed an injected pod.
pub(crate) fn finalize(spec: &mut Value) {
    if let Some(Value::Array(gates)) = spec.get_mut("schedulingGates") {
        gates.retain(|gate| gate["name"] != names::GATE);
    }
    set_dns_options(ensure_object(spec, "dnsConfig"));
}

/// Hides the agent's directory under another mount wherever `container` could see it. Returns whether it added such a mount.
fn mask_agent_dir(container: &mut Value, facts: &Facts, has_raft_volume: bool) -> bool {
    let Some(mounts) = container.get_mut("volumeMounts").and_then(Value::as_array_mut) else { return false };
    let masks = agent::mask_mounts(facts, mounts, has_raft_volume);
    let any = !masks.is_empty();
    mounts.extend(masks);
    any
}

/// Makes the database container run the supervisor, and adjusts its probes, mounts and security context. `has_token` is true if
/// the user explicitly requested the ServiceAccount token.
fn modify_database_container(container: &mut Value, facts: &Facts, has_token: bool) {
    container["command"] = agent::supervisor_command(facts);
    if let Some(fields) = container.as_object_mut() {
        // Remove probes and hooks: only the supervisor stops the server, and a failed server probe must not kill the supervisor.
        for field in ["args", "livenessProbe", "readinessProbe", "startupProbe", "lifecycle"] {
            fields.remove(field);
        }
    }
    let mounts = ensure_array(container, "volumeMounts");
    // The ServiceAccount token would let this container change the primary Service's endpoint, and so redirect all clients. Mount
    // another volume at its path, or Kubernetes adds the token again.
    mounts
        .iter_mut()
        .filter(|mount| !has_token && is_automounted_token(mount))
        .for_each(|mount| *mount = agent::token_mount(agent::BIN_VOLUME));
    let taken: Vec<Value> = mounts.iter().map(|mount| mount["mountPath"].clone()).collect();
    // Keep the pod's own `passwd` or `group` mount, if it has one.
    let added = agent::database_mounts(facts);
    mounts
        .extend(added.into_iter().filter(|mount| mount["name"] != agent::PASSWD_VOLUME || !taken.contains(&mount["mountPath"])));
    if let Value::Object(context) = ensure_object(container, "securityContext") {
        agent::apply_security_defaults(context, facts);
    }
}

/// Whether this is the token that Kubernetes mounts automatically.
fn is_automounted_token(mount: &Value) -> bool {
    mount["mountPath"] == agent::TOKEN_DIR && mount["name"].as_str().is_some_and(|name| name.starts_with("kube-api-access-"))
}

/// Defaults `fsGroup` to the server's group, and sets `fsGroupChangePolicy` so that the kubelet does not make the files
/// group-writable at each start. PostgreSQL refuses a group-writable data directory.
fn set_fs_group(context: &mut Value, facts: &Facts) {
    let Value::Object(context) = context else { return };
    let gid = facts.account.gid.unwrap_or(facts.account.uid);
    context.entry("fsGroup").or_insert_with(|| json!(gid));
    let policy = context.entry("fsGroupChangePolicy").or_insert(Value::Null);
    // With `Always`, PostgreSQL would not start after the pod's first restart.
    if policy.is_null() || facts.engine == EngineKind::Postgres && *policy == "Always" {
        *policy = json!("OnRootMismatch");
    }
}

/// Spreads members across nodes where possible, unless the user has a placement rule.
fn spread_across_nodes(out: &mut Value, spec: &PodSpec, facts: &Facts) {
    let has_spread = spec.topology_spread_constraints.as_ref().is_some_and(|rules| !rules.is_empty());
    let has_anti_affinity = spec.affinity.as_ref().is_some_and(|affinity| affinity.pod_anti_affinity.is_some());
    if has_spread || has_anti_affinity {
        return;
    }
    out["topologySpreadConstraints"] = json!([{
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": { "matchLabels": { names::CLUSTER: facts.cluster.as_str() } },
    }]);
}

/// Sets the pod's resolver to retry a DNS lookup after 1 s instead of 5 s, unless the user chose otherwise. In a failover,
/// replicas must resolve the new primary's name while queries may still go to a DNS server on the lost node.
fn set_dns_options(dns: &mut Value) {
    let options = ensure_array(dns, "options");
    for (name, value) in [("timeout", "1"), ("attempts", "5")] {
        if !options.iter().any(|option| option["name"] == name) {
            options.push(json!({ "name": name, "value": value }));
        }
    }
    // A member's name, `pod.service.namespace.svc`, has three dots. With a lower `ndots`, the agent's libc skips the search
    // domains.
    let is_too_low = |option: &&mut Value| {
        let dots = option["value"].as_str().and_then(|value| value.parse::<u32>().ok());
        option["name"] == "ndots" && dots.is_none_or(|dots| dots < MIN_NDOTS)
    };
    options.iter_mut().filter(is_too_low).for_each(|option| option["value"] = json!(MIN_NDOTS.to_string()));
}

/// The object under `name`, created if it is missing or null.
fn ensure_object<'v>(parent: &'v mut Value, name: &str) -> &'v mut Value {
    let child = &mut parent[name];
    if child.is_null() {
        *child = Value::Object(Map::new());
    }
    child
}

/// The list under `name`, created if it is missing or null.
pub(super) fn ensure_array<'v>(parent: &'v mut Value, name: &str) -> &'v mut Vec<Value> {
    let list = &mut parent[name];
    if !list.is_array() {
        *list = Value::Array(Vec::new());
    }
    list.as_array_mut().expect("made a list above")
}
