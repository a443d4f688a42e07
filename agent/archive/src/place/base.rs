//! Uploads and downloads a base backup: the data directory of a stopped server, in parts.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;

use super::writers::Writers;
use super::{DOWN, MANY, Place, Progress, Told, blocking, prepare};
use crate::catalogue::Base;
use crate::error::Error;
use crate::layout::{BaseId, Manifest, Verified, name};
use crate::store::Store;
use crate::{parts, seal};

/// Parts that go up at once. Each takes up to 32 MiB of memory.
const UP: usize = 3;

// === impl BaseId ===

impl BaseId {
    /// A new name, of this second.
    #[must_use]
    pub fn unused() -> Self {
        Self::new(Timestamp::now(), random())
    }
}

// === impl Place ===

impl Place {
    /// Stores the directory of a server that was stopped cleanly. The base exists once this has returned.
    ///
    /// # Errors
    ///
    /// The directory cannot be read, or the store refuses or is away for long: then nothing is left of it.
    pub async fn store_base(&self, manifest: Manifest, from: &Path, progress: Told<'_>) -> Result<BaseId, Error> {
        let id = BaseId::unused();
        self.store_base_as(&id, manifest, from, progress).await?;
        Ok(id)
    }

    /// The same under an [unused](BaseId::unused) name, for whoever may give it up halfway: what is there then goes by
    /// [`Place::delete_base`].
    ///
    /// # Errors
    ///
    /// As [`Place::store_base`].
    pub async fn store_base_as(&self, id: &BaseId, mut manifest: Manifest, from: &Path, progress: Told<'_>) -> Result<(), Error> {
        let root = from.to_owned();
        let parts = blocking(move || parts::plan(&root)).await?;
        let total: u64 = parts.iter().map(|part| parts::size(part)).sum();
        (manifest.bytes, manifest.parts) = (total, parts.len() as u64);
        manifest.encrypted = self.store.key().is_some();
        let (done, stored) = (AtomicU64::new(0), AtomicU64::new(0));
        let upload = |(number, items): (usize, Vec<parts::Item>)| {
            let (root, store, name) = (from.to_owned(), self.store.patient(), name::part(id, number as u64));
            let (done, stored) = (&done, &stored);
            async move {
                let size = parts::size(&items);
                let key = store.clone();
                let sealed = blocking(move || {
                    let part = parts::read(&root, &items)?;
                    seal::seal(&part, key.key()).map_err(Error::local("compress a part of", &root))
                });
                let sealed = sealed.await?;
                stored.fetch_add(sealed.len() as u64, Ordering::Relaxed);
                store.put(&name, sealed).await?;
                progress(Progress { done: done.fetch_add(size, Ordering::Relaxed) + size, total });
                Ok::<_, Error>(())
            }
        };
        let uploads = stream::iter(parts.into_iter().enumerate()).map(upload).buffer_unordered(UP);
        let uploaded = uploads.try_collect::<Vec<()>>().await;
        manifest.stored = stored.load(Ordering::Relaxed);
        let written = async {
            uploaded?;
            // An upload that takes days looks like one that has died.
            if lacks(&self.store.patient(), id, manifest.parts).await? > 0 {
                return Err(Error::damaged(&id.to_string(), "parts of it were deleted during the upload"));
            }
            self.store.patient().put_json(&name::manifest(id), &manifest).await
        };
        if let Err(error) = written.await {
            // What stays all the same is found by its age.
            let _left = self.delete_base(id).await;
            return Err(error);
        }
        Ok(())
    }

    /// Brings a base into an empty directory, or one that does not exist yet.
    ///
    /// # Errors
    ///
    /// The target is not empty or too small, parts are missing or damaged, the key is wrong.
    pub async fn fetch_base(&self, base: &BaseId, into: &Path, progress: Told<'_>) -> Result<Manifest, Error> {
        let manifest = self.manifest(base).await?;
        let (target, total) = (into.to_owned(), manifest.bytes);
        blocking(move || prepare(&target, total)).await?;
        let (done, writers) = (AtomicU64::new(0), Writers::default());
        let fetch = |number: u64| {
            let (into, store, name, done) = (into.to_owned(), self.store.patient(), name::part(base, number), &done);
            let gate = writers.gate();
            async move {
                let sealed = store.get(&name).await?;
                let written = blocking(move || {
                    let part = seal::open(&sealed, store.key()).map_err(|why| Error::damaged(&name, why))?;
                    gate.pass(|| parts::write(&into, &name, &part))
                });
                let size = written.await?;
                progress(Progress { done: done.fetch_add(size, Ordering::Relaxed) + size, total });
                Ok::<_, Error>(())
            }
        };
        stream::iter(0..manifest.parts).map(fetch).buffer_unordered(DOWN).try_collect::<Vec<()>>().await?;
        if done.load(Ordering::Relaxed) != total {
            return Err(Error::damaged(&base.to_string(), "the size of its parts differs from the manifest"));
        }
        let target = into.to_owned();
        blocking(move || {
            let synced = std::fs::File::open(&target).and_then(|root| rustix::fs::syncfs(root).map_err(io::Error::from));
            synced.map_err(Error::local("write to the disk", &target))
        })
        .await?;
        Ok(manifest)
    }

    /// How many parts of a base are not in the store.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub async fn missing_parts(&self, base: &Base) -> Result<u64, Error> {
        lacks(&self.store, &base.id, base.manifest.parts).await
    }

    /// The names of all bases, and of those that were never finished.
    ///
    /// # Errors
    ///
    /// The store cannot be read.
    pub async fn base_names(&self) -> Result<Vec<BaseId>, Error> {
        Ok(self.store.folders(name::BASES).await?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// What a base is.
    ///
    /// # Errors
    ///
    /// It does not exist, or the store cannot be read.
    pub async fn manifest(&self, base: &BaseId) -> Result<Manifest, Error> {
        self.store.get_json(&name::manifest(base)).await
    }

    /// Notes that a base was tried out.
    ///
    /// # Errors
    ///
    /// The store refuses, or is away.
    pub async fn verified(&self, base: &BaseId, verified: &Verified) -> Result<(), Error> {
        self.store.put_json(&name::verified(base), verified).await
    }

    /// Removes a base, its manifest first: half a base does not exist.
    ///
    /// # Errors
    ///
    /// The store refuses, or is away; may be repeated.
    pub async fn delete_base(&self, base: &BaseId) -> Result<(), Error> {
        self.store.delete(&name::manifest(base)).await?;
        let folder = format!("{}/{base}", name::BASES);
        let names = self.store.list(&folder, None).await?;
        let delete = |(name, _): (String, u64)| {
            let name = format!("{folder}/{name}");
            async move { self.store.delete(&name).await }
        };
        stream::iter(names).map(delete).buffer_unordered(MANY).try_collect::<Vec<()>>().await.map(|_| ())
    }
}

async fn lacks(store: &Store, base: &BaseId, parts: u64) -> Result<u64, Error> {
    let folder = format!("{}/{base}", name::BASES);
    let there: BTreeSet<String> =
        store.list(&folder, None).await?.into_iter().map(|(name, _)| format!("{folder}/{name}")).collect();
    Ok((0..parts).filter(|number| !there.contains(&name::part(base, *number))).count() as u64)
}

fn random() -> u32 {
    // Two bases of one second are made by two members: a name of its own each is all that matters.
    let mut bytes = [0; 4];
    match ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes) {
        Ok(()) => u32::from_ne_bytes(bytes),
        Err(_) => std::process::id(),
    }
}
