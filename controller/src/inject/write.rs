//! Writes what was decided into the pod's JSON.

use k8s_openapi::api::core::v1::PodSpec;
use regent_core::EngineKind;
use serde_json::{Map, Value, json};

use super::agent;
use super::annotations::SlicePort;
use super::facts::Facts;
use super::older;
use super::options::Options;
use super::refusal::Refusal;
use super::resources;
use super::sidecars;
use super::user::AgentUser;
use super::{move_in, rules};
use crate::names;

/// Least `ndots` by which a member's name is completed to the cluster's domain.
const DOTS: u32 = 4;

/// Whether everything is there already: the supervisor starts the server, and the agent is beside it.
pub(crate) fn is_injected(spec: &PodSpec) -> bool {
    let starts = |command: &[String]| command.first().is_some_and(|word| word == "/regent-bin/regent");
    let supervised = spec.containers.iter().any(|container| container.command.as_deref().is_some_and(starts));
    let always = Some("Always");
    let mut first = spec.init_containers.iter().flatten();
    let agent = first.any(|container| container.name == agent::AGENT && container.restart_policy.as_deref() == always);
    (supervised && agent) || super::witness::is_injected(spec)
}

/// Names of ours that somebody else uses.
pub(crate) fn check_names(spec: &PodSpec) -> Result<(), Refusal> {
    let taken = |what, name: &str| Refusal::NameTaken { what, name: name.to_owned() };
    let ours = [agent::AGENT, agent::INSTALL, agent::FOLDER, agent::HOME];
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        if ours.iter().chain(&sidecars::CONTAINERS).any(|name| *name == container.name) {
            return Err(taken("container", &container.name));
        }
    }
    let ours = [
        agent::BIN,
        agent::RUN,
        agent::DOOR,
        agent::SECRET,
        agent::TOKEN,
        agent::PASSWD,
        rules::VOLUME,
        move_in::VOLUME,
        super::notifications::VOLUME,
    ];
    match spec.volumes.iter().flatten().find(|volume| ours.iter().chain(&sidecars::VOLUMES).any(|name| *name == volume.name)) {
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
    // Nothing is lost with this volume, and else no autoscaler would ever take the node away.
    let losable = match annotations[names::EVICTABLE].as_str() {
        Some(theirs) => format!("{theirs},{}", agent::BIN),
        None => agent::BIN.to_owned(),
    };
    annotations[names::EVICTABLE] = json!(older::losable(losable, facts));
    let written = child(pod, "spec");
    let grace_seconds = spec.termination_grace_period_seconds.unwrap_or(0).max(options.grace_seconds);
    written["terminationGracePeriodSeconds"] = json!(grace_seconds);
    let subdomain = spec.subdomain.clone().filter(|name| !name.is_empty()).unwrap_or_else(|| facts.cluster.peers());
    written["subdomain"] = json!(subdomain);
    if spec.service_account_name.as_deref().unwrap_or_default().is_empty() {
        // What the API server says itself where its own plugin for it is on; the agent's token needs one.
        written["serviceAccountName"] = json!("default");
    }
    complete(written);
    group(child(written, "securityContext"), facts);
    spread(written, spec, facts);
    list(written, "volumes").extend(agent::volumes(facts));
    if written.get("resources").is_some() {
        resources::raise(written, &options.resources);
    }
    let own_raft = spec.volumes.iter().flatten().any(|volume| volume.name == agent::RAFT);
    for container in list(written, "containers") {
        cover(container, facts, own_raft);
    }
    database(&mut written["containers"][facts.container], facts, spec.automount_service_account_token == Some(true));
    let first = list(written, "initContainers");
    prepare(first, agent::install(facts, options, own_raft), facts, own_raft);
    first.push(agent::agent(facts, options, &agent::PodContext { subdomain, grace_seconds }, own_raft));
    older::show(written, facts);
    sidecars::add(written, facts);
    older::add(written, facts);
}

/// Adds what ends before the agent starts: what brings the binary, and the agent's folder to whoever is to have it.
fn prepare(first: &mut Vec<Value>, install: Value, facts: &Facts, own_raft: bool) {
    // What prepares the volume, and ends, sees everything; what runs on does not.
    let sidecars = first.iter_mut().enumerate().filter(|(_, container)| container["restartPolicy"] == "Always");
    let covered: Vec<usize> = sidecars.filter_map(|(place, one)| cover(one, facts, own_raft).then_some(place)).collect();
    let place = covered.first().copied().unwrap_or(first.len());
    let owns = matches!(facts.agent_user, AgentUser::Own { .. });
    // What a sidecar has in the folder's place goes with the folder that was there when it started: the owner changes before that, if it can.
    let is_early = owns && !covered.is_empty() && is_settled(&first[place..], facts);
    let folder = (!covered.is_empty()).then(|| agent::folder(&install, facts, is_early));
    let home = agent::home(&install, facts, own_raft, is_early);
    let (opens, takes, late) = match (owns, is_early) {
        (false, _) => (home, None, None),
        (true, true) => (None, home, None),
        (true, false) => (None, None, home),
    };
    first.splice(place..place, opens.into_iter().chain(folder).chain(takes));
    // Last: the user's own init containers may have to prepare the volume, and the agent ends first of the sidecars.
    first.push(install);
    first.extend(late);
}

