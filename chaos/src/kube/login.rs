//! Finds the test writer's account: the one in the options, else the database owner if that is a separate account, else the
//! application account. The password comes from the options, the pod template, or the Secret that Regent generated.

use anyhow::{Context, Result};
use serde_json::Value;

use super::Options;
use super::kubectl::Kubectl;

/// Environment variables of the known images, in order of preference.
const USER_VARS: &[&str] = &["REGENT_APP_OWNER", "POSTGRES_USER", "POSTGRESQL_USERNAME", "MYSQL_USER", "MARIADB_USER"];
const PASSWORD_VARS: &[&str] =
    &["REGENT_APP_OWNER_PASSWORD", "POSTGRES_PASSWORD", "POSTGRESQL_PASSWORD", "MYSQL_PASSWORD", "MARIADB_PASSWORD"];
const DATABASE_VARS: &[&str] = &["POSTGRES_DB", "POSTGRES_DATABASE", "POSTGRESQL_DATABASE", "MYSQL_DATABASE", "MARIADB_DATABASE"];

pub(super) struct Login {
    pub(super) user: String,
    pub(super) password: String,
    pub(super) database: String,
}

impl Login {
    /// Finds the application's login for the StatefulSet `set`.
    pub(super) async fn find(kubectl: &Kubectl, set: &Value, options: &Options) -> Result<Self> {
        let from_env = async |names: &[&str]| match find_env(set, names) {
            Some(entry) => env_value(kubectl, entry).await,
            None => Ok(None),
        };
        let user = match &options.user {
            Some(user) => user.clone(),
            None => from_env(USER_VARS)
                .await?
                .context("the pod template names no account of an application: use --user and --password-file")?,
        };
        let password = match &options.password_file {
            Some(path) => {
                let text = std::fs::read_to_string(path).with_context(|| format!("read the password file {}", path.display()))?;
                text.trim_end_matches(['\r', '\n']).to_owned()
            }
            None => match from_env(PASSWORD_VARS).await? {
                Some(password) => password,
                None => read_secret(kubectl, &format!("{}-regent", options.cluster), "application").await?,
            },
        };
        let database = match &options.database {
            Some(database) => database.clone(),
            None => from_env(DATABASE_VARS).await?.unwrap_or_else(|| user.clone()),
        };
        Ok(Self { user, password, database })
    }
}

/// The first of these variables that a container of the pod template has.
fn find_env<'s>(set: &'s Value, names: &[&str]) -> Option<&'s Value> {
    let containers = set.pointer("/spec/template/spec/containers")?.as_array()?;
    let all = || containers.iter().filter_map(|container| container["env"].as_array()).flatten();
    names.iter().find_map(|name| all().find(|entry| entry["name"] == *name))
}

/// The variable's literal value, or the value of the Secret that it references.
async fn env_value(kubectl: &Kubectl, entry: &Value) -> Result<Option<String>> {
    let key_ref = &entry["valueFrom"]["secretKeyRef"];
    match (key_ref["name"].as_str(), key_ref["key"].as_str()) {
        (Some(name), Some(key)) => read_secret(kubectl, name, key).await.map(Some),
        _ => Ok(entry["value"].as_str().filter(|value| !value.is_empty()).map(str::to_owned)),
    }
}

async fn read_secret(kubectl: &Kubectl, name: &str, key: &str) -> Result<String> {
    let template = format!("go-template={{{{index .data \"{key}\" | base64decode}}}}");
    kubectl.run(&["get", "secret", name, "-o", &template]).await.with_context(|| format!("read '{key}' of Secret {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn env_lookup_searches_all_containers_and_tries_names_in_order_of_preference() {
        let set = serde_json::json!({ "spec": { "template": { "spec": { "containers": [
            { "name": "exporter" },
            { "name": "db", "env": [{ "name": "MYSQL_USER", "value": "a" }, { "name": "POSTGRES_USER", "value": "b" }] },
        ] } } } });
        assert_eq!(find_env(&set, USER_VARS).map(|entry| &entry["value"]), Some(&"b".into()));
        assert_eq!(find_env(&set, PASSWORD_VARS), None);
    }
}
