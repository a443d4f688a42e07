//! Helper containers that run the database image: WAL or binlog archiving, base backups, and bootstrap from a backup or existing
//! data. Each has its own memory, and only they have the repository's credentials.
//!
//! Code stored in the data may run there as the database's user. So none of them has the cluster's CA or access to the
//! supervisor. The long-running one has no API server access, and sees only the exchange directory of the agent.
//!
//! ```text
//!   regent-install ─► regent-restore (ends) ─► regent-home (ends) ─► regent-archive (runs on) ─► regent-agent, database
//! ```

use regent_core::pod_env;
use serde_json::{Map, Value, json};

use super::adoption::Adoption;
use super::backup::{self, BackupPolicy, BackupRepository, Origin};
use super::facts::Facts;
use super::variables::{OWNER_PASSWORD, READER_PASSWORD};
use super::{agent, move_in, notifications, older, resources, trial};

/// Stores the log, and makes backups.
pub(crate) const ARCHIVE: &str = "regent-archive";
/// Founds the cluster upon a backup, once.
const RESTORE: &str = "regent-restore";
/// Founds it upon the database that lies on the volume already, once.
const ADOPT: &str = "regent-adopt";
/// Leads back to that database.
pub(crate) const RETURN: &str = "regent-return";

/// Names that nobody else may have.
pub(crate) const CONTAINERS: [&str; 6] = [ARCHIVE, RESTORE, ADOPT, RETURN, trial::RENEW, older::NAME];
/// The same of volumes.
pub(crate) const VOLUMES: [&str; 6] =
    [PASSWORDS, "regent-backup-secret", "regent-backup-key", "regent-from-secret", "regent-from-key", older::NAME];
/// Volume with what opens a server, out of the cluster's Secret.
pub(super) const PASSWORDS: &str = "regent-passwords";

/// The binary, where the database's container has it.
pub(super) const REGENT: &str = "/regent-bin/regent";
/// Its own supervisors listen beside this name, which is nobody's.
pub(super) const SOCKET: &str = "/run/regent/supervisor.sock";
/// Where an adoption finds what it has noted: the agent's folder may be closed to it by then.
const NOTES: &str = "/run/regent-exchange";
/// File of a Secret with a key.
const KEY_FILE: &str = "key";
/// Fields of the database's container that the programs of its image need.
pub(super) const SAME: [&str; 5] = ["image", "imagePullPolicy", "securityContext", "workingDir", "envFrom"];

/// Where a container finds what opens a store.
#[derive(Default)]
pub(super) struct Opened {
    pub(super) mounts: Vec<Value>,
    pub(super) volumes: Vec<Value>,
    pub(super) options: Option<String>,
    key: Option<String>,
}

/// Adds to `spec`, which has agent and supervisor already, what its annotations ask for.
pub(crate) fn add(spec: &mut Value, facts: &Facts) {
    let starts_servers = facts.backups.kept.is_some() || facts.backups.origin.is_some() || facts.adoption.is_some();
    if let Some(volumes) = spec["volumes"].as_array_mut().filter(|_| starts_servers) {
        volumes.push(passwords(&json!(facts.cluster.shared())));
    }
    if let Some(kept) = &facts.backups.kept {
        archive(spec, facts, kept);
    }
    if let Some(origin) = &facts.backups.origin {
        restore(spec, facts, origin);
    }
    let of_old_data = match facts.adoption {
        Some(Adoption::Adopt) => {
            let mut made = with_notes(beside(spec, facts, ADOPT, &json!([REGENT, "adopt", "--kubernetes"])));
            if !facts.old_arguments.is_empty() {
                set(&mut made, pod_env::OLD_ARGUMENTS, &json!(facts.old_arguments).to_string());
            }
            made
        }
        Some(Adoption::Return) => {
            beside(spec, facts, RETURN, &json!([REGENT, "adopt", "--kubernetes", "--undo", "--only-primary"]))
        }
        None => return,
    };
    insert(spec, with_the_servers_memory(of_old_data, spec, facts), Opened::default());
}

/// Volume with what opens a server, out of the cluster's `secret`.
pub(super) fn passwords(secret: &Value) -> Value {
    let items = ["admin", "replication", "application"].map(|key| json!({ "key": key, "path": key }));
    json!({ "name": PASSWORDS, "secret": { "secretName": secret, "defaultMode": 0o440, "items": items, "optional": true } })
}

