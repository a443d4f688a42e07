//! Builds the JSON of the injected containers, volumes and security contexts.

use regent_core::{EngineKind, pod_env};
use regent_journal::watch::BackupPlan;
use serde_json::{Map, Value, json};

use super::adoption::Adoption;
use super::facts::Facts;
use super::options::Options;
use super::user::AgentUser;
use super::{client_rules, migration, notifications, server_tls};
use crate::names::{self, ClusterName};

/// The agent's container.
pub(crate) const AGENT: &str = "regent-agent";
/// The init container that copies Regent's binary into the pod.
pub(crate) const INSTALL: &str = "regent-install";
/// The container that creates the agent's directory before a user's sidecar mounts the volume.
pub(crate) const MKDIR_CONTAINER: &str = "regent-folder";
/// The container that changes the owner of the agent's directory.
pub(crate) const CHOWN_CONTAINER: &str = "regent-home";
/// Volume with Regent's binary.
pub(crate) const BIN_VOLUME: &str = "regent-bin";
/// Volume with the server's sockets.
pub(crate) const RUN_VOLUME: &str = "regent-run";
/// Volume with the supervisor's socket. A container that mounts it could impersonate the agent.
pub(crate) const CONTROL_VOLUME: &str = "regent-door";
/// Volume with the cluster's Secret.
pub(crate) const SECRET_VOLUME: &str = "regent-secret";
/// Volume with the token for the API server.
pub(crate) const TOKEN_VOLUME: &str = "regent-token";
/// Volume with `passwd` and `group` entries for the database's user, if the image has none.
pub(crate) const PASSWD_VOLUME: &str = "regent-passwd";
/// An optional user-provided volume for the Raft log, which otherwise is in a directory of the data volume.
pub(crate) const RAFT_VOLUME: &str = "regent-raft";
/// Annotations that become the files of [`PASSWD_VOLUME`].
const PASSWD_ANNOTATION: &str = "regent.dev/passwd";
const GROUP_ANNOTATION: &str = "regent.dev/group";

const CONTROL_DIR: &str = "/run/regent-door";
const SUPERVISOR_SOCKET: &str = "/run/regent-door/supervisor.sock";
const RUN_DIR: &str = "/run/regent/db";
pub(crate) const STATE_DIR: &str = "/var/lib/regent";
/// The subdirectory for files that the agent shares with the backup archiver. The archiver's container sees no other part of the
/// agent's directory.
pub(crate) const EXCHANGE_SUBDIR: &str = "exchange";
pub(super) const SECRET_DIR: &str = "/etc/regent/secret";
/// Kubernetes mounts the ServiceAccount token here in every container that has no other mount at this path.
pub(crate) const TOKEN_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// Where [`install_container`] mounts the data volume to detect an existing database.
const DATA_MOUNT: &str = "/volume";
/// Where [`install_container`] mounts the whole volume to create the agent's directory.
pub(super) const STATE_MOUNT: &str = "/state";
/// Succeeds once the API and the Raft store are open, and while the agent's event loop runs.
const PROBE_PATH: &str = "/liveness";
/// Seconds from a failed probe to SIGKILL.
const PROBE_GRACE_S: u32 = 10;

/// Values of the injected pod that are passed to the agent.
pub(crate) struct PodContext {
    /// Name of the headless Service.
    pub(crate) subdomain: String,
    /// From the pod's deletion to SIGKILL.
    pub(crate) grace_seconds: i64,
}

/// The database container's command: the supervisor, followed by the server command.
pub(crate) fn supervisor_command(facts: &Facts) -> Value {
    let (data, agent) = (data_dir(facts), agent_uid(facts).map(|user| user.to_string()));
    let mut args =
        vec!["/regent-bin/regent", "supervise", "--socket", SUPERVISOR_SOCKET, "--data-dir", &data, "--run-dir", RUN_DIR];
    args.extend(agent.iter().flat_map(|user| ["--agent", user]));
    args.push("--");
    args.extend(facts.program.iter().map(String::as_str));
    json!(args)
}

