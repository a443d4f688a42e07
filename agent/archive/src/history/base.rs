//! Uploads and downloads a base backup: the data directory of a stopped server, in parts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use jiff::Timestamp;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

use super::writers::Writers;
use super::{BackupHistory, Progress, ProgressFn, blocking, prepare_dir};
use crate::catalogue::BaseBackup;
use crate::error::Error;
use crate::layout::{BaseId, Manifest, Verified, name};
use crate::paged::chain::MAX_CHAIN_LEN;
use crate::{checksum, object_codec, parts};

/// The checksums of a backup's stored parts. They are kept out of the manifest, because every restore plan reads that.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Checksums {
    pub(super) parts: BTreeMap<u64, String>,
    /// The size of all parts.
    stored: u64,
}

pub(crate) struct StoredPart {
    number: u64,
    bytes: u64,
    checksum: String,
}

impl Extend<StoredPart> for Checksums {
    fn extend<T: IntoIterator<Item = StoredPart>>(&mut self, parts: T) {
        for part in parts {
            self.stored += part.bytes;
            self.parts.insert(part.number, part.checksum);
        }
    }
}

impl BaseId {
    /// A new name from the current time.
    #[must_use]
    pub fn generate() -> Self {
        Self::new(Timestamp::now(), random())
    }
}

impl BackupHistory {
    /// Uploads the data directory of a cleanly stopped server. The backup exists once this has returned.
    ///
    /// # Errors
    ///
    /// The directory cannot be read, or the repository refuses or stays unreachable. The partial upload is deleted.
    pub async fn store_base(&self, manifest: Manifest, from: &Path, progress: ProgressFn<'_>) -> Result<BaseId, Error> {
        let id = BaseId::generate();
        self.store_base_as(&id, manifest, from, progress).await?;
        Ok(id)
    }

    /// Like [`BackupHistory::store_base`], under a [new](BaseId::generate) name. A caller that cancels it cleans up with
    /// [`BackupHistory::delete_base`].
    pub async fn store_base_as(
        &self,
        id: &BaseId,
        mut manifest: Manifest,
        from: &Path,
        progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        let root = from.to_owned();
        let parts = blocking(move || parts::plan(&root)).await?;
        let total: u64 = parts.iter().map(|part| parts::size(part)).sum();
        manifest.bytes = total;
        let done = &AtomicU64::new(0);
        let upload = |(number, items): (u64, Vec<parts::Item>)| async move {
            let (root, size) = (from.to_owned(), parts::size(&items));
            self.repo.limits().throttle(size).await;
            let stored = self.write_part(id, number, move || parts::read(&root, &items)).await?;
            progress(Progress { done: done.fetch_add(size, Ordering::Relaxed) + size, total });
            Ok::<_, Error>(stored)
        };
        let written = async {
            let uploads = stream::iter((0..).zip(parts)).map(upload).buffer_unordered(self.repo.limits().max_uploads());
            self.commit_base(id, manifest, &uploads.try_collect().await?).await
        };
        if let Err(error) = written.await {
            // Retention deletes any leftovers once they are old enough.
            let _ignored = self.delete_base(id).await;
            return Err(error);
        }
        Ok(())
    }

    /// Compresses, encrypts and stores what the blocking `read` returns.
    pub(crate) async fn write_part(
        &self,
        base: &BaseId,
        number: u64,
        read: impl FnOnce() -> Result<Vec<u8>, Error> + Send + 'static,
    ) -> Result<StoredPart, Error> {
        let repo = self.repo.clone();
        let encode = move || {
            let encoded = object_codec::encode(&read()?, repo.key())
                .map_err(Error::local("compress", Path::new("a part of the backup")))?;
            Ok((StoredPart { number, bytes: encoded.len() as u64, checksum: checksum::compute(&encoded) }, encoded))
        };
        let (part, encoded) = self.repo.limits().run(encode).await?;
        self.repo.with_long_retry().put(&name::part(base, number), encoded).await.map(|()| part)
    }

    /// Reads the checksums of a backup's parts. The result is empty for a backup from a release that stored no checksums.
    pub(super) async fn checksums(&self, base: &BaseId) -> Result<Checksums, Error> {
        Ok(self.find_record(&name::checksums(base)).await?.unwrap_or_default())
    }

