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
    let reserved = [agent::AGENT, agent::INSTALL, agent::MKDIR, agent::CHOWN];
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        if reserved.iter().chain(&sidecars::CONTAINERS).any(|name| *name == container.name) {
            return Err(taken("container", &container.name));
        }
    }
    let reserved = [
        agent::BIN,
        agent::RUN,
        agent::CONTROL,
        agent::SECRET,
        agent::TOKEN,
        agent::PASSWD,
        client_rules::VOLUME,
        migration::VOLUME,
        super::notifications::VOLUME,
    ];
    match spec.volumes.iter().flatten().find(|volume| reserved.iter().chain(&sidecars::VOLUMES).any(|name| *name == volume.name))
    {
        Some(volume) => Err(taken("volume", &volume.name)),
        None => Ok(()),
    }
}

/// Changes `pod`, which is the JSON of `spec`.
pub(crate) fn write(pod: &mut Value, facts: &Facts, spec: &PodSpec, options: &Options) {
    let routes = facts.slice_port.unwrap_or(options.slice_port) == SlicePort::Router;
    let options = &Options { resources: resources::fit(&pod["spec"], &options.resources, routes), ..options.clone() };
    let metadata = child(pod, "metadata");
    let labels = child(metadata, "labels");
    labels[names::CLUSTER] = json!(facts.cluster.as_str());
    let annotations = child(metadata, "annotations");
    for (name, value) in agent::annotations(facts, &options.version) {
        annotations[name] = json!(value);
    }
    // This volume is disposable. Without the annotation, the autoscaler would never remove the node.
    let evictable = match annotations[names::EVICTABLE].as_str() {
        Some(existing) => format!("{existing},{}", agent::BIN),
        None => agent::BIN.to_owned(),
    };
    annotations[names::EVICTABLE] = json!(older_image::evictable(evictable, facts));
    let out = child(pod, "spec");
    let grace_seconds = spec.termination_grace_period_seconds.unwrap_or(0).max(options.grace_seconds);
    out["terminationGracePeriodSeconds"] = json!(grace_seconds);
    let subdomain = spec.subdomain.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| facts.cluster.peers());
    out["subdomain"] = json!(subdomain);
    if spec.service_account_name.as_deref().unwrap_or_default().is_empty() {
        // The agent's token needs an account. The ServiceAccount admission plugin, if enabled, sets the same default.
        out["serviceAccountName"] = json!("default");
    }
    finalize(out);
    set_fs_group(child(out, "securityContext"), facts);
    spread(out, spec, facts);
    list(out, "volumes").extend(agent::volumes(facts));
    if out.get("resources").is_some() {
        resources::raise(out, &options.resources);
    }
    let own_raft = spec.volumes.iter().flatten().any(|volume| volume.name == agent::RAFT);
    for container in list(out, "containers") {
        mask_agent_dir(container, facts, own_raft);
    }
    write_database(&mut out["containers"][facts.container], facts, spec.automount_service_account_token == Some(true));
    let inits = list(out, "initContainers");
    add_init_containers(inits, agent::install(facts, options, own_raft), facts, own_raft);
    inits.push(agent::agent(facts, options, &agent::PodContext { subdomain, grace_seconds }, own_raft));
    older_image::mount(out, facts);
    sidecars::add(out, facts);
    older_image::add(out, facts);
}

