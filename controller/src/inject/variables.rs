//! Passes the image's environment variables (account, password, database) to the agent that bootstraps the cluster.

use std::path::Path;

use k8s_openapi::api::core::v1::{Container, EnvFromSource, VolumeMount};
use regent_core::pod_env;
use serde_json::{Value, json};

use super::escape::unescape;
use super::images::Variables;

pub(super) const OWNER_PASSWORD: &str = "REGENT_APP_OWNER_PASSWORD";
pub(super) const READER_PASSWORD: &str = "REGENT_APP_READER_PASSWORD";

/// What the agent inherits from the database container's variables.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct InheritedVariables {
    /// Entries of the agent's `env`.
    pub(crate) env: Vec<Value>,
    /// Read-only mounts for the `_FILE` variables.
    pub(crate) mounts: Vec<Value>,
    /// Warnings about variables that are ignored.
    pub(crate) warnings: Vec<String>,
}

/// Where the official and Bitnami images look for initialization scripts.
const INIT_SCRIPTS: &str = "/docker-entrypoint-initdb.d";

/// Variables of the official images that are ignored, and what to do instead.
const IGNORED_VARIABLES: &[(&str, &str)] = &[
    ("MYSQL_RANDOM_ROOT_PASSWORD", ROOT_HINT),
    ("MYSQL_ALLOW_EMPTY_PASSWORD", ROOT_HINT),
    ("MYSQL_ONETIME_PASSWORD", "change the password of root yourself"),
    ("MARIADB_RANDOM_ROOT_PASSWORD", ROOT_HINT),
    ("MARIADB_ALLOW_EMPTY_ROOT_PASSWORD", ROOT_HINT),
    ("MARIADB_ROOT_PASSWORD_HASH", ROOT_HINT),
    ("MARIADB_PASSWORD_HASH", "give the password itself"),
    ("POSTGRES_INITDB_WALDIR", "the WAL is stored in the data directory"),
    ("POSTGRES_HOST_AUTH_METHOD", "clients always need a password"),
    ("MYSQL_EXTRA_FLAGS", SETTINGS_HINT),
    ("MARIADB_EXTRA_FLAGS", SETTINGS_HINT),
    ("POSTGRESQL_MAX_CONNECTIONS", SETTINGS_HINT),
    ("POSTGRESQL_SHARED_PRELOAD_LIBRARIES", SETTINGS_HINT),
];

/// Switches that Bitnami's charts always set, mostly to `no`. They cause a warning only when they are on.
const IGNORED_SWITCHES: &[(&str, &str)] = &[
    ("POSTGRESQL_ENABLE_TLS", TLS_HINT),
    ("MYSQL_ENABLE_SSL", TLS_HINT),
    ("MARIADB_ENABLE_SSL", TLS_HINT),
    ("POSTGRESQL_ENABLE_LDAP", "only the database's own accounts are used"),
];

const TLS_HINT: &str = "mount the certificate, and name its files by the annotation regent.dev/server-settings (ssl, ssl_cert_file \
    and ssl_key_file in PostgreSQL, ssl_cert and ssl_key in the others)";
const SETTINGS_HINT: &str = "use the annotation regent.dev/server-settings";
const ROOT_HINT: &str = "a root account exists only if its password is set";

