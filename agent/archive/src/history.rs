//! Reads and writes one backup history: a cluster's base backups, and its archived WAL or binlog chunks (pieces).

pub(crate) mod base;
mod changes;
mod dispose;
mod drills;
mod dumps;
pub(crate) mod envelope;
mod expire;
mod histories;
mod incarnation;
mod key;
mod known_damage;
mod log;
mod outcomes;
mod outline;
mod pieces;
mod relations;
mod scrub;
mod summaries;
mod unreplayable;
pub(crate) mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use regent_core::Reason;
use regent_sys::fs;
use tokio::task::spawn_blocking;

use crate::catalogue::{BaseBackup, Catalogue, PieceId};
use crate::damage::{Damage, MISSING_REASON};
use crate::error::Error;
use crate::layout::{BaseId, EpochId, EpochStart, Verified, name};
use crate::paged::chain::restorable;
use crate::repository::Repository;

pub use changes::Covered;
pub use dispose::Disposable;
pub use dumps::Dumps;
pub use histories::Predecessor;
pub use incarnation::{Incarnation, Overview};
pub use log::Log;
pub use outcomes::{Failure, Scrub, Task};
pub use outline::Outline;

/// Concurrent downloads of pieces. Each takes up to 32 MiB of memory.
const PARALLEL_DOWNLOADS: usize = 6;
/// Concurrent reads of small objects.
const PARALLEL_READS: usize = 32;

/// A handle to one backup history in the repository. Cheap to clone.
#[derive(Clone, Debug)]
pub struct BackupHistory {
    pub(crate) repo: Repository,
    damage: known_damage::KnownDamage,
    /// Set by [`BackupHistory::before_fork`]: later pieces belong to another fork.
    fork_point: Option<PieceId>,
}

/// The progress of a transfer, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub done: u64,
    pub total: u64,
}

/// Called after each transferred part.
pub type ProgressFn<'a> = &'a (dyn Fn(Progress) + Send + Sync);

impl BackupHistory {
    #[must_use]
    pub fn open(repo: &Repository, cluster: &str, id: &str) -> Self {
        Self::from_repository(repo.subdir(cluster).subdir(id))
    }

