//! The parts that are added: containers, volumes, security contexts, as the API server wants them.

use regent_core::{EngineKind, pod_env};
use regent_journal::watch::BackupPlan;
use serde_json::{Map, Value, json};

use super::adoption::Adoption;
use super::facts::Facts;
use super::options::Options;
use super::user::AgentUser;
use super::{move_in, notifications, rules};
use crate::names::{self, ClusterName};

/// The agent's container.
pub(crate) const AGENT: &str = "regent-agent";
/// The container that copies the binary.
pub(crate) const INSTALL: &str = "regent-install";
/// The container that makes the agent's folder before a sidecar of people's sees it.
pub(crate) const FOLDER: &str = "regent-folder";
/// The container by which the agent's folder changes its owner.
pub(crate) const HOME: &str = "regent-home";
/// Volume with the binary.
pub(crate) const BIN: &str = "regent-bin";
/// Volume with the server's sockets.
pub(crate) const RUN: &str = "regent-run";
/// Volume with the supervisor's: whoever sees it may pass for the agent.
pub(crate) const DOOR: &str = "regent-door";
/// Volume with the cluster's Secret.
pub(crate) const SECRET: &str = "regent-secret";
/// Volume with the token for the API server.
pub(crate) const TOKEN: &str = "regent-token";
/// Volume with a name for the user of the database, where its image has none.
pub(crate) const PASSWD: &str = "regent-passwd";
/// A volume of the user's for the Raft log; else a directory of the data volume is taken.
pub(crate) const RAFT: &str = "regent-raft";
/// Annotations that become the files of [`PASSWD`].
const PASSWD_LINE: &str = "regent.dev/passwd";
const GROUP_LINE: &str = "regent.dev/group";

const DOOR_DIR: &str = "/run/regent-door";
const SOCKET: &str = "/run/regent-door/supervisor.sock";
const RUN_DIR: &str = "/run/regent/db";
pub(crate) const STATE_DIR: &str = "/var/lib/regent";
/// In the agent's folder: what the archive's container sees of it.
pub(crate) const EXCHANGE: &str = "exchange";
pub(super) const SECRET_DIR: &str = "/etc/regent/secret";
/// Where Kubernetes puts an account's token into every container that has nothing there.
pub(crate) const TOKEN_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Where [`install`] has the data volume.
const VOLUME: &str = "/volume";
/// Where it sees the whole volume, to make the agent's folder on it.
pub(super) const STATE: &str = "/state";
/// Answers as soon as the API and the Raft store are open, and while the agent's loop turns.
const ALIVE: &str = "/liveness";
/// From the failure of those questions to SIGKILL.
const HUNG_SECONDS: u32 = 10;

/// What the agent is told of its pod, as injection leaves it.
pub(crate) struct PodContext {
    /// Name of the headless Service.
    pub(crate) subdomain: String,
    /// From the pod's deletion to SIGKILL.
    pub(crate) grace_seconds: i64,
}

/// The database container's command: the supervisor, and behind it the server's program.
pub(crate) fn supervise(facts: &Facts) -> Value {
    let (data, agent) = (data_dir(facts), agents_own(facts).map(|user| user.to_string()));
    let mut words = vec!["/regent-bin/regent", "supervise", "--socket", SOCKET, "--data-dir", &data, "--run-dir", RUN_DIR];
    words.extend(agent.iter().flat_map(|user| ["--agent", user]));
    words.push("--");
    words.extend(facts.program.iter().map(String::as_str));
    json!(words)
}

/// Mounts that the database container gets, beside its own.
pub(crate) fn database_mounts(facts: &Facts) -> Vec<Value> {
    let mut mounts = vec![
        json!({ "name": BIN, "mountPath": "/regent-bin", "readOnly": true }),
        json!({ "name": RUN, "mountPath": "/run/regent" }),
        json!({ "name": DOOR, "mountPath": DOOR_DIR }),
    ];
    if facts.nameless {
        // In place of the image's own.
        let file = |name: &str| json!({ "name": PASSWD, "mountPath": format!("/etc/{name}"), "subPath": name, "readOnly": true });
        mounts.extend(["passwd", "group"].map(file));
    }
    mounts
}

