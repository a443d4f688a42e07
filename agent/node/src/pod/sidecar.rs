//! Support for containers that run next to the agent with the server binaries. They share the agent's configuration, and check
//! the bootstrap record before they bootstrap.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use regent_core::{Reason, pod_env};
use regent_engine::Holdings;
use regent_kube::access::Source;
use regent_kube::events::{Happening, tell};
use regent_kube::{Access, ApiError, Pod};
use regent_sys::fs;
use tokio::time::sleep;

use super::environment::{Environment, STATE_DIR};
use super::{OTHER_TIME, bootstrap, inherited, keep_home, ownership};
use crate::config::Config;

/// Between two questions.
const BETWEEN: Duration = Duration::from_secs(2);
/// From the claim of an adoption to its end: a server is started and stopped meanwhile.
const ADOPTION_MAX: Duration = Duration::from_secs(300);
/// A restore that was interrupted has left this beside the data directory.
const UNFINISHED: &str = ".unfinished";

/// The member's settings: those of the agent, the server's program, and where backups go.
///
/// # Errors
/// Everything that is missing or wrong.
pub fn settings() -> anyhow::Result<Config> {
    let mut config = made()?;
    inherited::take(&mut config)?;
    Ok(config)
}

/// The same for an adoption, which writes the old server's settings or needs them no more.
///
/// # Errors
/// As [`settings`].
pub(crate) fn settings_alone() -> anyhow::Result<Config> {
    let mut config = made()?;
    inherited::name(&mut config);
    Ok(config)
}

