//! Helper containers that run the database image: WAL or binlog archiving, base backups, and bootstrap from a backup or existing
//! data. Each helper's memory is accounted separately from the database container's. Only helpers get the credentials of the
//! backup repository.
//!
//! Code stored in the database may run in these helpers as the database's user. So none has the cluster's CA or access to the
//! supervisor. The archiver has no API server access, and sees only the agent's exchange directory, a subdirectory for shared
//! status files.
//!
//! ```text
//!   regent-install ─► regent-restore (exits) ─► regent-home (exits) ─► regent-archive (sidecar) ─► regent-agent, database
//! ```

use regent_core::pod_env;
use serde_json::{Map, Value, json};

use super::adoption::Adoption;
use super::backup::{self, BackupPolicy, BackupRepository, Origin};
use super::facts::Facts;
use super::variables::{OWNER_PASSWORD, READER_PASSWORD};
use super::{agent, migration, notifications, older_image, resources, server_tls, snapshot};

/// Archives the WAL or binlog, and takes base backups.
pub(crate) const ARCHIVE: &str = "regent-archive";
/// Bootstraps the cluster from a backup, once.
pub(crate) const RESTORE: &str = "regent-restore";
/// Bootstraps the cluster from the existing database on the volume, once.
const ADOPT: &str = "regent-adopt";
/// Undoes an adoption.
pub(crate) const RETURN: &str = "regent-return";

pub(crate) const RESERVED_CONTAINERS: [&str; 6] = [ARCHIVE, RESTORE, ADOPT, RETURN, snapshot::RESET_CONTAINER, older_image::NAME];
pub(crate) const RESERVED_VOLUMES: [&str; 7] = [
    CHOICE_VOLUME,
    PASSWORDS_VOLUME,
    "regent-backup-secret",
    "regent-backup-key",
    "regent-from-secret",
    "regent-from-key",
    older_image::NAME,
];
const CHOICE_VOLUME: &str = "regent-bootstrap";
const CHOICE_DIR: &str = "/etc/regent/bootstrap";
/// Volume with only the database passwords of the cluster's Secret.
pub(super) const PASSWORDS_VOLUME: &str = "regent-passwords";

/// The path of Regent's binary in the database container.
pub(super) const REGENT_BINARY: &str = "/regent-bin/regent";
/// The supervisor socket path in a helper's environment. Nothing listens on it. The supervisors that a helper starts for its own
/// servers create their sockets in the same directory.
pub(super) const HELPER_SOCKET: &str = "/run/regent/supervisor.sock";
/// Where the adopt container mounts the exchange directory. It needs a separate mount, because it cannot enter the agent's
/// directory once that belongs to a separate agent user.
const EXCHANGE_MOUNT: &str = "/run/regent-exchange";
/// The entry of a Secret that holds the encryption key.
const KEY_FILE: &str = "key";
/// The fields that helpers copy from the database container, because the image's binaries need them.
pub(super) const COPIED_FIELDS: [&str; 5] = ["image", "imagePullPolicy", "securityContext", "workingDir", "envFrom"];

/// The mounts, volumes and credential paths that give a container access to a backup repository.
#[derive(Default)]
pub(super) struct RepoAccess {
    pub(super) mounts: Vec<Value>,
    pub(super) volumes: Vec<Value>,
    pub(super) options_path: Option<String>,
    key_path: Option<String>,
}

/// Adds the helpers that the annotations ask for. `spec` must already have the agent and the supervisor.
pub(crate) fn add(spec: &mut Value, facts: &Facts) {
    let starts_servers = facts.backups.policy.is_some() || facts.backups.origin.is_some() || facts.adoption.is_some();
    if let Some(volumes) = spec["volumes"].as_array_mut().filter(|_| starts_servers) {
        volumes.push(passwords_volume(&json!(facts.cluster.shared())));
    }
    if let Some(policy) = &facts.backups.policy {
        add_archive_container(spec, facts, policy);
    }
    if let Some(origin) = &facts.backups.origin {
        add_restore_container(spec, facts, origin);
    } else if let Some(policy) = facts.backups.policy.as_ref().filter(|_| facts.backups.has_choice && facts.adoption.is_none()) {
        add_guard_container(spec, facts, policy);
    }
    let adopter = match facts.adoption {
        Some(Adoption::Adopt) => {
            let mut helper = with_exchange_dir(new_helper(spec, facts, ADOPT, &json!([REGENT_BINARY, "adopt", "--kubernetes"])));
            if !facts.original_arguments.is_empty() {
                add_env(&mut helper, pod_env::OLD_ARGUMENTS, &json!(facts.original_arguments).to_string());
            }
            helper
        }
        Some(Adoption::Return) => {
            new_helper(spec, facts, RETURN, &json!([REGENT_BINARY, "adopt", "--kubernetes", "--undo", "--only-primary"]))
        }
        None => return,
    };
    insert_helper(spec, with_server_resources(adopter, spec, facts), RepoAccess::default());
}