/// Where a container sees the whole volume of the data by its mounts, `theirs`, something else lies on the agent's folder: what members have
/// promised one another is out of its reach, for a mount can be neither renamed nor taken away from inside. `own_raft`: the pod has a volume
/// for the Raft log.
pub(crate) fn covers(facts: &Facts, theirs: &[Value], own_raft: bool) -> Vec<Value> {
    let whole = |mount: &&Value| {
        let part = |name: &str| mount[name].as_str().is_some_and(|path| !path.is_empty());
        mount["name"] == facts.data.volume.as_str() && !part("subPath") && !part("subPathExpr")
    };
    let places = theirs.iter().filter(whole).filter_map(|mount| mount["mountPath"].as_str()).filter(|_| !own_raft);
    let cover =
        |path: &str| json!({ "name": BIN, "mountPath": format!("{}/{AGENT}", path.trim_end_matches('/')), "readOnly": true });
    places.map(cover).collect()
}

/// What a container has at [`TOKEN_DIR`]: [`TOKEN`], or [`BIN`], in which there is none.
pub(crate) fn token(volume: &str) -> Value {
    json!({ "name": volume, "mountPath": TOKEN_DIR, "readOnly": true })
}

/// Annotations that the pod gets.
pub(crate) fn annotations(facts: &Facts, version: &str) -> Vec<(&'static str, String)> {
    let mut all = vec![(names::INJECTED_BY, version.to_owned())];
    if facts.nameless {
        let (uid, gid) = (facts.account.uid, facts.account.gid.unwrap_or(0));
        all.push((PASSWD_LINE, format!("{}:x:{uid}:{gid}::/:/bin/false", facts.engine)));
        all.push((GROUP_LINE, format!("{}:x:{gid}:", facts.engine)));
    }
    all
}

/// The volumes with the cluster's Secret and the token for the API server.
pub(super) fn credentials(cluster: &ClusterName) -> [Value; 2] {
    [
        // Its group is the pod's fsGroup: nobody else reads the keys.
        json!({ "name": SECRET, "secret": { "secretName": cluster.shared(), "defaultMode": 0o440 } }),
        json!({ "name": TOKEN, "projected": { "defaultMode": 0o440, "sources": [
            { "serviceAccountToken": { "path": "token", "expirationSeconds": 3600 } },
            { "configMap": { "name": "kube-root-ca.crt", "items": [{ "key": "ca.crt", "path": "ca.crt" }] } },
            { "downwardAPI": { "items": [
                { "path": "namespace", "fieldRef": { "apiVersion": "v1", "fieldPath": "metadata.namespace" } },
            ] } },
        ] } }),
    ]
}

/// Volumes that the pod gets.
pub(crate) fn volumes(facts: &Facts) -> Vec<Value> {
    let mut volumes = vec![
        json!({ "name": BIN, "emptyDir": {} }),
        json!({ "name": RUN, "emptyDir": { "medium": "Memory", "sizeLimit": "16Mi" } }),
        json!({ "name": DOOR, "emptyDir": { "medium": "Memory", "sizeLimit": "1Mi" } }),
    ];
    volumes.extend(credentials(&facts.cluster));
    volumes.extend(facts.client_rules.as_deref().map(rules::volume));
    volumes.extend(notifications::volume(&facts.notifications));
    volumes.extend(facts.move_in.as_deref().map(move_in::volume));
    if facts.nameless {
        let file = |path: &str, annotation: &str| {
            let field = format!("metadata.annotations['{annotation}']");
            json!({ "path": path, "fieldRef": { "apiVersion": "v1", "fieldPath": field } })
        };
        let items = [file("passwd", PASSWD_LINE), file("group", GROUP_LINE)];
        volumes.push(json!({ "name": PASSWD, "downwardAPI": { "items": items } }));
    }
    volumes
}

