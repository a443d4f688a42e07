//! Support for the pod's helper containers, which run the server binaries to adopt, restore or archive data. They use the agent's
//! configuration. Before they bootstrap a cluster, they check the bootstrap record in its ConfigMap.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use regent_core::{Reason, pod_env};
use regent_engine::ServerPosition;
use regent_kube::client::Source;
use regent_kube::events::{PodEvent, send_event};
use regent_kube::{ApiError, KubeClient, Pod};
use regent_sys::fs;
use tokio::time::sleep;

use super::environment::{Environment, STATE_DIR};
use super::{API_TIMEOUT, bootstrap, check_namespace, inherited, ownership};
use crate::config::Config;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum wait from the bootstrap claim to the end of the adoption, which starts and stops a server.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(300);
/// Suffix of the marker that an interrupted restore leaves next to the data directory.
const UNFINISHED_SUFFIX: &str = ".unfinished";

/// The member's configuration, including the server binary and the backup repository.
pub fn settings() -> anyhow::Result<Config> {
    let mut config = base_config()?;
    inherited::apply(&mut config)?;
    config.with_archivers_copy().map_err(anyhow::Error::msg)
}

/// Like [`settings`], but does not load the adopted server's parameters. When an adoption starts, their file does not exist yet.
/// When an adoption is rolled back, the parameters are discarded.
pub(crate) fn adoption_settings() -> anyhow::Result<Config> {
    let mut config = base_config()?;
    inherited::set_paths(&mut config);
    Ok(config)
}

fn base_config() -> anyhow::Result<Config> {
    let environment = read_env()?.for_sidecar().context("cannot create a directory for passwords")?;
    let passwords = environment.password_files()?;
    let namespace = environment.pod.namespace.clone();
    let source = environment.migration_source(false)?;
    // Configure this as the bootstrap member, because only that member restores. Backups are unaffected.
    let mut config = environment.config(true, passwords);
    config.move_in = source;
    if let Some(backup) = &mut config.backup {
        // Append the namespace, because clusters in different namespaces may have the same name.
        backup.store = format!("{}/{namespace}", backup.store.trim_end_matches('/'));
        if let Some(directory) = backup.store.strip_prefix("file://") {
            fs::create_dir_all(directory).with_context(|| format!("backup.store: cannot create {directory}"))?;
        }
    }
    config
        .check()
        .map_err(|message| anyhow::anyhow!(Reason::ConfigInvalid.tag(format!("the pod's configuration: {message}"))))?;
    Ok(config)
}

/// The agent's directory. Works even if the rest of the environment is invalid.
pub fn state_dir() -> PathBuf {
    std::env::var_os(pod_env::STATE_DIR).map_or_else(|| STATE_DIR.into(), PathBuf::from)
}

/// Whether this is the bootstrap member and has no data yet. Waits for the API server only on pod 0, and only if it has neither
/// Raft state nor data.
///
/// # Errors
/// The volume was copied from another namespace, or cannot be read.
pub async fn needs_bootstrap() -> anyhow::Result<bool> {
    let environment = read_env()?;
    let directory = &environment.state_dir;
    fs::create_dir_all(directory)?;
    if environment.ordinal != 0 || bootstrap::is_member(directory)? {
        return Ok(false);
    }
    check_namespace(directory, &environment.pod.namespace)?;
    if has_data(environment.data_dir())? {
        return Ok(false);
    }
    let client = KubeClient::open(Source::InCluster, API_TIMEOUT)?;
    bootstrap::should_bootstrap(&environment, &client).await
}

/// Whether this pod's member belongs to a cluster, regardless of the state of its data.
pub fn is_member() -> anyhow::Result<bool> {
    bootstrap::is_member(&state_dir())
}

/// Whether this is pod 0 of its StatefulSet, the only pod that may bootstrap the cluster.
pub fn is_first_pod() -> anyhow::Result<bool> {
    Ok(read_env()?.ordinal == 0)
}

/// The command-line arguments with which the server ran before the adoption. Empty if the configured database parameters already
/// cover all of them.
pub fn old_arguments() -> anyhow::Result<Vec<String>> {
    Ok(read_env()?.original_server_args)
}