/// The mounts that are added to the database container.
pub(crate) fn database_mounts(facts: &Facts) -> Vec<Value> {
    let mut mounts = vec![
        json!({ "name": BIN_VOLUME, "mountPath": "/regent-bin", "readOnly": true }),
        json!({ "name": RUN_VOLUME, "mountPath": "/run/regent" }),
        json!({ "name": CONTROL_VOLUME, "mountPath": CONTROL_DIR }),
    ];
    mounts.extend(facts.tls_secret.as_ref().map(|_| server_tls::mount()));
    if facts.nameless {
        // The image has no name for this UID, so replace its /etc/passwd and /etc/group.
        let file =
            |name: &str| json!({ "name": PASSWD_VOLUME, "mountPath": format!("/etc/{name}"), "subPath": name, "readOnly": true });
        mounts.extend(["passwd", "group"].map(file));
    }
    mounts
}

/// Mounts that hide the agent's directory wherever `mounts` expose the whole data volume. This protects the Raft state, because a
/// container cannot rename or remove a mount.
pub(crate) fn mask_mounts(facts: &Facts, mounts: &[Value], has_raft_volume: bool) -> Vec<Value> {
    let is_whole = |mount: &&Value| {
        let has = |name: &str| mount[name].as_str().is_some_and(|path| !path.is_empty());
        mount["name"] == facts.data.volume.as_str() && !has("subPath") && !has("subPathExpr")
    };
    let paths = mounts.iter().filter(is_whole).filter_map(|mount| mount["mountPath"].as_str()).filter(|_| !has_raft_volume);
    let mask = |path: &str| json!({ "name": BIN_VOLUME, "mountPath": format!("{}/{AGENT}", path.trim_end_matches('/')), "readOnly": true });
    paths.map(mask).collect()
}

/// The mount at [`TOKEN_DIR`]. `volume` is [`TOKEN_VOLUME`], or [`BIN_VOLUME`] to withhold the token.
pub(crate) fn token_mount(volume: &str) -> Value {
    json!({ "name": volume, "mountPath": TOKEN_DIR, "readOnly": true })
}

/// Annotations that the pod gets.
pub(crate) fn annotations(facts: &Facts, version: &str) -> Vec<(&'static str, String)> {
    let mut all = vec![(names::INJECTED_BY, version.to_owned())];
    if facts.nameless {
        let (uid, gid) = (facts.account.uid, facts.account.gid.unwrap_or(0));
        all.push((PASSWD_ANNOTATION, format!("{}:x:{uid}:{gid}::/:/bin/false", facts.engine)));
        all.push((GROUP_ANNOTATION, format!("{}:x:{gid}:", facts.engine)));
    }
    all
}