fn made() -> anyhow::Result<Config> {
    let environment = read()?.beside().context("cannot create a directory for passwords")?;
    let passwords = environment.password_files()?;
    // As the founder: only that one ever restores, and a backup's server does not care.
    let namespace = environment.pod.namespace.clone();
    let move_in = environment.move_in(false)?;
    let mut config = environment.config(true, passwords);
    config.move_in = move_in;
    if let Some(backup) = &mut config.backup {
        // Clusters of one name in two namespaces are two.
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

/// The agent's directory, whatever else is wrong.
pub fn state_dir() -> PathBuf {
    std::env::var_os(pod_env::STATE_DIR).map_or_else(|| STATE_DIR.into(), PathBuf::from)
}

/// Whether this pod's member founds the cluster, and has no data yet. Waits for the API server only where that may be.
///
/// # Errors
/// The volume is a copy of another namespace's, or cannot be read.
pub async fn founds_anew() -> anyhow::Result<bool> {
    let environment = read()?;
    let directory = &environment.state_dir;
    fs::create_dir_all(directory)?;
    if environment.ordinal != 0 || bootstrap::is_member(directory)? {
        return Ok(false);
    }
    keep_home(directory, &environment.pod.namespace)?;
    if has_data(environment.data_dir())? {
        return Ok(false);
    }
    let access = Access::open(Source::InCluster, OTHER_TIME)?;
    bootstrap::is_founder(&environment, &access).await
}

/// Whether this pod's member belongs to a cluster, whatever its database is.
///
/// # Errors
/// The agent's directory cannot be read.
pub fn is_member() -> anyhow::Result<bool> {
    bootstrap::is_member(&state_dir())
}

/// Only the first pod of a StatefulSet founds.
///
/// # Errors
/// The environment is none of a pod.
pub fn is_first_pod() -> anyhow::Result<bool> {
    Ok(read()?.ordinal == 0)
}

/// The arguments that this pod's server had before Regent, where its settings do not say them all.
///
/// # Errors
/// The environment is none of a pod.
pub fn old_arguments() -> anyhow::Result<Vec<String>> {
    Ok(read()?.old_arguments)
}

/// Whether anybody has founded the cluster. A record that the controller has still to make says no.
///
/// # Errors
/// The API server does not answer.
pub async fn is_founded() -> anyhow::Result<bool> {
    let environment = read()?;
    let access = Access::open(Source::InCluster, OTHER_TIME)?;
    match regent_kube::founding::is_founded(&access, &environment.pod.namespace, &environment.cluster).await {
        Ok(founded) => Ok(founded),
        Err(ApiError::NotFound) => Ok(false),
        Err(error) => Err(error).context("cannot determine whether the cluster is already bootstrapped"),
    }
}

/// What founds the cluster has ended: the agent, which may have a user of its own, finds open what was left for it.
///
/// # Errors
/// It cannot be opened.
pub fn hand_over() -> anyhow::Result<()> {
    if !ownership::is_of_its_own() {
        return Ok(());
    }
    ownership::share(&state_dir()).context("cannot give the agent access to its directory")
}

/// Claims the founding for this pod's member; waits for the API server.
///
/// # Errors
/// As [`founds_anew`].
pub async fn claims() -> anyhow::Result<bool> {
    let environment = read()?;
    keep_home(&environment.state_dir, &environment.pod.namespace)?;
    let access = Access::open(Source::InCluster, OTHER_TIME)?;
    bootstrap::is_founder(&environment, &access).await
}

/// Waits until the settings of the adopted server are there for this member. A cluster that was founded without an adoption has none.
///
/// # Errors
/// The environment is none of a pod.
pub async fn await_inherited() -> anyhow::Result<()> {
    let environment = read()?;
    let access = Access::open(Source::InCluster, OTHER_TIME)?;
    let (namespace, cluster) = (&environment.pod.namespace, &environment.cluster);
    let mut founded: Option<Instant> = None;
    while founded.is_none_or(|since| since.elapsed() < ADOPTION_MAX) {
        match regent_kube::founding::legacy(&access, namespace, cluster).await {
            Ok(Some(_)) => return Ok(()),
            Ok(None) if is_founded().await.unwrap_or(false) => _ = founded.get_or_insert_with(Instant::now),
            Ok(None) | Err(ApiError::NotFound) => {}
            Err(error) => println!("Cannot read the adopted server's parameters from the API server, retrying: {error}"),
        }
        println!("Waiting for pod 0 to finish the adoption.");
        sleep(BETWEEN).await;
    }
    Ok(())
}

/// Gives the settings of an adopted server, and what it held, to all members that come.
///
/// # Errors
/// They cannot be read.
pub async fn share_inherited(held: &Holdings) -> anyhow::Result<()> {
    let access = Access::open(Source::InCluster, OTHER_TIME)?;
    inherited::share(&read()?, &access, held, OTHER_TIME).await
}

/// What the adopted server held; nothing where an older agent has adopted it, or nobody.
///
/// # Errors
/// The API server does not answer.
pub async fn adopted_held() -> anyhow::Result<Holdings> {
    let environment = read()?;
    let access = Access::open(Source::InCluster, OTHER_TIME)?;
    let legacy = regent_kube::founding::legacy(&access, &environment.pod.namespace, &environment.cluster).await;
    let held = legacy.context("the adopted server's position is unknown")?.unwrap_or_default().held;
    if held.is_empty() { Ok(Holdings::default()) } else { serde_json::from_str(&held).context("the bootstrap record is damaged") }
}

/// An Event of the pod: people look there first. Nothing depends on it.
pub async fn tell_people(happening: Happening) {
    let Ok(environment) = read() else { return };
    let pod: &Pod = &environment.pod;
    let told = match Access::open(Source::InCluster, OTHER_TIME) {
        Ok(access) => tell(&access, pod, &happening).await.map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    };
    if let Err(error) = told {
        tracing::warn!(error, reason = happening.reason(), "An Event was not recorded");
    }
}

fn read() -> anyhow::Result<Environment> {
    Ok(Environment::read(&|name| std::env::var(name).ok())?)
}

fn has_data(data: &Path) -> std::io::Result<bool> {
    let mut unfinished = data.as_os_str().to_owned();
    unfinished.push(UNFINISHED);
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
    fn data_count_unless_a_restore_was_interrupted() {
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