/// The container that copies the binary, before the agent. It fails where that would end a database of the user's unasked: a
/// roll-out stops at its first pod then, and the others serve on.
/// `own_raft`: the pod has a volume for the Raft log; else it lies on that of the data, in a folder that the agent's user must own.
pub(crate) fn install(facts: &Facts, options: &Options, own_raft: bool) -> Value {
    let mut command = vec!["/regent", "install"];
    let mut mounts = vec![json!({ "name": BIN, "mountPath": "/regent-bin" })];
    if let Some(folder) = facts.data.folder.as_ref().filter(|_| !facts.leaves_data) {
        command.extend(["--volume", VOLUME]);
        let mut mount = json!({ "name": facts.data.volume, "mountPath": VOLUME, "readOnly": true });
        if !folder.is_empty() {
            mount["subPath"] = json!(folder);
        }
        mounts.push(mount);
    }
    // A volume for the Raft log is all the agent's: there is nothing to make but for others.
    let leaves_word = facts.backups.kept.is_some() || facts.adoption == Some(Adoption::Adopt);
    let is_needed = leaves_word || facts.agent_user != AgentUser::Database;
    let made = match own_raft {
        false => Some((format!("{STATE}/{AGENT}"), facts.data.volume.as_str())),
        true => is_needed.then(|| (STATE.to_owned(), RAFT)),
    };
    if let Some((folder, volume)) = &made {
        command.extend(["--make", folder]);
        // The root of a volume is nobody's to take: there the group is enough.
        command.extend(facts.agent_user.handover().filter(|how| !own_raft || *how == "--share"));
        mounts.push(json!({ "name": volume, "mountPath": STATE }));
    }
    command.push("/regent-bin/regent");
    json!({
        "name": INSTALL,
        "image": options.image,
        "imagePullPolicy": options.pull_policy,
        "command": command,
        "volumeMounts": mounts,
        "resources": options.resources,
        "securityContext": confined(facts, facts.account.uid),
        "terminationMessagePolicy": "FallbackToLogsOnError",
    })
}

/// For a sidecar of people's that runs before `install` and sees the whole volume: what is laid on the agent's folder there needs the folder.
/// The search for a database has to wait until people's own init containers have prepared the volume; `searches`: they have.
pub(crate) fn folder(install: &Value, facts: &Facts, searches: bool) -> Value {
    let mut folder = install.clone();
    folder["name"] = json!(FOLDER);
    if searches {
        return folder;
    }
    let path = format!("{STATE}/{AGENT}");
    let mut command = vec!["/regent", "install", "--make", &path];
    command.extend(facts.agent_user.handover());
    command.push("/regent-bin/regent");
    folder["command"] = json!(command);
    folder
}

/// For the agent's own user: it takes the folder that `install` has shared, or, if it is that no more, shares it itself before. `None`: there
/// is nothing to do. `is_early`: before people's sidecars start.
pub(crate) fn home(install: &Value, facts: &Facts, own_raft: bool, is_early: bool) -> Option<Value> {
    let folder = if own_raft { STATE.to_owned() } else { format!("{STATE}/{AGENT}") };
    let (user, how) = match facts.agent_user {
        AgentUser::Own { user, insists } if !own_raft => (user, (!insists).then_some("--or-group")),
        AgentUser::Former(user) => (user, Some("--share")),
        AgentUser::Database | AgentUser::Own { .. } => return None,
    };
    let mut command = vec!["/regent", "folder"];
    command.extend(how);
    command.extend(is_early.then_some("--early"));
    command.push(&folder);
    let mut home = install.clone();
    home["name"] = json!(HOME);
    home["command"] = json!(command);
    home["securityContext"] = confined(facts, user);
    if let Some(mounts) = home["volumeMounts"].as_array_mut() {
        mounts.retain(|mount| mount["mountPath"] == STATE);
    }
    Some(home)
}

