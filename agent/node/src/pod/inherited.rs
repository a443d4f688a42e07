//! Database parameters and client authentication rules inherited from an adopted server. The adopting member keeps them in files,
//! and new members read them from the cluster's ConfigMap.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use regent_core::EngineKind;
use regent_engine::ServerPosition;
use regent_kube::KubeClient;
use regent_kube::bootstrap::{self, AdoptedConfig};
use regent_sys::file::{write_private, write_shared};
use regent_sys::fs;
use tokio::time::sleep;

use super::environment::Environment;
use crate::config::Config;

/// The file with the inherited database parameters, in the agent's directory.
const SETTINGS_FILE: &str = "server-settings.yaml";
/// The `pg_hba.conf` and `pg_ident.conf` lines, in the same directory.
const RULES_FILE: &str = "client-rules.conf";
const MAPS_FILE: &str = "client-maps.conf";
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Downloads the parameters and rules for a joining member, whose server might not start on cloned data without the parameters.
pub(super) async fn fetch(environment: &Environment, client: &KubeClient) -> anyhow::Result<()> {
    let directory = &environment.state_dir;
    if directory.join(SETTINGS_FILE).exists() {
        return Ok(());
    }
    loop {
        match bootstrap::read_adopted(client, &environment.pod.namespace, &environment.cluster).await {
            Ok(Some(inherited)) => return write(directory, &inherited),
            Ok(None) => return Ok(()),
            Err(error) if error.is_permanent() => {
                tracing::warn!(%error, "Cannot check for database parameters inherited from an adopted server");
                return Ok(());
            }
            Err(error) => tracing::warn!(%error, "Cannot read the inherited database parameters from the API server; retrying"),
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Writes the parameters file last, because its presence shows that all files are complete.
fn write(directory: &Path, inherited: &AdoptedConfig) -> anyhow::Result<()> {
    let rules = [(RULES_FILE, &inherited.rules), (MAPS_FILE, &inherited.maps)].into_iter().filter(|(_, text)| !text.is_empty());
    for (name, text) in rules.chain([(SETTINGS_FILE, &inherited.settings)]) {
        let path = directory.join(name);
        write_private(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Stores the parameters, the rules and the adopted server's position in the cluster's ConfigMap.
pub(super) async fn publish(
    environment: &Environment,
    client: &KubeClient,
    position: &ServerPosition,
    timeout: Duration,
) -> anyhow::Result<()> {
    let read = |name: &str| fs::read_to_string(environment.state_dir.join(name));
    let inherited = AdoptedConfig {
        settings: read(SETTINGS_FILE).context("cannot read the adopted server's settings")?,
        held: serde_json::to_string(position)?,
        rules: read(RULES_FILE).unwrap_or_default(),
        maps: read(MAPS_FILE).unwrap_or_default(),
    };
    while let Err(error) =
        bootstrap::store_adopted(client, (&environment.pod.namespace, &environment.cluster), &inherited, timeout).await
    {
        tracing::warn!(%error, "Cannot publish the adopted server's parameters in ConfigMap {}-regent yet", environment.cluster);
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Copies the parameters for the archiver's container. Its temporary servers need no client authentication rules.
pub(super) fn share_with_archiver(config: &Config) {
    let shared = config.exchange().join(SETTINGS_FILE);
    let result = match fs::read(config.directory.join(SETTINGS_FILE)) {
        Ok(text) => write_shared(&shared, &text),
        Err(_) if shared.exists() => fs::remove_file(&shared),
        Err(_) => Ok(()),
    };
    if let Err(error) = result {
        tracing::warn!(%error, path = %shared.display(), "Backups will be verified without the adopted server's parameters");
    }
}

/// Points `config` at the files that an adoption writes.
pub(super) fn set_paths(config: &mut Config) {
    let (directory, engine) = (config.directory.clone(), config.engine);
    let Some(database) = &mut config.database else { return };
    database.server_settings_file = Some(directory.join(SETTINGS_FILE));
    // The user's Secret takes precedence.
    if engine == EngineKind::Postgres && database.client_rules_file.is_none() {
        database.client_rules_file = Some(directory.join(RULES_FILE));
        database.client_maps_file = Some(directory.join(MAPS_FILE));
    }
}

/// Merges the inherited files into `config`, if they exist.
pub(super) fn apply(config: &mut Config) -> anyhow::Result<()> {
    let directory = config.directory.clone();
    if !directory.join(SETTINGS_FILE).exists() {
        return Ok(());
    }
    set_paths(config);
    if let Some(database) = &mut config.database {
        // Unset the path of a file that was not inherited. A path to a missing file would lock out all clients. Without a path,
        // any client with a valid password may connect.
        for (file, name) in [(&mut database.client_rules_file, RULES_FILE), (&mut database.client_maps_file, MAPS_FILE)] {
            file.take_if(|path| *path == directory.join(name) && !path.exists());
        }
    }
    config.merge_settings_file().map_err(|message| anyhow!(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_member_writes_all_inherited_files() {
        let dir = tempfile::tempdir().unwrap();
        let inherited =
            AdoptedConfig { settings: "{}\n".to_owned(), rules: "host all all all md5\n".to_owned(), ..AdoptedConfig::default() };
        write(dir.path(), &inherited).unwrap();
        let exists = [SETTINGS_FILE, RULES_FILE, MAPS_FILE].map(|name| dir.path().join(name).exists());
        assert_eq!(exists, [true, true, false], "no file is written for absent ident maps");
    }
}
