//! The backup histories under one cluster name, and the records that relate them to each other.

use futures_util::{StreamExt as _, stream};
use jiff::Timestamp;
use regent_core::Reason;
use serde::{Deserialize, Serialize};

use super::{BackupHistory, PARALLEL_READS};
use crate::error::Error;
use crate::fork::{self, Fork};
use crate::layout::{HistoryRecord, name};
use crate::repository::Repository;

/// The directories of a cluster that hold no backups.
const NON_BACKUP_DIRS: [&str; 2] = ["journal", "disposals"];

/// The source cluster of a restore that created a new cluster ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Predecessor {
    pub cluster_id: String,
    /// The restore replaced that cluster's data. Otherwise the cluster may still exist elsewhere, merely stopped.
    pub replaced: bool,
}

impl Repository {
    /// All backup histories of a cluster of this name, oldest first.
    pub async fn histories(&self, cluster: &str) -> Result<Vec<HistoryRecord>, Error> {
        let ids = self.list_dirs(cluster).await?.into_iter().filter(|id| !NON_BACKUP_DIRS.contains(&id.as_str()));
        let read = |id: String| async move { BackupHistory::open(self, cluster, &id).read_record(cluster, id).await };
        let found: Vec<_> = stream::iter(ids).map(read).buffered(PARALLEL_READS).collect().await;
        // These credentials may be meant for one cluster of this name only. If they open none, that is the error.
        let has_access = found.iter().any(|record| matches!(record, Ok(Some(_))));
        let found = found.into_iter().filter(|record| !(has_access && matches!(record, Err(Error::Refused { .. }))));
        let mut histories: Vec<HistoryRecord> = found.filter_map(Result::transpose).collect::<Result<_, _>>()?;
        histories.sort_by_key(|history| history.at);
        Ok(histories)
    }

    /// The forks of `history`, itself included, that no operator has abandoned. If there are several, an operator must choose.
    pub async fn open_forks(&self, cluster: &str, history: &str) -> Result<Vec<String>, Error> {
        let mut forks = self.list_dirs(cluster).await?;
        forks.retain(|id| fork::root(id) == fork::root(history));
        if forks.iter().all(|id| id == history) {
            return Ok(vec![history.to_owned()]);
        }
        let mut open = Vec::new();
        for id in forks {
            if !self.exists(&format!("{cluster}/{id}/{}", name::ABANDONED)).await? {
                open.push(id);
            }
        }
        Ok(open)
    }

    /// The forks that lead to `history`, nearest first.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub async fn fork_chain(&self, cluster: &str, history: &str) -> Result<Vec<Fork>, Error> {
        let (mut chain, mut child) = (Vec::<Fork>::new(), BackupHistory::open(self, cluster, history));
        while let Some(fork) = child.fork().await? {
            // A damaged repository may have a cycle.
            if fork.parent == history || chain.iter().any(|known| known.parent == fork.parent) {
                break;
            }
            child = BackupHistory::open(self, cluster, &fork.parent);
            chain.push(fork);
        }
        Ok(chain)
    }
}

impl BackupHistory {
    /// Stores the history's record, unless it exists.
    pub async fn initialize(&self, record: &HistoryRecord) -> Result<(), Error> {
        match self.repo.get_json::<HistoryRecord>(name::HISTORY).await {
            Ok(known) if known.engine != record.engine => {
                let message = format!("{} holds backups of {}, not of {}", self.repo.url(), known.engine, record.engine);
                Err(Error::Invalid(Reason::BackupIncompatible.tag(message)))
            }
            Err(Error::Missing { .. }) => self.repo.put_checksummed_json(name::HISTORY, record).await,
            read => self.tolerate_unreadable(read).map(drop),
        }
    }

    /// Reads the history's record. If that is missing, derives it from the oldest base backup.
    async fn read_record(&self, cluster: &str, id: String) -> Result<Option<HistoryRecord>, Error> {
        if let Some(record) = self.find_record::<HistoryRecord>(name::HISTORY).await? {
            return Ok(Some(record));
        }
        let oldest = self.bases().await?.into_iter().map(|base| base.manifest).min_by_key(|manifest| manifest.at);
        self.check_access().await?;
        Ok(oldest.map(|manifest| HistoryRecord { cluster: cluster.to_owned(), id, engine: manifest.engine, at: manifest.at }))
    }

    /// Where this history forked from another, if it did.
    pub async fn fork(&self) -> Result<Option<Fork>, Error> {
        self.find_record(name::FORK).await
    }

    /// Makes this history a fork.
    pub async fn record_fork(&self, fork: &Fork) -> Result<(), Error> {
        self.repo.put_checksummed_json(name::FORK, fork).await
    }

    /// A read-only view of this history up to the point of the `fork`.
    #[must_use]
    pub fn before_fork(self, fork: &Fork) -> Self {
        Self { fork_point: Some(fork.last.unwrap_or_default()), ..self }
    }

    /// Records whether an operator has abandoned this fork. Deletes no backup.
    pub async fn set_abandoned(&self, is_abandoned: bool) -> Result<(), Error> {
        match (is_abandoned, self.repo.exists(name::ABANDONED).await?) {
            (true, false) => {
                self.repo.put_checksummed_json(name::ABANDONED, &serde_json::json!({ "at": Timestamp::now() })).await
            }
            (false, true) => self.repo.delete(name::ABANDONED).await,
            _ => Ok(()),
        }
    }

    /// The cluster that this cluster was restored from.
    pub async fn predecessor(&self) -> Result<Option<Predecessor>, Error> {
        self.find_record(name::PREDECESSOR).await
    }

    /// Does nothing if a predecessor is already recorded.
    pub async fn record_predecessor(&self, predecessor: &Predecessor) -> Result<(), Error> {
        if self.repo.exists(name::PREDECESSOR).await? {
            return Ok(());
        }
        self.repo.put_checksummed_json(name::PREDECESSOR, predecessor).await
    }
}