/// With a place for what it notes.
fn with_notes(mut made: Value) -> Value {
    if let Some(mounts) = made["volumeMounts"].as_array_mut() {
        let state = mounts.iter().find(|mount| mount["mountPath"] == agent::STATE_DIR).cloned();
        mounts.extend(state.and_then(|state| seen(state, true)).map(|mut notes| {
            notes["mountPath"] = json!(NOTES);
            notes
        }));
    }
    instead(&mut made, pod_env::EXCHANGE_DIR, NOTES);
    made
}

/// For one that ends before the database starts.
fn with_the_servers_memory(mut made: Value, spec: &Value, facts: &Facts) -> Value {
    let resources = &spec["containers"][facts.container]["resources"];
    if !resources.is_null() {
        made["resources"] = resources.clone();
    }
    made
}

fn archive(spec: &mut Value, facts: &Facts, kept: &BackupPolicy) {
    let mut opened = Opened::of(&kept.place, "backup");
    let mut settings = kept.plan.clone();
    settings["store"] = json!(kept.place.url);
    settings["options_file"] = json!(opened.options);
    settings["key_file"] = json!(opened.key);
    if has_volume(spec, backup::SCRATCH) {
        settings["scratch"] = json!(backup::SCRATCH_FOLDER);
        opened.mounts.push(json!({ "name": backup::SCRATCH, "mountPath": backup::SCRATCH_FOLDER }));
    }
    let mut made = beside(spec, facts, ARCHIVE, &json!([REGENT, "archive", "--kubernetes"]));
    made["restartPolicy"] = json!("Always");
    set(&mut made, pod_env::BACKUP, &settings.to_string());
    let resources = resources::fit(spec, &kept.resources(facts.engine), kept.cpu.is_some());
    resources::raise(spec, &resources);
    made["resources"] = resources;
    insert(spec, made, opened);
}

fn restore(spec: &mut Value, facts: &Facts, origin: &Origin) {
    let mut opened = Opened::of(&origin.place, "from");
    for mount in opened.mounts.iter_mut().filter(|mount| mount["name"] == backup::VOLUME && has_volume(spec, backup::FROM_VOLUME))
    {
        mount["name"] = json!(backup::FROM_VOLUME);
    }
    let mut command = match &origin.snapshot {
        Some(id) => vec![REGENT, "volume", "--kubernetes", "--founds", id],
        None => vec![REGENT, "restore", "--kubernetes", "--founds"],
    };
    if !origin.place.url.is_empty() {
        command.extend(["--from", &origin.cluster, "--store", &origin.place.url]);
    }
    command.extend(opened.options.iter().flat_map(|options| ["--store-options", options]));
    command.extend(opened.key.iter().flat_map(|key| ["--key", key]));
    command.extend(origin.wish.iter().map(String::as_str));
    let made = beside(spec, facts, RESTORE, &json!(command));
    insert(spec, with_the_servers_memory(made, spec, facts), opened);
    if let Some(id) = &origin.snapshot {
        trial::renew(spec, facts, id);
    }
}

/// A container of the database's image with its volumes, and with the agent's environment and what it may have of the agent's files.
fn beside(spec: &Value, facts: &Facts, name: &str, command: &Value) -> Value {
    let (database, agent) = (&spec["containers"][facts.container], agent_of(spec));
    let fields = SAME.iter().filter(|field| !database[**field].is_null());
    let mut made: Map<String, Value> = fields.map(|field| ((*field).to_owned(), database[*field].clone())).collect();
    made.insert("name".to_owned(), json!(name));
    made.insert("command".to_owned(), command.clone());
    made.insert("env".to_owned(), environment(agent, database));
    let mounts = both(&database["volumeMounts"], &agent["volumeMounts"], "mountPath");
    made.insert("volumeMounts".to_owned(), mounts.into_iter().filter_map(|mount| seen(mount, name == ARCHIVE)).collect());
    made.insert("terminationMessagePolicy".to_owned(), json!("FallbackToLogsOnError"));
    let mut made = Value::Object(made);
    instead(&mut made, pod_env::SUPERVISOR_SOCKET, SOCKET);
    set(&mut made, pod_env::SERVER_COMMAND, &json!(facts.program).to_string());
    made
}