/// The agent, a native sidecar. `own_raft`: the pod has a volume for the Raft log.
pub(crate) fn agent(facts: &Facts, options: &Options, pod: &PodContext, own_raft: bool) -> Value {
    let state = match own_raft {
        true => json!({ "name": RAFT, "mountPath": STATE_DIR }),
        false => json!({ "name": facts.data.volume, "mountPath": STATE_DIR, "subPath": AGENT }),
    };
    let mut mounts = vec![
        json!({ "name": RUN, "mountPath": "/run/regent" }),
        json!({ "name": DOOR, "mountPath": DOOR_DIR }),
        state,
        json!({ "name": SECRET, "mountPath": SECRET_DIR, "readOnly": true }),
        token(TOKEN),
    ];
    mounts.extend(facts.given.mounts.iter().cloned());
    let security = confined(facts, agents_own(facts).unwrap_or(facts.account.uid));
    let mut agent = container(options, &env(facts, options, pod), &mounts, &security);
    agent["restartPolicy"] = json!("Always");
    agent
}

/// The agent's container, of a database member or a witness.
pub(super) fn container(options: &Options, env: &[Value], mounts: &[Value], security: &Value) -> Value {
    let port = |name: &str, port: u16| json!({ "name": name, "containerPort": port, "protocol": "TCP" });
    let probe = |period: u32, timeout: u32, failures: u32| {
        json!({
            "httpGet": { "path": ALIVE, "port": names::API_PORT, "scheme": "HTTP" },
            "periodSeconds": period, "timeoutSeconds": timeout, "failureThreshold": failures, "successThreshold": 1,
        })
    };
    // An agent that hangs does not end when it is asked to: without a grace of its own it would have the pod's, which is for hand-overs.
    let ending = |mut probe: Value| {
        probe["terminationGracePeriodSeconds"] = json!(HUNG_SECONDS);
        probe
    };
    json!({
        "name": AGENT,
        "image": options.image,
        "imagePullPolicy": options.pull_policy,
        "command": ["/regent", "agent", "--kubernetes"],
        "env": env,
        "ports": [
            port("regent-peer", names::PEER_PORT),
            port("regent-api", names::API_PORT),
            port("regent-rw", names::ROUTER_PORT),
            port("regent-ro", names::READ_ROUTER_PORT),
        ],
        "startupProbe": ending(probe(1, 2, 120)),
        "readinessProbe": probe(5, 2, 3),
        // A restart of the agent costs no failover, and cures a loop that stands still.
        "livenessProbe": ending(probe(10, 5, 6)),
        "volumeMounts": mounts,
        "resources": options.resources,
        "securityContext": security,
        "terminationMessagePolicy": "FallbackToLogsOnError",
    })
}

fn env(facts: &Facts, options: &Options, pod: &PodContext) -> Vec<Value> {
    let slice_port = facts.slice_port.unwrap_or(options.slice_port);
    let mut set: Vec<(&str, String)> = vec![
        (pod_env::CLUSTER, facts.cluster.to_string()),
        (pod_env::ENGINE, facts.engine.to_string()),
        (pod_env::DATA_DIR, data_dir(facts)),
        (pod_env::RUN_DIR, RUN_DIR.to_owned()),
        (pod_env::STATE_DIR, STATE_DIR.to_owned()),
        (pod_env::EXCHANGE_DIR, format!("{STATE_DIR}/{EXCHANGE}")),
        (pod_env::SECRET_DIR, SECRET_DIR.to_owned()),
        // For `kubectl exec … /regentctl switchover`: who may do that may read the token anyway.
        ("REGENTCTL_TOKEN_FILE", format!("{SECRET_DIR}/token")),
        (pod_env::SUPERVISOR_SOCKET, SOCKET.to_owned()),
        (pod_env::DB_PORT, facts.port.to_string()),
        (pod_env::SUBDOMAIN, pod.subdomain.clone()),
        (pod_env::GRACE_SECONDS, pod.grace_seconds.to_string()),
        (pod_env::SLICE_PORT, slice_port.as_str().to_owned()),
        (pod_env::REPOINT, facts.repoint.as_str().to_owned()),
        (pod_env::TOKEN_NEEDS_TLS, (!facts.plain_token).to_string()),
        ("REGENT_LOG_FORMAT", "json".to_owned()),
    ];
    if agents_own(facts).is_some() {
        set.push((pod_env::SUPERVISOR_USER, facts.account.uid.to_string()));
    }
    if facts.engine != EngineKind::Postgres {
        set.push((pod_env::ADMIN_PORT, names::ADMIN_PORT.to_string()));
    }
    if let Some(seconds) = options.proxies_sync_seconds {
        set.push((pod_env::PROXIES_SYNC_SECONDS, seconds.to_string()));
    }
    if let Some(settings) = &facts.settings {
        set.push((pod_env::SETTINGS, settings.clone()));
    }
    set.extend(facts.backups.kept.as_ref().map(|kept| (BackupPlan::VARIABLE, kept.plan.to_string())));
    set.extend(facts.performance.then(|| (pod_env::PERFORMANCE, true.to_string())));
    if let Some(percent) = &facts.verify_percent {
        set.push((pod_env::VERIFY_PERCENT, percent.clone()));
    }
    if !facts.server_settings.is_empty() {
        set.push((pod_env::SERVER_SETTINGS, json!(facts.server_settings).to_string()));
    }
    environment(set, &facts.given.env)
}

