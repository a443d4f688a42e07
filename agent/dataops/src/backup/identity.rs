//! Reads the backup history ID and the Raft promotion records, which tell a cluster's backups from those of a clone of it.

use regent_archive::fork::Promotion;
use regent_archive::{Agent, EpochId};
use regent_core::state::Outcome;
use regent_core::view::ClusterView;
use regent_node::config::Config;
use regent_node::state::backup_history;

/// The history that this member writes to. `None` unless its agent runs.
pub(crate) async fn current_history(config: &Config) -> Option<String> {
    let view = Agent::new(config.listen.host, config.listen.api).ok()?.cluster().await.ok()?;
    let is_member = view.name == config.cluster && !view.cluster_id.is_empty();
    is_member.then(|| backup_history::current(config.exchange(), &view.cluster_id, view.life))
}

/// The cluster's promotions, oldest first.
pub(crate) fn promotions(view: &ClusterView) -> impl DoubleEndedIterator<Item = Promotion> {
    let completed = view.history.iter().filter(|entry| entry.outcome != Outcome::GivenUp);
    completed.map(|entry| Promotion::new(EpochId { generation: view.generation, epoch: entry.epoch }, entry.at_ms))
}
