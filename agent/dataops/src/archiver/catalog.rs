//! Records in the repository what the primary's catalog says now, for a time when it no longer does: the accounts for a restore
//! without a live server, and the names of PostgreSQL's tables for `regent changes`.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::Timestamp;
use regent_archive::{BackupHistory, RetentionPolicy};
use regent_engine::traits::Relation;
use regent_node::config::Config;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};

use crate::live;

const MIN_INTERVAL: Duration = Duration::from_secs(60);
/// The pause is at least this many times as long as the queries, which open a session in every PostgreSQL database.
const PAUSE_FACTOR: u32 = 200;
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
/// All names are recorded again after this time, so that older records can expire.
const FULL_INTERVAL: Duration = Duration::from_secs(23 * 3600);

/// Dropping it ends the recording.
pub(super) struct CatalogRecorder(JoinHandle<()>);

/// What the repository has.
#[derive(Default)]
struct Recorded {
    relations: BTreeSet<Relation>,
    accounts: Vec<u8>,
}

impl CatalogRecorder {
    pub(super) fn start(config: &Config, history: &BackupHistory, keep: RetentionPolicy) -> Self {
        Self(spawn_local(run(config.clone(), history.clone(), keep)))
    }
}

impl Drop for CatalogRecorder {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn run(config: Config, history: BackupHistory, keep: RetentionPolicy) {
    loop {
        let (mut recorded, until) = (Recorded::default(), Instant::now() + FULL_INTERVAL);
        while Instant::now() < until {
            let started = Instant::now();
            let (accounts, relations) = (live::accounts(&config).await, live::relations(&config).await);
            let pause = (started.elapsed() * PAUSE_FACTOR).clamp(MIN_INTERVAL, MAX_INTERVAL);
            let accounts = async { recorded.store_accounts(&history, serde_json::to_vec(&accounts?)?).await }.await;
            let relations = async { recorded.store_relations(&history, relations?).await }.await;
            let stored = accounts.and(relations).inspect_err(|error| tracing::info!("Cannot record the catalog: {error:#}"));
            sleep(if stored.is_ok() { pause } else { MIN_INTERVAL }).await;
        }
        if let Err(error) = history.expire_relations(keep.window_start(Timestamp::now())).await {
            tracing::debug!(%error, "Cannot delete old names of tables");
        }
    }
}

impl Recorded {
    async fn store_accounts(&mut self, history: &BackupHistory, snapshot: Vec<u8>) -> anyhow::Result<()> {
        if snapshot != self.accounts {
            history.record_accounts(&snapshot).await?;
            self.accounts = snapshot;
        }
        Ok(())
    }

    async fn store_relations(&mut self, history: &BackupHistory, all: Vec<Relation>) -> anyhow::Result<()> {
        let new: Vec<Relation> = all.iter().filter(|relation| !self.relations.contains(relation)).cloned().collect();
        if !new.is_empty() {
            history.record_relations(&new).await?;
        }
        self.relations = all.into_iter().collect();
        Ok(())
    }
}
