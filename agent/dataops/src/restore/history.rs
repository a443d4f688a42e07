//! Selects the default backup history: that of this member's cluster, never that of another cluster with the same name.

use std::path::Path;

use regent_archive::{Agent, Whose};
use regent_consensus::Identity;
use regent_node::config::Config;
use regent_supervisor::cluster_marker;
use regent_sys::file::with_suffix;

use super::rollback::BEFORE;

/// `from`, `founding`: what a person has named.
pub(super) async fn whose(config: &Config, from: Option<&str>, founding: Option<&str>) -> Whose {
    if let Some(founding) = founding {
        return Whose::Founding(founding.to_owned());
    }
    if from.is_some_and(|from| from != config.cluster) {
        return Whose::Named;
    }
    let view = match Agent::new(config.listen.host, config.listen.api) {
        Ok(agent) => agent.cluster().await.ok(),
        Err(_) => None,
    };
    match view.filter(|view| view.name == config.cluster && !view.cluster_id.is_empty()) {
        Some(view) => Whose::Own(view.cluster_id, Some(view.life)),
        None => own(config).map_or(Whose::Named, |cluster| Whose::Own(cluster, None)),
    }
}

/// What lies on this member's disks says it, also where a restore was interrupted that had set it aside.
pub(super) fn own(config: &Config) -> Option<String> {
    let both = |path: &Path| [path.to_owned(), with_suffix(path, BEFORE)];
    let of_data = |data: &Path| cluster_marker::read(data).ok().flatten();
    let mut data = config.database.iter().flat_map(|database| both(&database.data_dir));
    both(&config.directory).iter().find_map(|path| cluster_id(path)).or_else(|| data.find_map(|path| of_data(&path)))
}

/// The cluster that an agent's directory belongs to.
pub(super) fn cluster_id(directory: &Path) -> Option<String> {
    Identity::read(&directory.join("raft")).ok().flatten()?.cluster_id
}