/// The [`PASSWORDS_VOLUME`] volume for the cluster's `secret`.
pub(super) fn passwords_volume(secret: &Value) -> Value {
    let items = ["admin", "replication", "application"].map(|key| json!({ "key": key, "path": key }));
    json!({ "name": PASSWORDS_VOLUME, "secret": { "secretName": secret, "defaultMode": 0o440, "items": items, "optional": true } })
}

/// Mounts the exchange directory at [`EXCHANGE_MOUNT`] in `helper`, and puts that path in the helper's environment.
fn with_exchange_dir(mut helper: Value) -> Value {
    if let Some(mounts) = helper["volumeMounts"].as_array_mut() {
        let state = mounts.iter().find(|mount| mount["mountPath"] == agent::STATE_DIR).cloned();
        mounts.extend(state.and_then(|state| helper_mount(state, true)).map(|mut mount| {
            mount["mountPath"] = json!(EXCHANGE_MOUNT);
            mount
        }));
    }
    replace_env(&mut helper, pod_env::EXCHANGE_DIR, EXCHANGE_MOUNT);
    helper
}

/// Gives a helper the database container's resources. Only for helpers that exit before the database starts.
fn with_server_resources(mut helper: Value, spec: &Value, facts: &Facts) -> Value {
    let resources = &spec["containers"][facts.container]["resources"];
    if !resources.is_null() {
        helper["resources"] = resources.clone();
    }
    helper
}

fn add_archive_container(spec: &mut Value, facts: &Facts, policy: &BackupPolicy) {
    let mut access = RepoAccess::of(&policy.repo, "backup");
    let mut settings = access.settings(policy);
    if has_volume(spec, backup::SCRATCH_VOLUME) {
        settings["scratch"] = json!(backup::SCRATCH_DIR);
        access.mounts.push(json!({ "name": backup::SCRATCH_VOLUME, "mountPath": backup::SCRATCH_DIR }));
    }
    let mut helper = new_helper(spec, facts, ARCHIVE, &json!([REGENT_BINARY, "archive", "--kubernetes"]));
    helper["restartPolicy"] = json!("Always");
    add_env(&mut helper, pod_env::BACKUP, &settings.to_string());
    let resources = resources::fit_qos_class(spec, &policy.resources(facts.engine), policy.cpu.is_some());
    resources::raise_pod_totals(spec, &resources);
    helper["resources"] = resources;
    insert_helper(spec, helper, access);
}

fn add_restore_container(spec: &mut Value, facts: &Facts, origin: &Origin) {
    let mut access = RepoAccess::of(&origin.repo, "from");
    for mount in access.mounts.iter_mut().filter(|mount| mount["name"] == backup::VOLUME && has_volume(spec, backup::FROM_VOLUME))
    {
        mount["name"] = json!(backup::FROM_VOLUME);
    }
    let mut command = match &origin.snapshot {
        Some(id) => vec![REGENT_BINARY, "volume", "--kubernetes", "--founds", id],
        None => vec![REGENT_BINARY, "restore", "--kubernetes", "--founds"],
    };
    if !origin.repo.url.is_empty() {
        command.extend(["--from", &origin.cluster, "--store", &origin.repo.url]);
    }
    command.extend(access.options_path.iter().flat_map(|options| ["--store-options", options]));
    command.extend(access.key_path.iter().flat_map(|key| ["--key", key]));
    command.extend(origin.target.iter().map(String::as_str));
    let helper = new_helper(spec, facts, RESTORE, &json!(command));
    insert_restore_helper(spec, facts, helper, access);
    if let Some(id) = &origin.snapshot {
        snapshot::add_reset_container(spec, facts, id);
    }
}

