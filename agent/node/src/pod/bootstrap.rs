//! Selects the bootstrap member: the first pod, if its agent directory is empty and it can claim the bootstrap record, an entry
//! in the cluster's ConfigMap.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use regent_consensus::identity::JOIN_NONCE_FILE;
use regent_kube::{ApiError, BootstrapClaim, KubeClient, claim};
use regent_sys::file::write_private;
use regent_sys::fs;
use tokio::time::sleep;

use super::environment::Environment;
pub use crate::compat::pod_bootstrap::*;

/// Holds the nonce that identifies this member's claim. It exists from before the claim until bootstrap ends, so a crash is
/// recoverable.
const NONCE_FILE: &str = "founding";
const RAFT_DIR: &str = "raft";
/// The pause between attempts to claim the bootstrap record. No member may bootstrap while the API server is unreachable.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Retry interval for restoring the bootstrap record in the background.
const BACKGROUND_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// One in this many failed attempts is logged.
const LOG_EVERY: u32 = 10;

/// Whether this member bootstraps the cluster. Waits for the API server only on pod 0, and only if it has no Raft state yet.
pub(super) async fn should_bootstrap(environment: &Environment, client: &KubeClient) -> anyhow::Result<bool> {
    let directory = &environment.state_dir;
    if environment.ordinal != 0 {
        return Ok(false);
    }
    if is_member(directory)? {
        // A remaining nonce means that bootstrap was interrupted, so resume it. That is safe, because a bootstrap has no effect
        // on a Raft log that already has voters.
        return Ok(directory.join(NONCE_FILE).exists());
    }
    let nonce = load_or_create_nonce(directory)?;
    let (namespace, cluster) = (&environment.pod.namespace, &environment.cluster);
    let targets = environment.repoint.targets(cluster, &environment.pod, environment.slice_port);
    let target_paths: Vec<String> = targets.iter().map(|target| target.path(namespace)).collect();
    let mut attempts = 0;
    loop {
        let error = match claim(client, (namespace, cluster), &nonce, &target_paths, super::API_TIMEOUT).await {
            Ok(BootstrapClaim::Ours) => {
                tracing::info!(cluster, "This member bootstraps the cluster");
                return Ok(true);
            }
            Ok(BootstrapClaim::Taken) => {
                tracing::info!(cluster, "The cluster is already bootstrapped; joining it");
                remove_nonce(directory)?;
                return Ok(false);
            }
            Err(error) => error,
        };
        if attempts % LOG_EVERY == 0 {
            let remedy = match error {
                ApiError::NotFound => "the controller creates it; is regent-controller running?",
                ApiError::Denied(_) => "the pod's service account needs the Role that the controller creates",
                _ => "the first start of a cluster needs the API server",
            };
            tracing::warn!(%error, remedy, "Cannot claim the bootstrap record in ConfigMap {cluster}-regent");
        }
        attempts += 1;
        sleep(RETRY_INTERVAL).await;
    }
}

/// Claims the bootstrap record again if it was recreated. Left unclaimed, it would let a pod with an empty volume bootstrap a
/// second cluster.
pub(super) fn reclaim_record_in_background(environment: &Environment, client: &Arc<KubeClient>) -> anyhow::Result<()> {
    let directory = &environment.state_dir;
    if !is_member(directory)? || directory.join(NONCE_FILE).exists() {
        return Ok(());
    }
    let (client, nonce) = (Arc::clone(client), crate::random::uuid());
    let (namespace, cluster) = (environment.pod.namespace.clone(), environment.cluster.clone());
    tokio::spawn(async move {
        loop {
            match claim(&client, (&namespace, &cluster), &nonce, &[], super::API_TIMEOUT).await {
                Ok(BootstrapClaim::Taken) => return,
                Ok(BootstrapClaim::Ours) => {
                    tracing::warn!("Restored the missing bootstrap record in ConfigMap {cluster}-regent");
                    return;
                }
                Err(error) => tracing::debug!(%error, "Cannot read the bootstrap record"),
            }
            sleep(BACKGROUND_RETRY_INTERVAL).await;
        }
    });
    Ok(())
}

/// Call this once the cluster exists, so that this member never bootstraps it again.
pub fn remove_nonce(state_dir: &Path) -> anyhow::Result<()> {
    let path = state_dir.join(NONCE_FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// Whether this agent already belongs to a cluster: its Raft directory holds more than a joining member's nonce. Such an agent
/// decides whether to bootstrap without reading the bootstrap record.
pub(super) fn is_member(state_dir: &Path) -> anyhow::Result<bool> {
    let raft = state_dir.join(RAFT_DIR);
    match fs::read_dir(&raft) {
        Ok(mut entries) => Ok(entries.any(|entry| entry.is_ok_and(|entry| entry.file_name() != JOIN_NONCE_FILE))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        // An agent with its own user has taken the directory over, which happens only after all bootstrap steps.
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Ok(true),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", raft.display())),
    }
}

fn load_or_create_nonce(state_dir: &Path) -> anyhow::Result<String> {
    let path = state_dir.join(NONCE_FILE);
    match fs::read_to_string(&path) {
        Ok(nonce) if !nonce.trim().is_empty() => return Ok(nonce.trim().to_owned()),
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
    let nonce = crate::random::uuid();
    write_private(&path, &nonce).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(nonce)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonce_survives_a_crash_before_bootstrap() {
        let dir = tempfile::tempdir().unwrap();
        let first = load_or_create_nonce(dir.path()).unwrap();
        assert_eq!(load_or_create_nonce(dir.path()).unwrap(), first);
        assert!(!first.is_empty());
    }

    #[test]
    fn only_a_directory_without_a_raft_log_may_bootstrap() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_member(dir.path()).unwrap());
        std::fs::create_dir(dir.path().join(RAFT_DIR)).unwrap();
        assert!(!is_member(dir.path()).unwrap());
        std::fs::write(dir.path().join(RAFT_DIR).join(JOIN_NONCE_FILE), "x").unwrap();
        assert!(!is_member(dir.path()).unwrap(), "a join nonce alone does not make a member");
        std::fs::write(dir.path().join(RAFT_DIR).join("log"), "x").unwrap();
        assert!(is_member(dir.path()).unwrap());
    }
}
