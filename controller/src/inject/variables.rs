//! The image's own variables: account, password and database that the user already gave, for whoever initialises the cluster.

use k8s_openapi::api::core::v1::{Container, EnvFromSource, VolumeMount};
use regent_core::pod_env;
use serde_json::{Value, json};

use super::escape::unescape;
use super::images::Variables;

pub(super) const OWNER_PASSWORD: &str = "REGENT_APP_OWNER_PASSWORD";
pub(super) const READER_PASSWORD: &str = "REGENT_APP_READER_PASSWORD";

/// What the agent is given of the user's variables.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct InheritedVariables {
    /// Entries of the agent's `env`.
    pub(crate) env: Vec<Value>,
    /// Mounts that files among them need, read-only.
    pub(crate) mounts: Vec<Value>,
    /// What could not be taken over, for the user.
    pub(crate) warnings: Vec<String>,
}

/// Where the official images and Bitnami's look for scripts of the first start.
const INIT_SCRIPTS: &str = "/docker-entrypoint-initdb.d";

/// Variables of the official images that are not obeyed, and what to do instead.
const IGNORED: &[(&str, &str)] = &[
    ("MYSQL_RANDOM_ROOT_PASSWORD", ROOT),
    ("MYSQL_ALLOW_EMPTY_PASSWORD", ROOT),
    ("MYSQL_ONETIME_PASSWORD", "change the password of root yourself"),
    ("MARIADB_RANDOM_ROOT_PASSWORD", ROOT),
    ("MARIADB_ALLOW_EMPTY_ROOT_PASSWORD", ROOT),
    ("MARIADB_ROOT_PASSWORD_HASH", ROOT),
    ("MARIADB_PASSWORD_HASH", "give the password itself"),
    ("POSTGRES_INITDB_WALDIR", "the WAL is stored in the data directory"),
    ("POSTGRES_HOST_AUTH_METHOD", "clients always need a password"),
    ("MYSQL_EXTRA_FLAGS", SETTINGS),
    ("MARIADB_EXTRA_FLAGS", SETTINGS),
    ("POSTGRESQL_MAX_CONNECTIONS", SETTINGS),
    ("POSTGRESQL_SHARED_PRELOAD_LIBRARIES", SETTINGS),
];

/// Switches that Bitnami's charts always set, mostly to `no`: what they would switch on.
const SWITCHES: &[(&str, &str)] = &[
    ("POSTGRESQL_ENABLE_TLS", TLS),
    ("MYSQL_ENABLE_SSL", TLS),
    ("MARIADB_ENABLE_SSL", TLS),
    ("POSTGRESQL_ENABLE_LDAP", "only the database's own accounts are used"),
];

const TLS: &str = "mount the certificate, and name its files by the annotation regent.dev/server-settings (ssl, ssl_cert_file \
    and ssl_key_file in PostgreSQL, ssl_cert and ssl_key in the others)";
const SETTINGS: &str = "use the annotation regent.dev/server-settings";
const ROOT: &str = "a root account exists only if its password is set";

/// Takes over what `container` has.
pub(crate) fn given(container: &Container, variables: &Variables) -> InheritedVariables {
    let mut given = InheritedVariables::default();
    let wanted = [
        (pod_env::APP_USER, variables.user),
        (pod_env::APP_PASSWORD, variables.password),
        (pod_env::APP_DATABASE, variables.database),
        (pod_env::ROOT_PASSWORD, variables.root_password),
        (pod_env::ROOT_HOST, variables.root_host),
        (pod_env::INITDB_ARGS, variables.initdb_args),
        // Of no image's: accounts beside the application's.
        (pod_env::APP_OWNER, &[pod_env::APP_OWNER]),
        (OWNER_PASSWORD, &[OWNER_PASSWORD]),
        (pod_env::APP_READER, &[pod_env::APP_READER]),
        (READER_PASSWORD, &[READER_PASSWORD]),
    ];
    for (ours, theirs) in wanted {
        given.take(container, ours, theirs);
    }
    let ignored = IGNORED.iter().filter(|(name, _)| variable(container, name).is_some());
    for (name, instead) in ignored.chain(SWITCHES.iter().filter(|(name, _)| is_on(container, name))) {
        given.warnings.push(format!("{name} is ignored: {instead}"));
    }
    let below = |mount: &&VolumeMount| {
        let path = mount.mount_path.trim_end_matches('/');
        mount.sub_path.is_none() && path.starts_with(&format!("{INIT_SCRIPTS}/"))
    };
    for mount in mounts(container).filter(below) {
        given.warnings.push(format!("scripts in {} are not run: mount them at {INIT_SCRIPTS} itself", mount.mount_path));
    }
    // They run in the database's container: those that the image brings along are found there, too.
    given.env.push(json!({ "name": pod_env::INIT_SCRIPTS, "value": INIT_SCRIPTS }));
    given
}

