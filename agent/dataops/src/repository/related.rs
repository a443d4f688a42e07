//! The backup histories that belong to a cluster besides its current one.

use std::path::Path;

use jiff::Timestamp;
use regent_archive::layout::split_history_id;
use regent_archive::{BackupHistory, Error, HistoryRecord, Predecessor, Repository};
use regent_sys::fs;

/// A restore records a cluster ID in this file of the data directory: that of the cluster that it replaced, or else of the one
/// whose backup it restored. The new cluster's first archiver reads it.
const PREDECESSOR_FILE: &str = ".regent-predecessor";

/// A history from before a restore, an upgrade or a fork.
pub(crate) struct RelatedHistory {
    pub(crate) id: String,
    /// When the next history began.
    pub(crate) superseded_at: Option<Timestamp>,
    /// False if the cluster that wrote this history may still exist. The history is then listed, but nothing in it is deleted.
    pub(crate) is_owned: bool,
}

/// The histories related to the current history `own`, oldest first, excluding `own`.
pub(crate) async fn list(store: &Repository, cluster: &str, own: &str) -> Result<Vec<RelatedHistory>, Error> {
    let all = store.histories(cluster).await?;
    let of_cluster = |id: &str| all.iter().filter(|history| split_history_id(&history.id).0 == id).collect::<Vec<_>>();
    let (mut found, mut histories, mut is_owned) =
        (Vec::<(&HistoryRecord, bool)>::new(), of_cluster(split_history_id(own).0), true);
    while let Some(&first) = histories.first().filter(|first| found.iter().all(|(known, _)| known.id != first.id)) {
        found.extend(histories.iter().map(|history| (*history, is_owned)));
        let Some(predecessor) = BackupHistory::open(store, cluster, &first.id).predecessor().await? else { break };
        (histories, is_owned) = (of_cluster(&predecessor.cluster_id), is_owned && predecessor.replaced);
        // Stop if the preceding cluster archived after the restore: the restore was then a rehearsal, or was rolled back.
        if was_written_since(store, &histories, first.at).await? {
            break;
        }
    }
    found.sort_by_key(|(history, _)| history.at);
    let next = |history: &HistoryRecord| found.iter().map(|(next, _)| next.at).find(|at| *at > history.at);
    let others = found.iter().filter(|(history, _)| history.id != own);
    Ok(others
        .map(|&(history, is_owned)| RelatedHistory { id: history.id.clone(), superseded_at: next(history), is_owned })
        .collect())
}

async fn was_written_since(store: &Repository, histories: &[&HistoryRecord], since: Timestamp) -> Result<bool, Error> {
    for history in histories {
        if BackupHistory::open(store, &history.cluster, &history.id).outline().await?.overview().log_end > Some(since) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Records in `data` the cluster that preceded a restore, and whether the restore `replaced` its data. Blocking I/O.
pub(crate) fn write_predecessor(data: &Path, cluster_id: String, replaced: bool) {
    let mut predecessor = Predecessor::default();
    (predecessor.cluster_id, predecessor.replaced) = (cluster_id, replaced);
    let write = || {
        regent_sys::file::write_private(&data.join(PREDECESSOR_FILE), serde_json::to_vec(&predecessor)?)?;
        anyhow::Ok(regent_archive::replay::inherit_owner(data)?)
    };
    if let Err(error) = write() {
        println!("WARNING: the new cluster will not list or expire the earlier backups: {error:#}");
    }
}

/// Reads what [`write_predecessor`] recorded. Blocking I/O.
pub(crate) fn read_predecessor(data: &Path) -> Option<Predecessor> {
    serde_json::from_slice(&fs::read(data.join(PREDECESSOR_FILE)).ok()?).ok()
}