/// The volumes with the cluster's Secret and the token for the API server.
pub(super) fn credential_volumes(cluster: &ClusterName) -> [Value; 2] {
    [
        // Only the pod's fsGroup can read the keys.
        json!({ "name": SECRET_VOLUME, "secret": { "secretName": cluster.shared(), "defaultMode": 0o440 } }),
        json!({ "name": TOKEN_VOLUME, "projected": { "defaultMode": 0o440, "sources": [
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
        json!({ "name": BIN_VOLUME, "emptyDir": {} }),
        json!({ "name": RUN_VOLUME, "emptyDir": { "medium": "Memory", "sizeLimit": "16Mi" } }),
        json!({ "name": CONTROL_VOLUME, "emptyDir": { "medium": "Memory", "sizeLimit": "1Mi" } }),
    ];
    volumes.extend(credential_volumes(&facts.cluster));
    volumes.extend(facts.client_rules_secret.as_deref().map(client_rules::volume));
    volumes.extend(facts.tls_secret.as_deref().map(server_tls::volume));
    volumes.extend(notifications::volume(&facts.notifications));
    volumes.extend(facts.migration_secret.as_deref().map(migration::volume));
    if facts.nameless {
        let file = |path: &str, annotation: &str| {
            let field = format!("metadata.annotations['{annotation}']");
            json!({ "path": path, "fieldRef": { "apiVersion": "v1", "fieldPath": field } })
        };
        let items = [file("passwd", PASSWD_ANNOTATION), file("group", GROUP_ANNOTATION)];
        volumes.push(json!({ "name": PASSWD_VOLUME, "downwardAPI": { "items": items } }));
    }
    volumes
}

/// The init container that copies Regent's binary. It fails if the volume has an existing database, unless the user has set
/// `regent.dev/existing-data`. A rollout then stops at its first pod, and the other pods keep serving. Without `has_raft_volume`,
/// the container also creates the directory for the Raft log on the data volume. The agent's user must own that directory.
pub(crate) fn install_container(facts: &Facts, options: &Options, has_raft_volume: bool) -> Value {
    let mut command = vec!["/regent", "install"];
    let mut mounts = vec![json!({ "name": BIN_VOLUME, "mountPath": "/regent-bin" })];
    if let Some(dir) = facts.data.folder.as_ref().filter(|_| !facts.leaves_data) {
        command.extend(["--volume", DATA_MOUNT]);
        let mut mount = json!({ "name": facts.data.volume, "mountPath": DATA_MOUNT, "readOnly": true });
        if !dir.is_empty() {
            mount["subPath"] = json!(dir);
        }
        mounts.push(mount);
    }
    // A separate Raft volume needs preparation only if other containers or users share it.
    let uses_exchange = facts.backups.policy.is_some() || facts.adoption == Some(Adoption::Adopt);
    let is_needed = uses_exchange || facts.agent_user != AgentUser::Database;
    let state_dir = match has_raft_volume {
        false => Some((format!("{STATE_MOUNT}/{AGENT}"), facts.data.volume.as_str())),
        true => is_needed.then(|| (STATE_MOUNT.to_owned(), RAFT_VOLUME)),
    };
    if let Some((dir, volume)) = &state_dir {
        command.extend(["--make", dir]);
        // A volume's root cannot change its owner, so a Raft volume only gets group access (`--share`).
        command.extend(facts.agent_user.install_flag().filter(|flag| !has_raft_volume || *flag == "--share"));
        mounts.push(json!({ "name": volume, "mountPath": STATE_MOUNT }));
    }
    command.push("/regent-bin/regent");
    json!({
        "name": INSTALL,
        "image": options.image,
        "imagePullPolicy": options.pull_policy,
        "command": command,
        "volumeMounts": mounts,
        "resources": options.resources,
        "securityContext": member_security_context(facts, facts.account.uid),
        "terminationMessagePolicy": "FallbackToLogsOnError",
    })
}

/// The init container that creates the agent's directory early, so that a mount can hide it from a user's sidecar that starts
/// before `install`. With `detects_data`, it also checks for an existing database. That check must not run before the user's init
/// containers have prepared the volume.
pub(crate) fn mkdir_container(install: &Value, facts: &Facts, detects_data: bool) -> Value {
    let mut container = install.clone();
    container["name"] = json!(MKDIR_CONTAINER);
    if detects_data {
        return container;
    }
    let path = format!("{STATE_MOUNT}/{AGENT}");
    let mut command = vec!["/regent", "install", "--make", &path];
    command.extend(facts.agent_user.install_flag());
    command.push("/regent-bin/regent");
    container["command"] = json!(command);
    container
}

/// The init container that runs as the agent's separate user, if one is needed. It takes ownership of the agent's directory,
/// which `install` has opened to the group (`--share`). If the agent reverts to the database's user, it opens the directory to
/// the group instead, so that `install` can take it over. `is_early`: it runs before the user's sidecars.
pub(crate) fn chown_container(install: &Value, facts: &Facts, has_raft_volume: bool, is_early: bool) -> Option<Value> {
    let dir = if has_raft_volume { STATE_MOUNT.to_owned() } else { format!("{STATE_MOUNT}/{AGENT}") };
    let (user, flag) = match facts.agent_user {
        AgentUser::Separate { user, must_own_dir } if !has_raft_volume => (user, (!must_own_dir).then_some("--or-group")),
        AgentUser::RevertingFrom(user) => (user, Some("--share")),
        AgentUser::Database | AgentUser::Separate { .. } => return None,
    };
    let mut command = vec!["/regent", "folder"];
    command.extend(flag);
    command.extend(is_early.then_some("--early"));
    command.push(&dir);
    let mut container = install.clone();
    container["name"] = json!(CHOWN_CONTAINER);
    container["command"] = json!(command);
    container["securityContext"] = member_security_context(facts, user);
    if let Some(mounts) = container["volumeMounts"].as_array_mut() {
        mounts.retain(|mount| mount["mountPath"] == STATE_MOUNT);
    }
    Some(container)
}

/// The agent's container, as a native sidecar.
pub(crate) fn agent_sidecar(facts: &Facts, options: &Options, pod: &PodContext, has_raft_volume: bool) -> Value {
    let state = match has_raft_volume {
        true => json!({ "name": RAFT_VOLUME, "mountPath": STATE_DIR }),
        false => json!({ "name": facts.data.volume, "mountPath": STATE_DIR, "subPath": AGENT }),
    };
    let mut mounts = vec![
        json!({ "name": RUN_VOLUME, "mountPath": "/run/regent" }),
        json!({ "name": CONTROL_VOLUME, "mountPath": CONTROL_DIR }),
        state,
        json!({ "name": SECRET_VOLUME, "mountPath": SECRET_DIR, "readOnly": true }),
        token_mount(TOKEN_VOLUME),
    ];
    mounts.extend(facts.tls_secret.as_ref().map(|_| server_tls::mount()));
    mounts.extend(facts.inherited_env.mounts.iter().cloned());
    let security = member_security_context(facts, agent_uid(facts).unwrap_or(facts.account.uid));
    let mut agent = container(options, &member_env(facts, options, pod), &mounts, &security);
    agent["restartPolicy"] = json!("Always");
    agent
}

/// The agent's container, of a database member or a witness.
pub(super) fn container(options: &Options, env: &[Value], mounts: &[Value], security: &Value) -> Value {
    let port = |name: &str, port: u16| json!({ "name": name, "containerPort": port, "protocol": "TCP" });
    let probe = |period: u32, timeout: u32, failures: u32| {
        json!({
            "httpGet": { "path": PROBE_PATH, "port": names::API_PORT, "scheme": "HTTP" },
            "periodSeconds": period, "timeoutSeconds": timeout, "failureThreshold": failures, "successThreshold": 1,
        })
    };
    // A hung agent ignores SIGTERM, so shorten the grace period after a failed probe. The pod's long one is meant for switchovers.
    let with_grace = |mut probe: Value| {
        probe["terminationGracePeriodSeconds"] = json!(PROBE_GRACE_S);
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
        "startupProbe": with_grace(probe(1, 2, 120)),
        "readinessProbe": probe(5, 2, 3),
        // Restarting the agent causes no failover, and recovers a stalled event loop.
        "livenessProbe": with_grace(probe(10, 5, 6)),
        "volumeMounts": mounts,
        "resources": options.resources,
        "securityContext": security,
        "terminationMessagePolicy": "FallbackToLogsOnError",
    })
}

fn member_env(facts: &Facts, options: &Options, pod: &PodContext) -> Vec<Value> {
    let slice_port = facts.slice_port.unwrap_or(options.slice_port);
    let mut values: Vec<(&str, String)> = vec![
        (pod_env::CLUSTER, facts.cluster.to_string()),
        (pod_env::ENGINE, facts.engine.to_string()),
        (pod_env::DATA_DIR, data_dir(facts)),
        (pod_env::RUN_DIR, RUN_DIR.to_owned()),
        (pod_env::STATE_DIR, STATE_DIR.to_owned()),
        (pod_env::EXCHANGE_DIR, format!("{STATE_DIR}/{EXCHANGE_SUBDIR}")),
        (pod_env::SECRET_DIR, SECRET_DIR.to_owned()),
        // For `kubectl exec … /regentctl switchover`. Anyone who may exec into the container can read the token anyway.
        ("REGENTCTL_TOKEN_FILE", format!("{SECRET_DIR}/token")),
        (pod_env::SUPERVISOR_SOCKET, SUPERVISOR_SOCKET.to_owned()),
        (pod_env::DB_PORT, facts.port.to_string()),
        (pod_env::SUBDOMAIN, pod.subdomain.clone()),
        (pod_env::GRACE_SECONDS, pod.grace_seconds.to_string()),
        (pod_env::SLICE_PORT, slice_port.as_str().to_owned()),
        (pod_env::REPOINT, facts.repoint.as_str().to_owned()),
        (pod_env::TOKEN_NEEDS_TLS, (!facts.plain_token).to_string()),
        ("REGENT_LOG_FORMAT", "json".to_owned()),
    ];
    if agent_uid(facts).is_some() {
        values.push((pod_env::SUPERVISOR_USER, facts.account.uid.to_string()));
    }
    if facts.engine != EngineKind::Postgres {
        values.push((pod_env::ADMIN_PORT, names::ADMIN_PORT.to_string()));
    }
    if let Some(seconds) = options.proxies_sync_seconds {
        values.push((pod_env::PROXIES_SYNC_SECONDS, seconds.to_string()));
    }
    if let Some(settings) = &facts.settings {
        values.push((pod_env::SETTINGS, settings.clone()));
    }
    values.extend(facts.backups.policy.as_ref().map(|policy| (BackupPlan::VARIABLE, policy.settings.to_string())));
    values.extend(facts.samples_performance.then(|| (pod_env::PERFORMANCE, true.to_string())));
    values.extend(facts.exporter_port.map(|port| (pod_env::EXPORTER_PORT, port.to_string())));
    if let Some(percent) = &facts.verify_percent {
        values.push((pod_env::VERIFY_PERCENT, percent.clone()));
    }
    if !facts.server_settings.is_empty() {
        values.push((pod_env::SERVER_SETTINGS, json!(facts.server_settings).to_string()));
    }
    environment(values, &facts.inherited_env.env)
}

/// Literal values, then the `inherited` entries, then the pod's own fields.
pub(super) fn environment(values: Vec<(&str, String)>, inherited: &[Value]) -> Vec<Value> {
    let mut env: Vec<Value> = values.into_iter().map(|(name, value)| json!({ "name": name, "value": value })).collect();
    env.extend_from_slice(inherited);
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

/// The server's data directory. It is below the mount, so that copies in progress can be stored beside it on the same volume.
fn data_dir(facts: &Facts) -> String {
    format!("{}/regent/data", facts.data.mount)
}

/// The agent's UID, if it differs from the database's.
fn agent_uid(facts: &Facts) -> Option<i64> {
    match facts.agent_user {
        AgentUser::Separate { user, .. } => Some(user),
        AgentUser::Database | AgentUser::RevertingFrom(_) => None,
    }
}

/// A security context that meets the `restricted` Pod Security Standard.
pub(super) fn restricted_context(user: i64) -> Value {
    json!({
        "runAsNonRoot": true,
        "runAsUser": user,
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "capabilities": { "drop": ["ALL"] },
        "seccompProfile": { "type": "RuntimeDefault" },
    })
}

/// [`restricted_context`], with the database's group.
fn member_security_context(facts: &Facts, user: i64) -> Value {
    let mut context = restricted_context(user);
    if let Some(gid) = facts.account.gid {
        context["runAsGroup"] = json!(gid);
    }
    context
}

/// Fills in missing fields of the database container's security context. Existing values stay.
pub(crate) fn apply_security_defaults(context: &mut Map<String, Value>, facts: &Facts) {
    let adds = context.get("capabilities").map(|capabilities| &capabilities["add"]);
    let is_admin =
        adds.and_then(Value::as_array).is_some_and(|adds| adds.iter().any(|add| add == "SYS_ADMIN" || add == "CAP_SYS_ADMIN"));
    // The API server rejects `allowPrivilegeEscalation: false` on a privileged or SYS_ADMIN container, so leave it unset there.
    let escalates = is_admin || context.get("privileged") == Some(&json!(true));
    let mut set_default = |name: &str, value: Value| {
        context.entry(name.to_owned()).or_insert(value);
    };
    if facts.account.set {
        set_default("runAsUser", json!(facts.account.uid));
        if let Some(gid) = facts.account.gid {
            set_default("runAsGroup", json!(gid));
        }
    }
    set_default("runAsNonRoot", json!(true));
    if !escalates {
        set_default("allowPrivilegeEscalation", json!(false));
    }
    set_default("seccompProfile", json!({ "type": "RuntimeDefault" }));
    set_default("capabilities", json!({ "drop": ["ALL"] }));
}