    /// Downloads a part, and gives its name and contents to the blocking `consume`.
    pub(crate) async fn read_part<T: Send + 'static>(
        &self,
        base: &BaseId,
        number: u64,
        consume: impl FnOnce(&str, &[u8]) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (repo, name) = (self.repo.with_long_retry(), name::part(base, number));
        let encoded = repo.get(&name).await?;
        let decode = move || {
            let part = object_codec::decode(&encoded, repo.key()).map_err(|reason| Error::damaged(&name, reason))?;
            Ok((consume(&name, &part)?, part.len() as u64))
        };
        let (result, size) = self.repo.limits().run(decode).await?;
        self.repo.limits().throttle(size).await;
        Ok(result)
    }

    pub(crate) async fn commit_base(&self, base: &BaseId, mut manifest: Manifest, checksums: &Checksums) -> Result<(), Error> {
        let history = Self::from_repository(self.repo.with_long_retry());
        (manifest.encrypted, manifest.recipients) = (self.repo.key().is_some(), self.repo.recipients());
        (manifest.parts, manifest.stored) = (checksums.parts.len() as u64, checksums.stored);
        history.repo.put_checksummed_json(&name::checksums(base), checksums).await?;
        // Check that all parts still exist: if the upload took days, retention may have taken it for aborted and deleted them.
        history.check_complete(base, &manifest).await?;
        history.repo.put_checksummed_json(&name::manifest(base), &manifest).await
    }

    pub(crate) async fn check_complete(&self, base: &BaseId, manifest: &Manifest) -> Result<(), Error> {
        match self.count_missing_parts(base, manifest).await? {
            0 => Ok(()),
            _ => Err(Error::damaged(&base.to_string(), "parts of it were deleted")),
        }
    }

    async fn count_missing_parts(&self, base: &BaseId, manifest: &Manifest) -> Result<u64, Error> {
        let mut missing = 0;
        for (base, manifest) in self.chain(base, manifest).await? {
            missing += self.absent_parts(&base, &manifest).await?.len() as u64;
        }
        Ok(missing)
    }

    /// The numbers of the backup's own parts that the repository does not list.
    pub(super) async fn absent_parts(&self, base: &BaseId, manifest: &Manifest) -> Result<Vec<u64>, Error> {
        let objects: BTreeSet<String> = self.objects_of(base).await?.into_iter().collect();
        Ok((0..manifest.parts).filter(|number| !objects.contains(&name::part(base, *number))).collect())
    }

    /// The backups that a restore of `base` reads, from the full backup to `base` itself.
    pub(crate) async fn chain(&self, base: &BaseId, manifest: &Manifest) -> Result<Vec<(BaseId, Manifest)>, Error> {
        let mut chain = vec![(base.clone(), manifest.clone())];
        while let Some(parent) = chain[0].1.parent.clone() {
            if chain.len() == MAX_CHAIN_LEN {
                return Err(Error::damaged(&base.to_string(), "its parents lead to no full backup"));
            }
            let manifest = self.manifest(&parent).await?;
            chain.insert(0, (parent, manifest));
        }
        Ok(chain)
    }

    /// Downloads a base backup into an empty or new directory.
    ///
    /// # Errors
    ///
    /// The target is not empty or too small, parts are missing or damaged, the key is wrong.
    pub async fn fetch_base(&self, base: &BaseId, dest: &Path, progress: ProgressFn<'_>) -> Result<Manifest, Error> {
        let manifest = self.manifest(base).await?;
        let (target, total) = (dest.to_owned(), manifest.bytes);
        blocking(move || prepare_dir(&target, total)).await?;
        if base.is_paged() {
            Box::pin(self.fetch_paged(base, &manifest, dest, progress)).await?;
        } else {
            self.fetch_parts(base, &manifest, dest, progress).await?;
        }
        let target = dest.to_owned();
        blocking(move || {
            let synced = fs::open(&target).and_then(|root| rustix::fs::syncfs(root).map_err(io::Error::from));
            synced.map_err(Error::local("sync", &target))
        })
        .await?;
        Ok(manifest)
    }

    async fn fetch_parts(&self, base: &BaseId, manifest: &Manifest, dest: &Path, progress: ProgressFn<'_>) -> Result<(), Error> {
        let (writers, mut done) = (Writers::default(), 0);
        let fetch = |number| {
            let (gate, dest) = (writers.gate(), dest.to_owned());
            self.read_part(base, number, move |name, part| gate.run(|| parts::write(&dest, name, part)))
        };
        let mut parts = stream::iter(0..manifest.parts).map(fetch).buffer_unordered(self.repo.limits().max_downloads());
        let mut restricted = Vec::new();
        while let Some(items) = parts.try_next().await? {
            done += parts::size(&items);
            restricted.extend(items.into_iter().filter(|item| item.restricted_mode().is_some()));
            progress(Progress { done, total: manifest.bytes });
        }
        if done != manifest.bytes {
            return Err(Error::damaged(&name::base(base), "the size of its parts differs from the manifest"));
        }
        let (gate, dest) = (writers.gate(), dest.to_owned());
        blocking(move || gate.run(|| parts::set_modes(&dest, &restricted))).await
    }

    /// How many parts of a backup and its ancestors are not in the repository.
    pub async fn missing_parts(&self, base: &BaseBackup) -> Result<u64, Error> {
        self.count_missing_parts(&base.id, &base.manifest).await
    }

    /// The names of all base backups, finished or not.
    pub async fn base_names(&self) -> Result<Vec<BaseId>, Error> {
        let dirs = future::try_join(self.repo.list_dirs(name::BASES), self.repo.list_dirs(name::PAGED_BASES)).await?;
        let names: BTreeSet<BaseId> = dirs.0.iter().chain(&dirs.1).filter_map(|name| name.parse().ok()).collect();
        Ok(names.into_iter().collect())
    }

    pub async fn manifest(&self, base: &BaseId) -> Result<Manifest, Error> {
        self.repo.get_json(&name::manifest(base)).await
    }

    pub async fn record_verification(&self, base: &BaseId, verified: &Verified) -> Result<(), Error> {
        self.repo.put_checksummed_json(&name::verified(base), verified).await
    }

    /// Deletes a base backup. Its manifest goes before its parts, so a partly deleted backup is never listed. Idempotent.
    pub async fn delete_base(&self, base: &BaseId) -> Result<(), Error> {
        self.repo.delete(&name::verified(base)).await?;
        self.repo.delete(&name::manifest(base)).await?;
        self.repo.delete_all(self.objects_of(base).await?).await
    }

    async fn objects_of(&self, base: &BaseId) -> Result<Vec<String>, Error> {
        let dir = name::base(base);
        Ok(self.repo.list(&dir, None).await?.into_iter().map(|(name, _)| format!("{dir}/{name}")).collect())
    }
}

fn random() -> u32 {
    // The value only has to differ between two members that start a backup in the same second.
    let mut bytes = [0; 4];
    match ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes) {
        Ok(()) => u32::from_ne_bytes(bytes),
        Err(_) => std::process::id(),
    }
}
