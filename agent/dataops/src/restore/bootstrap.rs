//! Keeps a new `Database` from starting empty over the backups of an earlier one of its name. It runs in the first pod.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use regent_archive::{BackupHistory, Repository};
use regent_core::{Reason, pod_env};
use regent_node::config::Config;
use regent_sys::fs;
use tokio::time::{sleep, timeout};

use super::rebuild;

/// The kubelet restarts a failed container after up to five minutes, so one that has reported its refusal waits instead.
const CHOICE_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CHOICES: &str = "Set ifBackupsExist to Restore or to StartEmpty";

/// What the controller has made of the spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Stall,
    Restore,
    StartEmpty,
    /// `from` names another `Database` or its Backup, which is the newest cluster of that name.
    Clone,
}

impl Choice {
    /// `None` outside of a `Database`. A missing file allows nothing.
    pub(super) fn read() -> Option<Self> {
        Some(match fs::read_to_string(std::env::var_os(pod_env::IF_BACKUPS_EXIST)?).unwrap_or_default().trim() {
            "Restore" => Self::Restore,
            "StartEmpty" => Self::StartEmpty,
            "Clone" => Self::Clone,
            _ => Self::Stall,
        })
    }
}

/// Whether the cluster's own backups are to be restored. Otherwise it starts empty.
pub(super) async fn should_restore(config: &Config) -> anyhow::Result<bool> {
    let marker = refusal_marker();
    if fs::read_to_string(&marker).is_ok() {
        let chosen = async {
            while Choice::read() == Some(Choice::Stall) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _refuses_again = timeout(CHOICE_TIMEOUT, chosen).await;
    }
    let choice = Choice::read();
    if choice == Some(Choice::StartEmpty) {
        return Ok(false);
    }
    let unknown =
        "cannot tell whether an earlier database of this name has backups. Correct `backup`, or set ifBackupsExist: StartEmpty";
    let store = Repository::open(&config.backup.as_ref().context(unknown)?.settings()).context(unknown)?;
    let Some(newest) = newest_backup(&store, &config.cluster).await.context(unknown)? else { return Ok(false) };
    if choice != Some(Choice::Restore) {
        let _only_saves_time = fs::write(&marker, "");
        let place = format!("{}/{}", store.url(), config.cluster);
        bail!(
            Reason::BackupsFound.tag(format!("{place} has backups of an earlier database, the newest of {newest:.0}. {CHOICES}"))
        );
    }
    let interval_s = config.backup.as_ref().map(|backup| backup.interval_s);
    rebuild::require_silence(&store, &config.cluster, interval_s).await.map(|()| true)
}

/// It lasts as long as the pod.
fn refusal_marker() -> PathBuf {
    std::env::temp_dir().join("regent-backups-found")
}

async fn newest_backup(store: &Repository, cluster: &str) -> anyhow::Result<Option<jiff::Timestamp>> {
    let mut newest = None;
    for history in store.histories(cluster).await? {
        // An unreadable backup counts too, because another key or a repair may open it.
        let names = BackupHistory::open(store, cluster, &history.id).base_names().await?;
        newest = newest.max(names.iter().map(|id| id.time().unwrap_or(history.at)).max());
    }
    Ok(newest)
}
