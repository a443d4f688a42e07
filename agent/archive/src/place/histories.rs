//! The backup histories under one cluster name, and the records that relate them to each other.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use regent_core::Reason;
use serde::{Deserialize, Serialize};

use super::{MANY, Place};
use crate::error::Error;
use crate::fork::{self, Fork};
use crate::layout::{Founding, name};
use crate::store::Store;

/// The folders of a cluster that hold no backups.
const OTHER_FOLDERS: [&str; 2] = ["journal", "disposals"];

/// The cluster that a restore into a new cluster ID continues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Predecessor {
    /// Its ID.
    pub cluster_id: String,
    /// The restore replaced its data. Otherwise it may only be stopped, somewhere else.
    pub replaced: bool,
}

impl Store {
    /// All backup histories of a cluster of this name, oldest first.
    ///
    /// # Errors
    ///
    /// The repository cannot be read.
    pub async fn foundings(&self, cluster: &str) -> Result<Vec<Founding>, Error> {
        let ids = self.folders(cluster).await?.into_iter().filter(|id| !OTHER_FOLDERS.contains(&id.as_str()));
        let read = |id: String| async move { Place::open(self, cluster, &id).founding(cluster, id).await };
        let found: Vec<_> = stream::iter(ids).map(read).buffered(MANY).try_collect().await?;
        let mut foundings: Vec<Founding> = found.into_iter().flatten().collect();
        foundings.sort_by_key(|founding| founding.at);
        Ok(foundings)
    }

    /// The forks of `history`, itself included, that no operator has abandoned. More than one need a decision.
    pub async fn open_forks(&self, cluster: &str, history: &str) -> Result<Vec<String>, Error> {
        let mut forks = self.folders(cluster).await?;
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
}

impl Place {
    /// Records whose backups these are, once.
    ///
    /// # Errors
    ///
    /// The repository refuses the request, or is unreachable.
    pub async fn found(&self, founding: &Founding) -> Result<(), Error> {
        match self.store.get_json::<Founding>(name::FOUNDING).await {
            Ok(known) if known.engine != founding.engine => {
                let why = format!("{} holds backups of {}, not of {}", self.store.url(), known.engine, founding.engine);
                Err(Error::Invalid(Reason::BackupIncompatible.tag(why)))
            }
            Err(Error::Missing { .. }) => self.store.put_record(name::FOUNDING, founding).await,
            read => self.tolerate(read).map(drop),
        }
    }

    /// Without its record, a history is described by its oldest base backup.
    async fn founding(&self, cluster: &str, id: String) -> Result<Option<Founding>, Error> {
        if let Some(founding) = self.find_record::<Founding>(name::FOUNDING).await? {
            return Ok(Some(founding));
        }
        let oldest = self.bases().await?.into_iter().map(|base| base.manifest).min_by_key(|manifest| manifest.at);
        self.check_access().await?;
        Ok(oldest.map(|manifest| Founding { cluster: cluster.to_owned(), id, engine: manifest.engine, at: manifest.at }))
    }

    /// Where this history left another, if it is a fork.
    pub async fn fork(&self) -> Result<Option<Fork>, Error> {
        self.find_record(name::FORK).await
    }

    /// Makes this history a fork.
    pub async fn record_fork(&self, fork: &Fork) -> Result<(), Error> {
        self.store.put_record(name::FORK, fork).await
    }

    /// This history without what was written after `fork` left it. For reading only.
    #[must_use]
    pub fn before(self, fork: &Fork) -> Self {
        Self { last: Some(fork.last.unwrap_or_default()), ..self }
    }

    /// Records an operator's decision about this fork. It deletes no backup.
    pub async fn set_abandoned(&self, is_abandoned: bool) -> Result<(), Error> {
        match (is_abandoned, self.store.exists(name::ABANDONED).await?) {
            (true, false) => self.store.put_record(name::ABANDONED, &serde_json::json!({ "at": Timestamp::now() })).await,
            (false, true) => self.store.delete(name::ABANDONED).await,
            _ => Ok(()),
        }
    }

    /// The cluster that this one continues.
    pub async fn predecessor(&self) -> Result<Option<Predecessor>, Error> {
        self.find_record(name::PREDECESSOR).await
    }

    /// Records it, unless one is recorded.
    pub async fn record_predecessor(&self, predecessor: &Predecessor) -> Result<(), Error> {
        if self.store.exists(name::PREDECESSOR).await? {
            return Ok(());
        }
        self.store.put_record(name::PREDECESSOR, predecessor).await
    }
}
