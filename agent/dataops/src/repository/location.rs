//! Finds a cluster's backups, by a member's configuration or by the repository's URL alone.

use anyhow::{Context as _, ensure};
use regent_archive::{BackupHistory, HistoryRecord, Repository};
use regent_core::Reason;
use regent_node::config::Config;
use regent_node::config::source::ConfigSource;
use regent_node::state::backup_status;

use super::related;
use crate::backup::identity::current_history;
use crate::command::StoreArgs;

#[derive(clap::Args)]
#[command(
    mut_arg("config", |config| config.help("Use the repository and the cluster of this member")),
    mut_arg("url", |url| url.requires("cluster"))
)]
pub(crate) struct LocationArgs {
    #[command(flatten)]
    source: ConfigSource,
    #[command(flatten)]
    store: StoreArgs,
    /// With --store: use the backups of the cluster with this name. For a cluster on Kubernetes, append /NAMESPACE to the URL.
    #[arg(long, value_name = "NAME", requires = "url")]
    cluster: Option<String>,
}

pub(crate) struct Location {
    pub(crate) store: Repository,
    pub(crate) cluster: String,
    pub(crate) config: Option<Config>,
    /// The history that this member writes to, if its agent runs.
    pub(crate) own_history_id: Option<String>,
}

impl LocationArgs {
    pub(crate) async fn open(&self) -> anyhow::Result<Location> {
        if let Some((settings, cluster)) = self.store.explicit_settings().zip(self.cluster.clone()) {
            return Ok(Location { store: Repository::open(&settings)?, cluster, config: None, own_history_id: None });
        }
        let config = self.source.load_for_backups()?;
        let (store, own) = (Repository::open(&self.store.settings(&config)?)?, current_history(&config).await);
        Ok(Location { store, cluster: config.cluster.clone(), config: Some(config), own_history_id: own })
    }
}

impl Location {
    pub(crate) fn history(&self, id: &str) -> BackupHistory {
        BackupHistory::open(&self.store, &self.cluster, id)
    }

    /// All histories under the cluster's name, oldest first. There is at least one.
    pub(crate) async fn histories(&self) -> anyhow::Result<Vec<HistoryRecord>> {
        let (all, url) = (self.store.histories(&self.cluster).await?, self.store.url());
        let reason = format!("{url} has no backups of a cluster '{}': check the URL and the name", self.cluster);
        ensure!(!all.is_empty(), Reason::NoBaseBackup.tag(reason));
        Ok(all)
    }

    /// Returns the `named` history, or else those of this member's cluster, or else all under the cluster's name.
    pub(crate) async fn select_histories(&self, named: Option<&str>) -> anyhow::Result<Vec<String>> {
        let all: Vec<String> = self.histories().await?.into_iter().map(|history| history.id).collect();
        if let Some(named) = named {
            let unknown = || Reason::InvalidRequest.tag(format!("there is no backup history '{named}', only {}", all.join(", ")));
            return Ok(vec![all.iter().find(|id| *id == named).with_context(unknown)?.clone()]);
        }
        let Some(own) = &self.own_history_id else { return Ok(all) };
        let earlier = related::list(&self.store, &self.cluster, own).await?;
        Ok(earlier.into_iter().map(|history| history.id).chain([own.clone()]).collect())
    }

    /// Makes the local archiver rescan the repository now. Other members' archivers notice the change within a minute.
    pub(crate) fn request_rescan(&self) {
        if let Some(config) = self.config.as_ref().filter(|_| self.own_history_id.is_some()) {
            let _best_effort = regent_sys::file::create_shared(&config.exchange().join(backup_status::RESCAN_FILE));
        }
    }
}