/// Whether the cluster was bootstrapped. False if the controller has not created the bootstrap record yet.
///
/// # Errors
/// The API server does not answer.
pub async fn is_bootstrapped() -> anyhow::Result<bool> {
    let environment = read_env()?;
    let client = KubeClient::open(Source::InCluster, API_TIMEOUT)?;
    match regent_kube::bootstrap::is_bootstrapped(&client, &environment.pod.namespace, &environment.cluster).await {
        Ok(bootstrapped) => Ok(bootstrapped),
        Err(ApiError::NotFound) => Ok(false),
        Err(error) => Err(error).context("cannot determine whether the cluster is already bootstrapped"),
    }
}

/// Shares the files left by the bootstrap with the agent, if it runs as a dedicated user.
pub fn share_state_dir() -> anyhow::Result<()> {
    if !ownership::has_dedicated_user() {
        return Ok(());
    }
    ownership::share(&state_dir()).context("cannot give the agent access to its directory")
}

/// Claims the bootstrap for this pod's member. Waits for the API server.
///
/// # Errors
/// As [`needs_bootstrap`].
pub async fn claim_bootstrap() -> anyhow::Result<bool> {
    let environment = read_env()?;
    check_namespace(&environment.state_dir, &environment.pod.namespace)?;
    let client = KubeClient::open(Source::InCluster, API_TIMEOUT)?;
    bootstrap::should_bootstrap(&environment, &client).await
}

/// Waits until the adopted server's parameters are published. A cluster bootstrapped without an adoption has none.
pub async fn await_inherited() -> anyhow::Result<()> {
    let environment = read_env()?;
    let client = KubeClient::open(Source::InCluster, API_TIMEOUT)?;
    let (namespace, cluster) = (&environment.pod.namespace, &environment.cluster);
    let mut bootstrapped_at: Option<Instant> = None;
    while bootstrapped_at.is_none_or(|since| since.elapsed() < ADOPTION_TIMEOUT) {
        match regent_kube::bootstrap::read_adopted(&client, namespace, cluster).await {
            Ok(Some(_)) => return Ok(()),
            Ok(None) if is_bootstrapped().await.unwrap_or(false) => _ = bootstrapped_at.get_or_insert_with(Instant::now),
            Ok(None) | Err(ApiError::NotFound) => {}
            Err(error) => println!("Cannot read the adopted server's parameters from the API server, retrying: {error}"),
        }
        println!("Waiting for pod 0 to finish the adoption.");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Publishes the adopted server's parameters and position for the members that join later.
pub async fn share_inherited(position: &ServerPosition) -> anyhow::Result<()> {
    let client = KubeClient::open(Source::InCluster, API_TIMEOUT)?;
    inherited::publish(&read_env()?, &client, position, API_TIMEOUT).await
}

/// The adopted server's position. Empty if there was no adoption, or an older agent ran it.
///
/// # Errors
/// The API server does not answer.
pub async fn adopted_position() -> anyhow::Result<ServerPosition> {
    let environment = read_env()?;
    let client = KubeClient::open(Source::InCluster, API_TIMEOUT)?;
    let adopted = regent_kube::bootstrap::read_adopted(&client, &environment.pod.namespace, &environment.cluster).await;
    let json = adopted.context("the adopted server's position is unknown")?.unwrap_or_default().held;
    if json.is_empty() {
        Ok(ServerPosition::default())
    } else {
        serde_json::from_str(&json).context("the bootstrap record is damaged")
    }
}

/// Records a Kubernetes Event on the pod, on a best-effort basis.
pub async fn record_event(event: PodEvent) {
    let Ok(environment) = read_env() else { return };
    let pod: &Pod = &environment.pod;
    let result = match KubeClient::open(Source::InCluster, API_TIMEOUT) {
        Ok(client) => send_event(&client, pod, &event).await.map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = result {
        tracing::warn!(error, reason = event.reason(), "An Event was not recorded");
    }
}

fn read_env() -> anyhow::Result<Environment> {
    Ok(Environment::read(&|name| std::env::var(name).ok())?)
}

fn has_data(data: &Path) -> std::io::Result<bool> {
    let mut unfinished = data.as_os_str().to_owned();
    unfinished.push(UNFINISHED_SUFFIX);
    match fs::read_dir(data) {
        Ok(mut entries) => Ok(entries.next().is_some() && !PathBuf::from(unfinished).exists()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_of_an_interrupted_restore_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        assert!(!has_data(&data).unwrap());
        std::fs::create_dir(&data).unwrap();
        assert!(!has_data(&data).unwrap());
        std::fs::write(data.join("ibdata1"), "").unwrap();
        assert!(has_data(&data).unwrap());
        std::fs::write(dir.path().join("data.unfinished"), "").unwrap();
        assert!(!has_data(&data).unwrap());
    }
}