/// Without `--from`, the restore container looks for backups of an earlier cluster of this name.
fn add_guard_container(spec: &mut Value, facts: &Facts, policy: &BackupPolicy) {
    let access = RepoAccess::of(&policy.repo, "from");
    let mut helper = new_helper(spec, facts, RESTORE, &json!([REGENT_BINARY, "restore", "--kubernetes", "--founds", "--latest"]));
    add_env(&mut helper, pod_env::BACKUP, &access.settings(policy).to_string());
    insert_restore_helper(spec, facts, helper, access);
}

fn insert_restore_helper(spec: &mut Value, facts: &Facts, mut helper: Value, mut access: RepoAccess) {
    if facts.backups.has_choice {
        let items = json!([{ "key": backup::CHOICE_KEY, "path": backup::CHOICE_KEY }]);
        let secret = json!({ "secretName": facts.cluster.bootstrap(), "defaultMode": 0o444, "items": items, "optional": true });
        access.volumes.push(json!({ "name": CHOICE_VOLUME, "secret": secret }));
        access.mounts.push(json!({ "name": CHOICE_VOLUME, "mountPath": CHOICE_DIR, "readOnly": true }));
        add_env(&mut helper, pod_env::IF_BACKUPS_EXIST, &format!("{CHOICE_DIR}/{}", backup::CHOICE_KEY));
    }
    insert_helper(spec, with_server_resources(helper, spec, facts), access);
}

/// A container with the database's image and volumes, the agent's environment, and the agent's files that helpers may see.
fn new_helper(spec: &Value, facts: &Facts, name: &str, command: &Value) -> Value {
    let (database, agent) = (&spec["containers"][facts.container], agent_container(spec));
    let fields = COPIED_FIELDS.iter().filter(|field| !database[**field].is_null());
    let mut helper: Map<String, Value> = fields.map(|field| ((*field).to_owned(), database[*field].clone())).collect();
    helper.insert("name".to_owned(), json!(name));
    helper.insert("command".to_owned(), command.clone());
    helper.insert("env".to_owned(), environment(agent, database));
    let mounts = merge_by_key(&database["volumeMounts"], &agent["volumeMounts"], "mountPath");
    helper
        .insert("volumeMounts".to_owned(), mounts.into_iter().filter_map(|mount| helper_mount(mount, name == ARCHIVE)).collect());
    helper.insert("terminationMessagePolicy".to_owned(), json!("FallbackToLogsOnError"));
    let mut helper = Value::Object(helper);
    replace_env(&mut helper, pod_env::SUPERVISOR_SOCKET, HELPER_SOCKET);
    add_env(&mut helper, pod_env::SERVER_COMMAND, &json!(facts.program).to_string());
    helper
}

/// The variables of the agent and the database, without those that only the agent uses. The passwords of the application and the
/// superuser stay, because a restore sets them in the restored data.
pub(super) fn environment(agent: &Value, database: &Value) -> Value {
    let is_needed = |entry: &Value| {
        let name = entry["name"].as_str().unwrap_or_default().trim_end_matches("_FILE");
        ![OWNER_PASSWORD, READER_PASSWORD, pod_env::NOTIFICATIONS].contains(&name)
    };
    merge_by_key(&agent["env"], &database["env"], "name").into_iter().filter(is_needed).collect()
}

/// Restricts or drops a mount of the database or the agent for a helper. `is_sidecar`: the helper keeps running beside the agent.
pub(super) fn helper_mount(mut mount: Value, is_sidecar: bool) -> Option<Value> {
    if [agent::CONTROL_VOLUME, migration::VOLUME, notifications::VOLUME, server_tls::VOLUME]
        .iter()
        .any(|withheld| mount["name"] == *withheld)
    {
        return None;
    }
    if mount["mountPath"] == agent::TOKEN_DIR {
        // Replace whatever the database container mounts at the token's path. A bootstrap helper needs the ServiceAccount token
        // to ask the API server which member bootstraps the cluster. A sidecar gets an unrelated volume at that path, so that
        // Kubernetes does not mount a token there.
        return Some(agent::token_mount(if is_sidecar { agent::BIN_VOLUME } else { agent::TOKEN_VOLUME }));
    }
    if mount["name"] == agent::SECRET_VOLUME {
        mount["name"] = json!(PASSWORDS_VOLUME);
    }
    if is_sidecar && mount["mountPath"] == agent::STATE_DIR {
        let dir = mount["subPath"].as_str().map(|dir| format!("{dir}/")).unwrap_or_default();
        mount["subPath"] = json!(dir + agent::EXCHANGE_SUBDIR);
    }
    Some(mount)
}