/// Whether nobody needs the volume as it was before the agent starts: neither what founds a cluster, nor one of `later` that ends.
fn is_settled(later: &[Value], facts: &Facts) -> bool {
    let has_volume = |container: &Value| {
        let mut mounts = container["volumeMounts"].as_array().into_iter().flatten();
        mounts.any(|mount| mount["name"] == facts.data.volume.as_str())
    };
    let prepares = |container: &Value| container["restartPolicy"] != "Always" && has_volume(container);
    facts.backups.origin.is_none() && facts.adoption.is_none() && !later.iter().any(prepares)
}

/// What is looked at again when others have changed an injected pod: it need not wait for Regent, and finds its peers.
pub(crate) fn complete(spec: &mut Value) {
    if let Some(Value::Array(gates)) = spec.get_mut("schedulingGates") {
        gates.retain(|gate| gate["name"] != names::GATE);
    }
    resolve(child(spec, "dnsConfig"));
}

/// Lays something on the agent's folder wherever `container` sees it; returns whether it does.
fn cover(container: &mut Value, facts: &Facts, own_raft: bool) -> bool {
    let Some(mounts) = container.get_mut("volumeMounts").and_then(Value::as_array_mut) else { return false };
    let covers = agent::covers(facts, mounts, own_raft);
    let any = !covers.is_empty();
    mounts.extend(covers);
    any
}

/// `has_token`: people have asked for the account's token, in so many words.
fn database(container: &mut Value, facts: &Facts, has_token: bool) {
    container["command"] = agent::supervise(facts);
    if let Some(fields) = container.as_object_mut() {
        // The supervisor alone says when the server stops, and no probe of the server may end the supervisor.
        for field in ["args", "livenessProbe", "readinessProbe", "startupProbe", "lifecycle"] {
            fields.remove(field);
        }
    }
    let mounts = list(container, "volumeMounts");
    // Whoever runs code there could lead all clients elsewhere. With no mount at all Kubernetes would add its own again.
    mounts.iter_mut().filter(|mount| !has_token && is_token(mount)).for_each(|mount| *mount = agent::token(agent::BIN));
    let taken: Vec<Value> = mounts.iter().map(|mount| mount["mountPath"].clone()).collect();
    // Somebody may have given the user a name already.
    let ours = agent::database_mounts(facts);
    mounts.extend(ours.into_iter().filter(|mount| mount["name"] != agent::PASSWD || !taken.contains(&mount["mountPath"])));
    if let Value::Object(context) = child(container, "securityContext") {
        agent::restrict(context, facts);
    }
}

/// The one that Kubernetes mounts of itself.
fn is_token(mount: &Value) -> bool {
    mount["mountPath"] == agent::TOKEN_DIR && mount["name"].as_str().is_some_and(|name| name.starts_with("kube-api-access-"))
}

/// The volumes belong to the server's group, and their modes are left alone once they are right: PostgreSQL refuses a data
/// directory that its group may write.
fn group(context: &mut Value, facts: &Facts) {
    let Value::Object(context) = context else { return };
    let gid = facts.account.gid.unwrap_or(facts.account.uid);
    context.entry("fsGroup").or_insert_with(|| json!(gid));
    let policy = context.entry("fsGroupChangePolicy").or_insert(Value::Null);
    // The server would start once, and never again after the pod's first restart.
    if policy.is_null() || facts.engine == EngineKind::Postgres && *policy == "Always" {
        *policy = json!("OnRootMismatch");
    }
}

/// Members go to different nodes where there are some, unless the user has a rule of their own.
fn spread(written: &mut Value, spec: &PodSpec, facts: &Facts) {
    let own = spec.topology_spread_constraints.as_ref().is_some_and(|rules| !rules.is_empty());
    let apart = spec.affinity.as_ref().is_some_and(|affinity| affinity.pod_anti_affinity.is_some());
    if own || apart {
        return;
    }
    written["topologySpreadConstraints"] = json!([{
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": { "matchLabels": { names::CLUSTER: facts.cluster.as_str() } },
    }]);
}

/// A lookup that was sent to a DNS server on a lost node is repeated after a second instead of five: replicas look the new primary
/// up while nobody knows yet that the node is gone. What the user says stays.
fn resolve(dns: &mut Value) {
    let options = list(dns, "options");
    for (name, value) in [("timeout", "1"), ("attempts", "5")] {
        if !options.iter().any(|option| option["name"] == name) {
            options.push(json!({ "name": name, "value": value }));
        }
    }
    // A member's name, `pod.service.namespace.svc`, has three dots: with fewer here the agent's C library completes it no more.
    let short = |option: &&mut Value| {
        let dots = option["value"].as_str().and_then(|value| value.parse::<u32>().ok());
        option["name"] == "ndots" && dots.is_none_or(|dots| dots < DOTS)
    };
    options.iter_mut().filter(short).for_each(|option| option["value"] = json!(DOTS.to_string()));
}

/// The object under `name`, made if it is missing or null.
fn child<'v>(parent: &'v mut Value, name: &str) -> &'v mut Value {
    let child = &mut parent[name];
    if child.is_null() {
        *child = Value::Object(Map::new());
    }
    child
}

/// The list under `name`, made if it is missing or null.
pub(super) fn list<'v>(parent: &'v mut Value, name: &str) -> &'v mut Vec<Value> {
    let list = &mut parent[name];
    if !list.is_array() {
        *list = Value::Array(Vec::new());
    }
    list.as_array_mut().expect("made a list above")
}
