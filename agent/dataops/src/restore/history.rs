//! Selects the default backup history: that of this member's cluster, never that of another cluster with the same name.

use std::path::Path;

use regent_archive::{Agent, HistorySelector};
use regent_consensus::Identity;
use regent_node::config::Config;
use regent_supervisor::cluster_marker;
use regent_sys::file::with_suffix;

use super::rollback::BEFORE_SUFFIX;

/// Chooses the backup history to restore from. `from` (a cluster name) and `history_id` override the default.
pub(super) async fn selector(config: &Config, from: Option<&str>, history_id: Option<&str>) -> HistorySelector {
    if let Some(history_id) = history_id {
        return HistorySelector::Founding(history_id.to_owned());
    }
    if from.is_some_and(|from| from != config.cluster) {
        return HistorySelector::Named;
    }
    let view = match Agent::new(config.listen.host, config.listen.api) {
        Ok(agent) => agent.cluster().await.ok(),
        Err(_) => None,
    };
    match view.filter(|view| view.name == config.cluster && !view.cluster_id.is_empty()) {
        Some(view) => HistorySelector::Own(view.cluster_id, Some(view.life)),
        None => local_cluster_id(config).map_or(HistorySelector::Named, |cluster| HistorySelector::Own(cluster, None)),
    }
}

/// Reads the cluster ID from disk, including directories that an interrupted restore has set aside.
pub(crate) fn local_cluster_id(config: &Config) -> Option<String> {
    let both = |path: &Path| [path.to_owned(), with_suffix(path, BEFORE_SUFFIX)];
    let of_data = |data: &Path| cluster_marker::read(data).ok().flatten();
    let mut data = config.database.iter().flat_map(|database| both(&database.data_dir));
    both(&config.directory).iter().find_map(|path| cluster_id(path)).or_else(|| data.find_map(|path| of_data(&path)))
}

/// The cluster that an agent's directory belongs to.
pub(super) fn cluster_id(directory: &Path) -> Option<String> {
    Identity::read(&directory.join("raft")).ok().flatten()?.cluster_id
}