/// Literal values, then the `given` entries, then the pod's own fields.
pub(super) fn environment(set: Vec<(&str, String)>, given: &[Value]) -> Vec<Value> {
    let mut env: Vec<Value> = set.into_iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
    env.extend_from_slice(given);
    let fields = [
        ("POD_NAME", "metadata.name"),
        ("POD_NAMESPACE", "metadata.namespace"),
        ("POD_UID", "metadata.uid"),
        ("POD_IP", "status.podIP"),
        ("POD_IPS", "status.podIPs"),
        ("NODE_NAME", "spec.nodeName"),
    ];
    for (name, path) in fields {
        env.push(json!({ "name": name, "valueFrom": { "fieldRef": { "apiVersion": "v1", "fieldPath": path } } }));
    }
    env
}

/// Beside it, on the same volume, lie copies in the making.
fn data_dir(facts: &Facts) -> String {
    format!("{}/regent/data", facts.data.mount)
}

/// Its user, if that is another than the database's.
fn agents_own(facts: &Facts) -> Option<i64> {
    match facts.agent_user {
        AgentUser::Own { user, .. } => Some(user),
        AgentUser::Database | AgentUser::Former(_) => None,
    }
}

/// As the restricted Pod Security standard wants it.
pub(super) fn restricted(user: i64) -> Value {
    json!({
        "runAsNonRoot": true,
        "runAsUser": user,
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "capabilities": { "drop": ["ALL"] },
        "seccompProfile": { "type": "RuntimeDefault" },
    })
}

/// The same, in the database's group.
fn confined(facts: &Facts, user: i64) -> Value {
    let mut context = restricted(user);
    if let Some(gid) = facts.account.gid {
        context["runAsGroup"] = json!(gid);
    }
    context
}

/// What the database container's security context lacks: what it says itself stays.
pub(crate) fn restrict(context: &mut Map<String, Value>, facts: &Facts) {
    let adds = context.get("capabilities").map(|capabilities| &capabilities["add"]);
    let is_admin =
        adds.and_then(Value::as_array).is_some_and(|adds| adds.iter().any(|add| add == "SYS_ADMIN" || add == "CAP_SYS_ADMIN"));
    // The API server refuses the pair.
    let escalates = is_admin || context.get("privileged") == Some(&json!(true));
    let mut set = |name: &str, value: Value| {
        context.entry(name.to_owned()).or_insert(value);
    };
    if facts.account.set {
        set("runAsUser", json!(facts.account.uid));
        if let Some(gid) = facts.account.gid {
            set("runAsGroup", json!(gid));
        }
    }
    set("runAsNonRoot", json!(true));
    if !escalates {
        set("allowPrivilegeEscalation", json!(false));
    }
    set("seccompProfile", json!({ "type": "RuntimeDefault" }));
    set("capabilities", json!({ "drop": ["ALL"] }));
}
