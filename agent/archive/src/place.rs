//! Reads and writes one backup history in the repository.

pub(crate) mod base;
mod dispose;
mod drills;
mod dumps;
pub(crate) mod envelope;
mod expire;
mod histories;
mod key;
mod life;
mod log;
mod outcomes;
mod outline;
mod pieces;
mod scrub;
mod summaries;
mod tolerant;
pub(crate) mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use regent_core::Reason;
use regent_sys::fs;
use tokio::task::spawn_blocking;

use crate::catalogue::{Base, Catalogue, PieceId};
use crate::damage::{Damage, MISSING};
use crate::error::Error;
use crate::layout::{BaseId, Began, Reign, Verified, name};
use crate::paged::chain::restorable;
use crate::store::Store;

pub use dispose::Disposable;
pub use dumps::Dumps;
pub use histories::Predecessor;
pub use life::{Life, Overview};
pub use log::Log;
pub use outcomes::{Failure, Scrub, Task};
pub use outline::Outline;

/// Parts that come down at once. Each takes up to 32 MiB of memory.
const DOWN: usize = 6;
/// Small things that are read at once.
const MANY: usize = 32;

/// An open store below one founding. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Place {
    pub(crate) store: Store,
    noted: tolerant::Noted,
    /// Set by [`Place::before`]: later pieces belong to another fork.
    last: Option<PieceId>,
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

// === impl Place ===

impl Place {
    /// The backups of one founding of a cluster.
    #[must_use]
    pub fn open(store: &Store, cluster: &str, founding: &str) -> Self {
        Self::of(store.below(cluster).below(founding))
    }

    /// Whether new objects are encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.store.key().is_some()
    }

    fn of(store: Store) -> Self {
        Self { store, noted: tolerant::Noted::default(), last: None }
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
        self.bases_named(self.base_names().await?).await
    }

    async fn bases_named(&self, ids: Vec<BaseId>) -> Result<Vec<Base>, Error> {
        let base = |id: BaseId| async move {
            let manifest = self.find_record(&name::manifest(&id)).await?;
            let verified = self.verification(&id).await?;
            // Regent deletes the verification before the manifest, and incremental backups before their parents.
            if manifest.is_none() && verified.is_some() {
                self.note_missing(&name::manifest(&id));
            }
            Ok::<_, Error>(manifest.map(|manifest| Base { id, manifest, verified }))
        };
        let bases: Vec<Option<Base>> = stream::iter(ids).map(base).buffer_unordered(MANY).try_collect().await?;
        let bases: Vec<Base> = bases.into_iter().flatten().collect();
        for parent in bases.iter().filter_map(|base| base.manifest.parent.as_ref()) {
            if bases.iter().all(|base| base.id != *parent) {
                self.note_missing(&name::manifest(parent));
            }
        }
        Ok(restorable(&bases))
    }

    fn note_missing(&self, object: &str) {
        if !self.has_noted(object) {
            self.note(Damage::new(object, MISSING));
        }
    }

    /// The record of a base backup's verification, if it has one.
    ///
    /// # Errors
    ///
    /// The repository cannot be read.
    pub async fn verification(&self, base: &BaseId) -> Result<Option<Verified>, Error> {
        self.find_record(&name::verified(base)).await
    }

    /// What the log makes of these bases.
    async fn catalogue_of(&self, bases: Vec<Base>) -> Result<Catalogue, Error> {
        let (mut pieces, listed) = (BTreeMap::new(), self.sources().await?);
        for (reign, sources) in listed {
            let blocks = crate::summary::blocks(&[(reign, sources)], Vec::new());
            let blocks = blocks.into_iter().map(|block| (reign, block.sources)).collect();
            pieces.insert(reign, self.headers(blocks).try_concat().await?);
        }
        Ok(Catalogue::new(bases, pieces, self.epochs().await?).with_damage(self.noted()))
    }

    /// The epochs that have a record, in order.
    pub(crate) async fn recorded_epochs(&self) -> Result<Vec<Reign>, Error> {
        let names = self.store.list(name::EPOCHS, None).await?;
        Ok(names.iter().filter_map(|(name, _)| name.strip_suffix(".json")?.parse().ok()).collect())
    }

    /// Where each epoch began.
    pub(crate) async fn epochs(&self) -> Result<BTreeMap<Reign, Began>, Error> {
        let (recorded, archived) = tokio::try_join!(self.recorded_epochs(), self.reigns())?;
        let mut reigns: BTreeSet<Reign> = recorded.into_iter().chain(archived).collect();
        reigns.retain(|reign| self.last.is_none_or(|(last, _)| *reign <= last));
        let began: Vec<_> = stream::iter(reigns).map(|reign| self.epoch(reign)).buffer_unordered(MANY).try_collect().await?;
        Ok(began.into_iter().flatten().map(|began| (began.reign, began)).collect())
    }

    async fn epoch(&self, reign: Reign) -> Result<Option<Began>, Error> {
        if let Some(began) = self.find_record(&name::epoch(reign)).await? {
            return Ok(Some(began));
        }
        let Some((_, envelope)) = self.tolerate(self.first_line(reign, 1).await)? else { return Ok(None) };
        self.note_missing(&name::epoch(reign));
        Ok(envelope.began)
    }

    /// Writes down where an epoch begins, before its first piece.
    pub(crate) async fn begin_epoch(&self, began: &Began) -> Result<(), Error> {
        self.store.put_record(&name::epoch(began.reign), began).await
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