    /// Whether new objects are encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.repo.key().is_some()
    }

    fn from_repository(repo: Repository) -> Self {
        Self { repo, damage: known_damage::KnownDamage::default(), fork_point: None }
    }

    /// Reads the full catalog from object names and headers, so no key is needed. It holds every piece header, which can take
    /// gigabytes: prefer [`BackupHistory::outline`].
    pub async fn catalogue(&self) -> Result<Catalogue, Error> {
        self.catalogue_of(self.bases().await?).await
    }

    /// All finished base backups, except incremental ones that depend on a missing backup.
    pub(crate) async fn bases(&self) -> Result<Vec<BaseBackup>, Error> {
        self.bases_named(self.base_names().await?).await
    }

    async fn bases_named(&self, ids: Vec<BaseId>) -> Result<Vec<BaseBackup>, Error> {
        let base = |id: BaseId| async move {
            let manifest = self.find_record(&name::manifest(&id)).await?;
            let verified = self.verification(&id).await?;
            // Regent deletes a backup's verification record and its incremental backups before its manifest. If one of them
            // remains, a missing manifest therefore counts as damage.
            if manifest.is_none() && verified.is_some() {
                self.note_missing(&name::manifest(&id));
            }
            Ok::<_, Error>(manifest.map(|manifest| BaseBackup { id, manifest, verified }))
        };
        let bases: Vec<Option<BaseBackup>> = stream::iter(ids).map(base).buffer_unordered(PARALLEL_READS).try_collect().await?;
        let bases: Vec<BaseBackup> = bases.into_iter().flatten().collect();
        for parent in bases.iter().filter_map(|base| base.manifest.parent.as_ref()) {
            if bases.iter().all(|base| base.id != *parent) {
                self.note_missing(&name::manifest(parent));
            }
        }
        Ok(restorable(&bases))
    }

    fn note_missing(&self, object: &str) {
        if !self.is_damaged(object) {
            self.note_damage(Damage::new(object, MISSING_REASON));
        }
    }

    /// The record of a base backup's verification, if it has one.
    pub async fn verification(&self, base: &BaseId) -> Result<Option<Verified>, Error> {
        self.find_record(&name::verified(base)).await
    }

    /// Builds the catalog from these base backups and the archive.
    async fn catalogue_of(&self, bases: Vec<BaseBackup>) -> Result<Catalogue, Error> {
        let (mut pieces, listed) = (BTreeMap::new(), self.header_sources().await?);
        for (epoch, sources) in listed {
            let blocks = crate::summary::blocks(&[(epoch, sources)], Vec::new());
            let blocks = blocks.into_iter().map(|block| (epoch, block.sources)).collect();
            pieces.insert(epoch, self.headers(blocks).try_concat().await?);
        }
        Ok(Catalogue::new(bases, pieces, self.epochs().await?).with_damage(self.known_damage()))
    }

    /// The epochs (primary terms) that have a start record, in order.
    pub(crate) async fn recorded_epochs(&self) -> Result<Vec<EpochId>, Error> {
        let names = self.repo.list(name::EPOCHS, None).await?;
        Ok(names.iter().filter_map(|(name, _)| name.strip_suffix(".json")?.parse().ok()).collect())
    }

    /// The start record of each epoch.
    pub(crate) async fn epochs(&self) -> Result<BTreeMap<EpochId, EpochStart>, Error> {
        let (recorded, archived) = tokio::try_join!(self.recorded_epochs(), self.archived_epochs())?;
        let mut epochs: BTreeSet<EpochId> = recorded.into_iter().chain(archived).collect();
        epochs.retain(|epoch| self.fork_point.is_none_or(|(last, _)| *epoch <= last));
        let starts: Vec<_> =
            stream::iter(epochs).map(|epoch| self.epoch_start(epoch)).buffer_unordered(PARALLEL_READS).try_collect().await?;
        Ok(starts.into_iter().flatten().map(|start| (start.reign, start)).collect())
    }

    async fn epoch_start(&self, epoch: EpochId) -> Result<Option<EpochStart>, Error> {
        if let Some(start) = self.find_record(&name::epoch(epoch)).await? {
            return Ok(Some(start));
        }
        let Some((_, envelope)) = self.tolerate_unreadable(self.read_header(epoch, 1).await)? else { return Ok(None) };
        self.note_missing(&name::epoch(epoch));
        Ok(envelope.epoch_start)
    }

    /// Stores an epoch's start record. It must precede the epoch's first piece.
    pub(crate) async fn begin_epoch(&self, start: &EpochStart) -> Result<(), Error> {
        self.repo.put_checksummed_json(&name::epoch(start.reign), start).await
    }

    pub(crate) async fn creates_atomically(&self) -> Result<bool, Error> {
        self.repo.creates_atomically().await
    }
}

/// Creates `target`, and checks that it is empty and has `bytes` of free space.
fn prepare_dir(target: &Path, bytes: u64) -> Result<(), Error> {
    fs::create_dir_all(target).map_err(Error::local("create", target))?;
    if fs::read_dir(target).map_err(Error::local("read", target))?.next().is_some() {
        return Err(Error::Invalid(
            Reason::DataDirectoryNotEmpty
                .tag(format!("{} is not empty: choose another directory, or move its contents", target.display())),
        ));
    }
    let stats = rustix::fs::statvfs(target).map_err(|error| Error::local("read the free space of", target)(error.into()))?;
    let free = stats.f_bavail.saturating_mul(stats.f_frsize);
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
        Ok(result) => result,
        Err(error) => Err(Error::local("run", Path::new("a worker thread"))(error.into())),
    }
}