fn mounts(container: &Container) -> impl Iterator<Item = &VolumeMount> {
    container.volume_mounts.iter().flatten()
}

// === impl InheritedVariables ===

impl InheritedVariables {
    fn take(&mut self, container: &Container, ours: &str, theirs: &[&str]) {
        for name in theirs {
            if let Some(entry) = variable(container, name) {
                return self.entry(ours, name, entry);
            }
            if let Some(entry) = variable(container, &format!("{name}_FILE")) {
                return self.file(container, ours, name, &entry);
            }
        }
        // Which of them has it is not known here. An entry without a value is left out by the kubelet, and the last one counts:
        // the first spelling in the last source.
        for source in theirs.iter().rev().flat_map(|name| from_whole(container, name)) {
            self.env.push(json!({ "name": ours, "valueFrom": source }));
        }
    }

    fn entry(&mut self, ours: &str, theirs: &str, mut entry: Value) {
        let refers = entry["value"].as_str().is_some_and(|value| value.contains("$("));
        if refers || !entry["valueFrom"]["resourceFieldRef"].is_null() {
            self.warnings.push(format!("{theirs} refers to other variables and is ignored: set a literal value"));
            return;
        }
        if let Some(Value::String(value)) = entry.get_mut("value") {
            *value = unescape(value);
        }
        entry["name"] = json!(ours);
        self.env.push(entry);
    }

    fn file(&mut self, container: &Container, ours: &str, theirs: &str, entry: &Value) {
        let path = entry["value"].as_str().unwrap_or_default();
        let covers = |mount: &&VolumeMount| path.starts_with(mount.mount_path.trim_end_matches('/'));
        let Some(mount) = mounts(container).filter(covers).max_by_key(|mount| mount.mount_path.len()) else {
            self.warnings.push(format!("the file in {theirs}_FILE is not on a volume, so it is ignored"));
            return;
        };
        self.env.push(json!({ "name": format!("{ours}_FILE"), "value": unescape(path) }));
        self.mount(mount);
    }

    fn mount(&mut self, mount: &VolumeMount) {
        let mut copy = json!(mount);
        copy["readOnly"] = json!(true);
        if !self.mounts.contains(&copy) {
            self.mounts.push(copy);
        }
    }
}

/// The entry of `name`, unless it is empty.
fn variable(container: &Container, name: &str) -> Option<Value> {
    let entry = container.env.iter().flatten().rfind(|entry| entry.name == name)?;
    let empty = entry.value_from.is_none() && entry.value.as_deref().unwrap_or_default().is_empty();
    (!empty).then(|| json!(entry))
}

fn is_on(container: &Container, name: &str) -> bool {
    let value = variable(container, name).and_then(|entry| entry["value"].as_str().map(str::to_lowercase));
    value.is_some_and(|value| ["yes", "true", "1"].contains(&value.as_str()))
}

/// References to `name` in the Secrets and ConfigMaps that are taken as a whole.
fn from_whole(container: &Container, name: &str) -> Vec<Value> {
    let reference = |source: &EnvFromSource| {
        let key = name.strip_prefix(source.prefix.as_deref().unwrap_or_default())?;
        let secret = source.secret_ref.as_ref().map(|secret| ("secretKeyRef", &secret.name));
        let map = source.config_map_ref.as_ref().map(|map| ("configMapKeyRef", &map.name));
        let (kind, from) = secret.or(map)?;
        Some(json!({ kind: { "name": from, "key": key, "optional": true } }))
    };
    container.env_from.iter().flatten().filter_map(reference).collect()
}