/// The variables of the agent and the database, without those that only the agent uses. The passwords of the application and the
/// superuser stay, because a restore sets them in the restored data.
pub(super) fn environment(agent: &Value, database: &Value) -> Value {
    let is_needed = |entry: &Value| {
        let name = entry["name"].as_str().unwrap_or_default().trim_end_matches("_FILE");
        ![OWNER_PASSWORD, READER_PASSWORD, pod_env::NOTIFICATIONS].contains(&name)
    };
    both(&agent["env"], &database["env"], "name").into_iter().filter(is_needed).collect()
}

/// What becomes of a mount of the database's or the agent's there. `runs_on`: in the container that does not end before the agent starts.
pub(super) fn seen(mut mount: Value, runs_on: bool) -> Option<Value> {
    if [agent::DOOR, move_in::VOLUME, notifications::VOLUME].iter().any(|only_agent| mount["name"] == *only_agent) {
        return None;
    }
    if mount["mountPath"] == agent::TOKEN_DIR {
        // What founds a cluster asks who does, whatever the database has there.
        return Some(agent::token(if runs_on { agent::BIN } else { agent::TOKEN }));
    }
    if mount["name"] == agent::SECRET {
        mount["name"] = json!(PASSWORDS);
    }
    if runs_on && mount["mountPath"] == agent::STATE_DIR {
        let folder = mount["subPath"].as_str().map(|folder| format!("{folder}/")).unwrap_or_default();
        mount["subPath"] = json!(folder + agent::EXCHANGE);
    }
    Some(mount)
}

/// All entries of both lists; of those with the same `key` the first list's. The second list's stand before: others may refer to them.
pub(super) fn both(first: &Value, second: &Value, key: &str) -> Vec<Value> {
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

fn agent_of(spec: &Value) -> &Value {
    let first = spec["initContainers"].as_array().map(Vec::as_slice).unwrap_or_default();
    first.iter().find(|container| container["name"] == agent::AGENT).unwrap_or(&Value::Null)
}

pub(super) fn set(container: &mut Value, name: &str, value: &str) {
    if let Some(env) = container["env"].as_array_mut() {
        env.push(json!({ "name": name, "value": value }));
    }
}

/// The same in place of what the agent has.
pub(super) fn instead(container: &mut Value, name: &str, value: &str) {
    if let Some(env) = container["env"].as_array_mut() {
        env.retain(|entry| entry["name"] != name);
    }
    set(container, name, value);
}

/// Before the agent, which is the last to start and the first of the sidecars to end; what founds a cluster before what stores its log, and
/// that one after the agent's folder has changed its owner: what is laid on the old one there would go with it.
fn insert(spec: &mut Value, mut container: Value, opened: Opened) {
    if let Some(mounts) = container["volumeMounts"].as_array_mut() {
        // A directory of backups may be mounted there already.
        let is_new = |mount: &Value| mounts.iter().all(|other| other["mountPath"] != mount["mountPath"]);
        let new: Vec<Value> = opened.mounts.into_iter().filter(is_new).collect();
        mounts.extend(new);
    }
    if let Some(first) = spec["initContainers"].as_array_mut() {
        let of = |name: &str| first.iter().position(|other| other["name"] == name);
        let place = if container["name"] == ARCHIVE { of(agent::AGENT) } else { of(agent::INSTALL).map(|place| place + 1) };
        first.insert(place.unwrap_or(first.len()), container);
    }
    if let Some(volumes) = spec["volumes"].as_array_mut() {
        volumes.extend(opened.volumes);
    }
}

// === impl Opened ===

impl Opened {
    /// `what` names the mounts of one container.
    pub(super) fn of(place: &BackupRepository, what: &str) -> Self {
        let mut opened = Self::default();
        opened.options = opened.secret(place.secret.as_ref(), &format!("{what}-secret"));
        opened.key = opened.secret(place.key.as_ref(), &format!("{what}-key")).map(|folder| format!("{folder}/{KEY_FILE}"));
        if place.is_directory() {
            opened.mounts.push(json!({ "name": backup::VOLUME, "mountPath": backup::DIRECTORY }));
        }
        opened
    }

    /// Mounts a Secret, and returns where. A database starts without it: that there are no backups is said, and is no reason to be down.
    fn secret(&mut self, secret: Option<&String>, what: &str) -> Option<String> {
        let (name, path) = (format!("regent-{what}"), format!("/etc/regent/{what}"));
        let secret = json!({ "secretName": secret?, "defaultMode": 0o440, "optional": true });
        self.volumes.push(json!({ "name": name, "secret": secret }));
        self.mounts.push(json!({ "name": name, "mountPath": path, "readOnly": true }));
        Some(path)
    }
}
