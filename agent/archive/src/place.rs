//! Reads and writes one backup history in the repository.

mod base;
mod dispose;
mod drills;
mod expire;
mod key;
mod life;
mod log;
mod outline;
mod pieces;
mod summaries;
pub(crate) mod writers;

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use regent_core::Reason;
use regent_sys::fs;
use tokio::task::spawn_blocking;

use crate::catalogue::{Base, Catalogue};
use crate::error::Error;
use crate::layout::{BaseId, Began, Founding, Reign, Verified, name};
use crate::paged::chain::restorable;
use crate::store::Store;

pub use dispose::Disposable;
pub use life::{Life, Overview};
pub use log::Log;
pub use outline::Outline;

/// Parts that come down at once. Each takes up to 32 MiB of memory.
const DOWN: usize = 6;
/// Small things that are read at once.
const MANY: usize = 32;

/// An open store below one founding. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Place {
    pub(crate) store: Store,
}

/// How far a copy has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes that were copied.
    pub done: u64,
    /// Bytes in all.
    pub total: u64,
}

/// Is told of each part that is done.
pub type Told<'a> = &'a (dyn Fn(Progress) + Send + Sync);

// === impl Store ===

impl Store {
    /// All foundings of a cluster of this name, oldest first.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub async fn foundings(&self, cluster: &str) -> Result<Vec<Founding>, Error> {
        let here = &self.below(cluster);
        let read = |id: String| async move { here.find_json::<Founding>(&format!("{id}/{}", name::FOUNDING)).await };
        let found: Vec<_> = stream::iter(here.folders("").await?).map(read).buffered(MANY).try_collect().await?;
        let mut foundings: Vec<Founding> = found.into_iter().flatten().collect();
        foundings.sort_by_key(|founding| founding.at);
        Ok(foundings)
    }
}

// === impl Place ===

impl Place {
    /// The backups of one founding of a cluster.
    #[must_use]
    pub fn open(store: &Store, cluster: &str, founding: &str) -> Self {
        Self { store: store.below(cluster).below(founding) }
    }

    /// Writes down whose backups these are, once.
    ///
    /// # Errors
    ///
    /// The store refuses, or is away.
    pub async fn found(&self, founding: &Founding) -> Result<(), Error> {
        match self.store.find_json::<Founding>(name::FOUNDING).await? {
            Some(known) if known.engine == founding.engine => Ok(()),
            Some(known) => Err(Error::Invalid(Reason::BackupIncompatible.tag(format!(
                "{} holds backups of {}, not of {}",
                self.store.url(),
                known.engine,
                founding.engine
            )))),
            None => self.store.put_json(name::FOUNDING, founding).await,
        }
    }

    /// Everything that is known of this founding, from names and headers alone: no key is needed. It holds every piece header,
    /// which can take gigabytes: prefer [`Place::outline`].
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub async fn catalogue(&self) -> Result<Catalogue, Error> {
        self.catalogue_of(self.bases().await?).await
    }

    /// All finished backups whose ancestors exist.
    pub(crate) async fn bases(&self) -> Result<Vec<Base>, Error> {
        let ids = self.base_names().await?;
        let base = |id: BaseId| async move {
            let Some(manifest) = self.store.find_json(&name::manifest(&id)).await? else { return Ok(None) };
            let verified = self.verification(&id).await?;
            Ok::<_, Error>(Some(Base { id, manifest, verified }))
        };
        let bases: Vec<Option<Base>> = stream::iter(ids).map(base).buffer_unordered(MANY).try_collect().await?;
        Ok(restorable(&bases.into_iter().flatten().collect::<Vec<_>>()))
    }

    /// The record of a base backup's verification, if it has one.
    ///
    /// # Errors
    ///
    /// The repository cannot be read.
    pub async fn verification(&self, base: &BaseId) -> Result<Option<Verified>, Error> {
        self.store.find_json(&name::verified(base)).await
    }

    /// What the log makes of these bases.
    async fn catalogue_of(&self, bases: Vec<Base>) -> Result<Catalogue, Error> {
        let began = self.epochs().await?;
        let mut pieces = BTreeMap::new();
        for reign in self.reigns().await? {
            pieces.insert(reign, self.pieces(reign).await?);
        }
        Ok(Catalogue::new(bases, pieces, began))
    }

    /// Where each epoch began.
    pub(crate) async fn epochs(&self) -> Result<BTreeMap<Reign, Began>, Error> {
        let names = self.store.list(name::EPOCHS, None).await?;
        let read =
            |(name, _): (String, u64)| async move { self.store.get_json::<Began>(&format!("{}/{name}", name::EPOCHS)).await };
        let began: Vec<Began> = stream::iter(names).map(read).buffer_unordered(MANY).try_collect().await?;
        Ok(began.into_iter().map(|began| (began.reign, began)).collect())
    }

    /// Writes down where an epoch begins, before its first piece.
    pub(crate) async fn begin_epoch(&self, began: &Began) -> Result<(), Error> {
        self.store.put_json(&name::epoch(began.reign), began).await
    }
}

/// An empty directory with room for `bytes`.
fn prepare(target: &Path, bytes: u64) -> Result<(), Error> {
    fs::create_dir_all(target).map_err(Error::local("make", target))?;
    if fs::read_dir(target).map_err(Error::local("read", target))?.next().is_some() {
        return Err(Error::Invalid(
            Reason::DataDirectoryNotEmpty
                .tag(format!("{} is not empty: choose another directory, or move its contents", target.display())),
        ));
    }
    let room = rustix::fs::statvfs(target).map_err(|error| Error::local("measure", target)(error.into()))?;
    let free = room.f_bavail.saturating_mul(room.f_frsize);
    if free < bytes {
        let (free, bytes) = (free >> 20, bytes >> 20);
        return Err(Error::Invalid(
            Reason::NotEnoughSpace.tag(format!("{} has {free} MiB free, but the restore needs {bytes} MiB", target.display())),
        ));
    }
    Ok(())
}

pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    match spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => Err(Error::local("run", Path::new("a worker thread"))(error.into())),
    }
}
