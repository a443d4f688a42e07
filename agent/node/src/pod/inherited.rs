//! Database parameters and client authentication rules inherited from an adopted server. The adopting member keeps them in files,
//! and new members read them from the bootstrap record.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use regent_core::EngineKind;
use regent_engine::Holdings;
use regent_kube::Access;
use regent_kube::founding::{self, Legacy};
use regent_sys::file::{write_private, write_shared};
use regent_sys::fs;
use tokio::time::sleep;

use super::environment::Environment;
use crate::config::Config;

/// In the agent's directory.
const FILE: &str = "server-settings.yaml";
/// Lines of `pg_hba.conf` and of `pg_ident.conf` there.
const RULES: &str = "client-rules.conf";
const MAPS: &str = "client-maps.conf";
/// Between two questions that nobody answered.
const AGAIN: Duration = Duration::from_secs(2);

/// Brings it to a newcomer. One without the settings might not even start on a copy of the data.
pub(super) async fn fetch(environment: &Environment, access: &Access) -> anyhow::Result<()> {
    let directory = &environment.state_dir;
    if directory.join(FILE).exists() {
        return Ok(());
    }
    loop {
        match founding::legacy(access, &environment.pod.namespace, &environment.cluster).await {
            Ok(Some(legacy)) => return write(directory, &legacy),
            Ok(None) => return Ok(()),
            Err(error) if error.lasts() => {
                tracing::warn!(%error, "Cannot check for database parameters inherited from an adopted server");
                return Ok(());
            }
            Err(error) => tracing::warn!(%error, "Cannot read the inherited database parameters from the API server; retrying"),
        }
        sleep(AGAIN).await;
    }
}

/// The settings last: by them it is known that all is there.
fn write(directory: &Path, legacy: &Legacy) -> anyhow::Result<()> {
    let rules = [(RULES, &legacy.rules), (MAPS, &legacy.maps)].into_iter().filter(|(_, text)| !text.is_empty());
    for (name, text) in rules.chain([(FILE, &legacy.settings)]) {
        let path = directory.join(name);
        write_private(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Puts it into the founding record, with how much the adopted server held.
pub(super) async fn share(environment: &Environment, access: &Access, held: &Holdings, time: Duration) -> anyhow::Result<()> {
    let read = |name: &str| fs::read_to_string(environment.state_dir.join(name));
    let legacy = Legacy {
        settings: read(FILE).context("cannot read the adopted server's settings")?,
        held: serde_json::to_string(held)?,
        rules: read(RULES).unwrap_or_default(),
        maps: read(MAPS).unwrap_or_default(),
    };
    while let Err(error) = founding::leave(access, (&environment.pod.namespace, &environment.cluster), &legacy, time).await {
        tracing::warn!(%error, "Cannot publish the adopted server's parameters in ConfigMap {}-regent yet", environment.cluster);
        sleep(AGAIN).await;
    }
    Ok(())
}

/// Lets the archive's container have them: it starts servers on copies. Rules for clients are nothing to these.
pub(super) fn show(config: &Config) {
    let shown = config.exchange().join(FILE);
    let done = match fs::read(config.directory.join(FILE)) {
        Ok(text) => write_shared(&shown, &text),
        Err(_) if shown.exists() => fs::remove_file(&shown),
        Err(_) => Ok(()),
    };
    if let Err(error) = done {
        tracing::warn!(%error, path = %shown.display(), "Backups will be verified without the adopted server's parameters");
    }
}

/// Has `config` know where an adoption writes it, or has written it.
pub(super) fn name(config: &mut Config) {
    let (directory, engine) = (config.directory.clone(), config.engine);
    let Some(database) = &mut config.database else { return };
    database.server_settings_file = Some(directory.join(FILE));
    // A Secret of people's wins.
    if engine == EngineKind::Postgres && database.client_rules_file.is_none() {
        database.client_rules_file = Some(directory.join(RULES));
        database.client_maps_file = Some(directory.join(MAPS));
    }
}

/// Has `config` take it, if there is any.
pub(super) fn take(config: &mut Config) -> anyhow::Result<()> {
    let directory = config.directory.clone();
    if !directory.join(FILE).exists() {
        return Ok(());
    }
    name(config);
    if let Some(database) = &mut config.database {
        // Without rules whoever has a password gets in; with a file that is missing, nobody.
        for (file, own) in [(&mut database.client_rules_file, RULES), (&mut database.client_maps_file, MAPS)] {
            file.take_if(|path| *path == directory.join(own) && !path.exists());
        }
    }
    config.take_server_settings().map_err(|message| anyhow!(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newcomer_has_all_that_the_adopted_server_left() {
        let dir = tempfile::tempdir().unwrap();
        let legacy = Legacy { settings: "{}\n".to_owned(), rules: "host all all all md5\n".to_owned(), ..Legacy::default() };
        write(dir.path(), &legacy).unwrap();
        let there = [FILE, RULES, MAPS].map(|name| dir.path().join(name).exists());
        assert_eq!(there, [true, true, false], "no maps are no file");
    }
}