/// Merges two lists of objects. If both have an entry with the same `key` value, the one in `first` is kept. The entries of
/// `second` come earlier in the result, because environment variables in `first` may refer to them.
pub(super) fn merge_by_key(first: &Value, second: &Value, key: &str) -> Vec<Value> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let first = list(first);
    let mut all: Vec<Value> =
        list(second).into_iter().filter(|entry| first.iter().all(|other| other[key] != entry[key])).collect();
    all.extend(first);
    all
}

fn has_volume(spec: &Value, name: &str) -> bool {
    spec["volumes"].as_array().is_some_and(|volumes| volumes.iter().any(|volume| volume["name"] == name))
}

fn agent_container(spec: &Value) -> &Value {
    let inits = spec["initContainers"].as_array().map(Vec::as_slice).unwrap_or_default();
    inits.iter().find(|container| container["name"] == agent::AGENT).unwrap_or(&Value::Null)
}

pub(super) fn add_env(container: &mut Value, name: &str, value: &str) {
    if let Some(env) = container["env"].as_array_mut() {
        env.push(json!({ "name": name, "value": value }));
    }
}

pub(super) fn replace_env(container: &mut Value, name: &str, value: &str) {
    if let Some(env) = container["env"].as_array_mut() {
        env.retain(|entry| entry["name"] != name);
    }
    add_env(container, name, value);
}

/// Inserts a helper before the agent, which must start last and stop first. Bootstrap helpers precede the archiver. The archiver
/// starts after the ownership change of the agent's directory, because that change replaces the directory and would discard the
/// archiver's mounts on it.
fn insert_helper(spec: &mut Value, mut container: Value, access: RepoAccess) {
    if let Some(mounts) = container["volumeMounts"].as_array_mut() {
        // Skip paths that are already mounted, as a `file://` repository may be.
        let is_new = |mount: &Value| mounts.iter().all(|other| other["mountPath"] != mount["mountPath"]);
        let new: Vec<Value> = access.mounts.into_iter().filter(is_new).collect();
        mounts.extend(new);
    }
    if let Some(inits) = spec["initContainers"].as_array_mut() {
        let find = |name: &str| inits.iter().position(|other| other["name"] == name);
        let index = if container["name"] == ARCHIVE { find(agent::AGENT) } else { find(agent::INSTALL).map(|index| index + 1) };
        inits.insert(index.unwrap_or(inits.len()), container);
    }
    if let Some(volumes) = spec["volumes"].as_array_mut() {
        volumes.extend(access.volumes);
    }
}

impl RepoAccess {
    /// Builds the access to `repo`. `prefix` goes into the Secrets' volume names and mount paths, so that they differ between
    /// helpers.
    pub(super) fn of(repo: &BackupRepository, prefix: &str) -> Self {
        let mut access = Self::default();
        access.options_path = access.mount_secret(repo.secret.as_ref(), &format!("{prefix}-secret"));
        access.key_path =
            access.mount_secret(repo.key_secret.as_ref(), &format!("{prefix}-key")).map(|dir| format!("{dir}/{KEY_FILE}"));
        if repo.is_directory() {
            access.mounts.push(json!({ "name": backup::VOLUME, "mountPath": backup::MOUNT_PATH }));
        }
        access
    }

    /// The `backup` section of a container with this access.
    fn settings(&self, policy: &BackupPolicy) -> Value {
        let mut settings = policy.settings.clone();
        settings["store"] = json!(policy.repo.url);
        settings["options_file"] = json!(self.options_path);
        settings["key_file"] = json!(self.key_path);
        settings
    }

    /// Mounts a Secret and returns its path. The Secret is optional: without it backups fail visibly, but the database still
    /// starts.
    fn mount_secret(&mut self, secret: Option<&String>, label: &str) -> Option<String> {
        let (name, path) = (format!("regent-{label}"), format!("/etc/regent/{label}"));
        let secret = json!({ "secretName": secret?, "defaultMode": 0o440, "optional": true });
        self.volumes.push(json!({ "name": name, "secret": secret }));
        self.mounts.push(json!({ "name": name, "mountPath": path, "readOnly": true }));
        Some(path)
    }
}