/// Adds the init containers that copy the binary and give the agent's directory to its user.
fn add_init_containers(inits: &mut Vec<Value>, install: Value, facts: &Facts, own_raft: bool) {
    // Init containers that prepare the volume see all of it. Sidecars must not see the agent's directory.
    let sidecars = inits.iter_mut().enumerate().filter(|(_, container)| container["restartPolicy"] == "Always");
    let masked: Vec<usize> = sidecars.filter_map(|(index, one)| mask_agent_dir(one, facts, own_raft).then_some(index)).collect();
    let index = masked.first().copied().unwrap_or(inits.len());
    let own_user = matches!(facts.agent_user, AgentUser::Own { .. });
    // The ownership change replaces the directory and discards a sidecar's mask, so it runs before the sidecars if possible.
    let is_early = own_user && !masked.is_empty() && can_chown_early(&inits[index..], facts);
    let mkdir = (!masked.is_empty()).then(|| agent::mkdir(&install, facts, is_early));
    let chown = agent::chown(&install, facts, own_raft, is_early);
    let (share, early, late) = match (own_user, is_early) {
        (false, _) => (chown, None, None),
        (true, true) => (None, chown, None),
        (true, false) => (None, None, chown),
    };
    inits.splice(index..index, share.into_iter().chain(mkdir).chain(early));
    // Last, because the user's init containers may prepare the volume, and the agent must be the first sidecar to stop.
    inits.push(install);
    inits.extend(late);
}

/// Whether neither a bootstrap helper nor a plain init container in `later` needs the volume unchanged.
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
    set_dns_options(child(spec, "dnsConfig"));
}

/// Masks the agent's directory wherever `container` could see it. Returns whether it added a mask.
fn mask_agent_dir(container: &mut Value, facts: &Facts, own_raft: bool) -> bool {
    let Some(mounts) = container.get_mut("volumeMounts").and_then(Value::as_array_mut) else { return false };
    let masks = agent::mask_mounts(facts, mounts, own_raft);
    let any = !masks.is_empty();
    mounts.extend(masks);
    any
}

/// `has_token`: the user explicitly requested the ServiceAccount token.
fn write_database(container: &mut Value, facts: &Facts, has_token: bool) {
    container["command"] = agent::supervise(facts);
    if let Some(fields) = container.as_object_mut() {
        // Only the supervisor stops the server, and a failed server probe must not kill the supervisor.
        for field in ["args", "livenessProbe", "readinessProbe", "startupProbe", "lifecycle"] {
            fields.remove(field);
        }
    }
    let mounts = list(container, "volumeMounts");
    // With the token, code in this container could redirect all clients. Without any mount here, Kubernetes would add it again.
    mounts.iter_mut().filter(|mount| !has_token && is_token(mount)).for_each(|mount| *mount = agent::token_mount(agent::BIN));
    let taken: Vec<Value> = mounts.iter().map(|mount| mount["mountPath"].clone()).collect();
    // The pod may already mount its own `passwd` or `group` file.
    let added = agent::database_mounts(facts);
    mounts.extend(added.into_iter().filter(|mount| mount["name"] != agent::PASSWD || !taken.contains(&mount["mountPath"])));
    if let Value::Object(context) = child(container, "securityContext") {
        agent::restrict(context, facts);
    }
}

/// Whether this is the token that Kubernetes mounts automatically.
fn is_token(mount: &Value) -> bool {
    mount["mountPath"] == agent::TOKEN_DIR && mount["name"].as_str().is_some_and(|name| name.starts_with("kube-api-access-"))
}

/// Gives the volumes to the server's group without resetting their modes at each start. PostgreSQL refuses a group-writable data
/// directory.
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
fn spread(out: &mut Value, spec: &PodSpec, facts: &Facts) {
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

/// Retries a DNS lookup after 1 s instead of 5 s, unless the user chose otherwise. Replicas resolve the new primary before the
/// loss of a node, which may host a DNS server, is detected.
fn set_dns_options(dns: &mut Value) {
    let options = list(dns, "options");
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
fn child<'v>(parent: &'v mut Value, name: &str) -> &'v mut Value {
    let child = &mut parent[name];
    if child.is_null() {
        *child = Value::Object(Map::new());
    }
    child
}

/// The list under `name`, created if it is missing or null.
pub(super) fn list<'v>(parent: &'v mut Value, name: &str) -> &'v mut Vec<Value> {
    let list = &mut parent[name];
    if !list.is_array() {
        *list = Value::Array(Vec::new());
    }
    list.as_array_mut().expect("made a list above")
}