pub(crate) fn inherit(container: &Container, variables: &Variables) -> InheritedVariables {
    let mut inherited = InheritedVariables::default();
    let mapping = [
        (pod_env::APP_USER, variables.user),
        (pod_env::APP_PASSWORD, variables.password),
        (pod_env::APP_DATABASE, variables.database),
        (pod_env::ROOT_PASSWORD, variables.root_password),
        (pod_env::ROOT_HOST, variables.root_host),
        (pod_env::INITDB_ARGS, variables.initdb_args),
        // Regent's own variables for the application's owner and reader accounts. They keep their names.
        (pod_env::APP_OWNER, &[pod_env::APP_OWNER]),
        (OWNER_PASSWORD, &[OWNER_PASSWORD]),
        (pod_env::APP_READER, &[pod_env::APP_READER]),
        (READER_PASSWORD, &[READER_PASSWORD]),
    ];
    for (target, names) in mapping {
        inherited.add(container, target, names);
    }
    let ignored = IGNORED_VARIABLES.iter().filter(|(name, _)| variable(container, name).is_some());
    for (name, hint) in ignored.chain(IGNORED_SWITCHES.iter().filter(|(name, _)| is_on(container, name))) {
        inherited.warnings.push(format!("{name} is ignored: {hint}"));
    }
    // A value from a Secret or ConfigMap is unknown here.
    let may_set_locale =
        |entry: Value| entry["value"].as_str().is_none_or(|args| args.contains("locale") || args.contains("--lc-"));
    let has_locale = variables.initdb_args.iter().filter_map(|name| variable(container, name)).any(may_set_locale);
    if !variables.initdb_args.is_empty() && !has_locale && variable(container, "LANG").is_some() {
        inherited
            .warnings
            .push("LANG is ignored, and a new cluster sorts by code point: set --locale in POSTGRES_INITDB_ARGS".to_owned());
    }
    let is_subdir = |mount: &&VolumeMount| {
        let path = mount.mount_path.trim_end_matches('/');
        mount.sub_path.is_none() && path.starts_with(&format!("{INIT_SCRIPTS}/"))
    };
    for mount in mounts(container).filter(is_subdir) {
        inherited.warnings.push(format!("scripts in {} are not run: mount them at {INIT_SCRIPTS} itself", mount.mount_path));
    }
    // Pass only the path. Init scripts run in the database container, so those built into the image are found too.
    inherited.env.push(json!({ "name": pod_env::INIT_SCRIPTS, "value": INIT_SCRIPTS }));
    inherited
}

fn mounts(container: &Container) -> impl Iterator<Item = &VolumeMount> {
    container.volume_mounts.iter().flatten()
}

impl InheritedVariables {
    /// Sets the agent's variable `target` from the first of `names` that `container` defines, directly or as a `_FILE` variable.
    fn add(&mut self, container: &Container, target: &str, names: &[&str]) {
        for name in names {
            if let Some(entry) = variable(container, name) {
                return self.add_value(target, name, entry);
            }
            if let Some(entry) = variable(container, &format!("{name}_FILE")) {
                return self.add_file(container, target, name, &entry);
            }
        }
        // Any `envFrom` source may have the variable, so add an entry for each name in each source. The kubelet skips missing
        // keys and uses the last entry that has a value. The names are reversed so that the preferred one comes last.
        for source in names.iter().rev().flat_map(|name| env_from_refs(container, name)) {
            self.env.push(json!({ "name": target, "valueFrom": source }));
        }
    }

    fn add_value(&mut self, target: &str, source: &str, mut entry: Value) {
        let has_reference = entry["value"].as_str().is_some_and(|value| value.contains("$("));
        if has_reference || !entry["valueFrom"]["resourceFieldRef"].is_null() {
            self.warnings.push(format!("{source} refers to other variables and is ignored: set a literal value"));
            return;
        }
        if let Some(Value::String(value)) = entry.get_mut("value") {
            *value = unescape(value);
        }
        entry["name"] = json!(target);
        self.env.push(entry);
    }

    fn add_file(&mut self, container: &Container, target: &str, source: &str, entry: &Value) {
        let path = entry["value"].as_str().unwrap_or_default();
        let covers = |mount: &&VolumeMount| Path::new(path).starts_with(&mount.mount_path);
        let Some(mount) = mounts(container).filter(covers).max_by_key(|mount| mount.mount_path.len()) else {
            self.warnings.push(format!("the file in {source}_FILE is not on a volume, so it is ignored"));
            return;
        };
        self.env.push(json!({ "name": format!("{target}_FILE"), "value": unescape(path) }));
        self.add_mount(mount);
    }

    fn add_mount(&mut self, mount: &VolumeMount) {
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

/// Optional references to `name` in each `envFrom` Secret and ConfigMap.
fn env_from_refs(container: &Container, name: &str) -> Vec<Value> {
    let reference = |source: &EnvFromSource| {
        let key = name.strip_prefix(source.prefix.as_deref().unwrap_or_default())?;
        let secret = source.secret_ref.as_ref().map(|secret| ("secretKeyRef", &secret.name));
        let map = source.config_map_ref.as_ref().map(|map| ("configMapKeyRef", &map.name));
        let (kind, from) = secret.or(map)?;
        Some(json!({ kind: { "name": from, "key": key, "optional": true } }))
    };
    container.env_from.iter().flatten().filter_map(reference).collect()
}
