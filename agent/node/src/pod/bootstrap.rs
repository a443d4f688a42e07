//! Selects the bootstrap member: the first pod, if its directory is empty and the bootstrap record is unclaimed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use regent_consensus::identity::NEWCOMER_FILE;
use regent_kube::{Access, ApiError, Founding, claim};
use regent_sys::file::write_private;
use regent_sys::fs;
use tokio::time::sleep;

use super::environment::Environment;

/// Our nonce in the record; it is there from before the claim until the cluster is there, so that a crash in between is no end.
const NONCE_FILE: &str = "founding";
/// What a member that belongs to a cluster has.
const RAFT: &str = "raft";
/// Between attempts to reach the API server; without it nobody may found.
const AGAIN: Duration = Duration::from_secs(1);
/// The same, for a member that needs no answer.
const AGAIN_LATER: Duration = Duration::from_secs(10);
/// How often one attempt in vain is told.
const TELL_EVERY: u32 = 10;

/// Waits for the API server where this member may be the founder, and nowhere else.
pub(super) async fn is_founder(environment: &Environment, access: &Access) -> anyhow::Result<bool> {
    let directory = &environment.state_dir;
    if environment.ordinal != 0 {
        return Ok(false);
    }
    if is_member(directory)? {
        // With our nonce still there the founding was cut short: only a log without voters is founded again.
        return Ok(directory.join(NONCE_FILE).exists());
    }
    let nonce = nonce(directory)?;
    let (namespace, cluster) = (&environment.pod.namespace, &environment.cluster);
    let targets = environment.repoint.targets(cluster, &environment.pod, environment.slice_port);
    let leading: Vec<String> = targets.iter().map(|target| target.path(namespace)).collect();
    let mut attempts = 0;
    loop {
        let error = match claim(access, (namespace, cluster), &nonce, &leading, super::OTHER_TIME).await {
            Ok(Founding::Ours) => {
                tracing::info!(cluster, "This member bootstraps the cluster");
                return Ok(true);
            }
            Ok(Founding::Taken) => {
                tracing::info!(cluster, "The cluster is already bootstrapped; joining it");
                forget(directory)?;
                return Ok(false);
            }
            Err(error) => error,
        };
        if attempts % TELL_EVERY == 0 {
            let remedy = match error {
                ApiError::NotFound => "the controller creates it; is regent-controller running?",
                ApiError::Denied(_) => "the pod's service account needs the Role that the controller creates",
                _ => "the first start of a cluster needs the API server",
            };
            tracing::warn!(%error, remedy, "Cannot claim the bootstrap record in ConfigMap {cluster}-regent");
        }
        attempts += 1;
        sleep(AGAIN).await;
    }
}

/// A member keeps the record claimed: one that was deleted and made anew would let a pod with an empty volume found another cluster.
pub(super) fn keep_claimed(environment: &Environment, access: &Arc<Access>) -> anyhow::Result<()> {
    let directory = &environment.state_dir;
    if !is_member(directory)? || directory.join(NONCE_FILE).exists() {
        return Ok(());
    }
    let (access, nonce) = (Arc::clone(access), crate::random::uuid());
    let (namespace, cluster) = (environment.pod.namespace.clone(), environment.cluster.clone());
    tokio::spawn(async move {
        loop {
            match claim(&access, (&namespace, &cluster), &nonce, &[], super::OTHER_TIME).await {
                Ok(Founding::Taken) => return,
                Ok(Founding::Ours) => {
                    tracing::warn!("Restored the missing bootstrap record in ConfigMap {cluster}-regent");
                    return;
                }
                Err(error) => tracing::debug!(%error, "Cannot read the bootstrap record"),
            }
            sleep(AGAIN_LATER).await;
        }
    });
    Ok(())
}

/// The cluster is there: with an empty directory this member is never its founder again.
pub fn forget(state_dir: &Path) -> anyhow::Result<()> {
    let path = state_dir.join(NONCE_FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => Ok(()),
    }
}

/// A Raft directory with more in it than a newcomer's number: this member belongs to a cluster, whatever the record says.
pub(super) fn is_member(state_dir: &Path) -> anyhow::Result<bool> {
    let raft = state_dir.join(RAFT);
    match fs::read_dir(&raft) {
        Ok(mut entries) => Ok(entries.any(|entry| entry.is_ok_and(|entry| entry.file_name() != NEWCOMER_FILE))),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        // An agent of another user took it, which comes after everything that founds.
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => Ok(true),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", raft.display())),
    }
}

fn nonce(state_dir: &Path) -> anyhow::Result<String> {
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
    fn the_nonce_survives_a_crash_before_the_founding() {
        let dir = tempfile::tempdir().unwrap();
        let first = nonce(dir.path()).unwrap();
        assert_eq!(nonce(dir.path()).unwrap(), first);
        assert!(!first.is_empty());
    }

    #[test]
    fn only_a_directory_without_a_raft_log_may_found() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!is_member(dir.path()).unwrap());
        std::fs::create_dir(dir.path().join(RAFT)).unwrap();
        assert!(!is_member(dir.path()).unwrap());
        std::fs::write(dir.path().join(RAFT).join(NEWCOMER_FILE), "x").unwrap();
        assert!(!is_member(dir.path()).unwrap(), "it waited in vain, and the record was cleared");
        std::fs::write(dir.path().join(RAFT).join("log"), "x").unwrap();
        assert!(is_member(dir.path()).unwrap());
    }
}
