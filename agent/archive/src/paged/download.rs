//! Restores a page-level backup: creates its files, then writes the pages of the full backup and of each incremental, oldest first.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use regent_sys::fs::OpenOptions;

use super::format::{Index, Run, parse_runs};
use crate::error::Error;
use crate::history::writers::Writers;
use crate::history::{BackupHistory, Progress, ProgressFn, blocking};
use crate::layout::{BaseId, Manifest, name};
use crate::parts::{self, Item};

/// The directory that is being restored. Its methods use blocking I/O.
struct RestoreDir {
    root: PathBuf,
    file_sizes: BTreeMap<PathBuf, u64>,
    /// The items that get their mode once all pages are written.
    restricted: Vec<Item>,
}

impl BackupHistory {
    pub(super) async fn index(&self, id: &BaseId, manifest: &Manifest) -> Result<Index, Error> {
        let parse = |name: &str, part: &[u8]| serde_json::from_slice(part).map_err(|error| Error::damaged(name, error));
        self.read_part(id, manifest.parts.saturating_sub(1), parse).await
    }

    pub(crate) async fn is_hash_part(&self, id: &BaseId, number: u64) -> Result<bool, Error> {
        Ok(self.index(id, &self.manifest(id).await?).await?.hash_parts.contains(&number))
    }

    pub(crate) async fn fetch_paged(
        &self,
        id: &BaseId,
        manifest: &Manifest,
        dest: &Path,
        progress: ProgressFn<'_>,
    ) -> Result<(), Error> {
        let (chain, index, writers) = (self.chain(id, manifest).await?, self.index(id, manifest).await?, Writers::default());
        let (gate, root, name) = (writers.gate(), dest.to_owned(), id.to_string());
        let target = Arc::new(blocking(move || gate.run(|| RestoreDir::create(root, &name, index))).await?);
        let (parts, mut done) = (chain.iter().map(|(_, manifest)| manifest.parts).sum::<u64>(), 0);
        let mut count_part = || {
            done += 1;
            progress(Progress { done: manifest.bytes / parts * done, total: manifest.bytes });
        };
        for (id, manifest) in &chain {
            self.apply_pages(id, manifest, &target, &writers, &mut count_part).await?;
        }
        progress(Progress { done: manifest.bytes, total: manifest.bytes });
        let gate = writers.gate();
        blocking(move || gate.run(|| parts::set_modes(&target.root, &target.restricted))).await
    }

    async fn apply_pages(
        &self,
        id: &BaseId,
        manifest: &Manifest,
        target: &Arc<RestoreDir>,
        writers: &Writers,
        mut count_part: impl FnMut(),
    ) -> Result<(), Error> {
        let (index, is_full) = (Arc::new(self.index(id, manifest).await?), manifest.parent.is_none());
        let apply = |number| {
            let (gate, target, index) = (writers.gate(), Arc::clone(target), Arc::clone(&index));
            self.read_part(id, number, move |name, part| gate.run(|| target.write(&index, &parse_runs(name, part)?, is_full)))
        };
        let numbers: Vec<u64> =
            (0..manifest.parts.saturating_sub(1)).filter(|number| !index.hash_parts.contains(number)).collect();
        let (mut parts, mut total) = (stream::iter(numbers).map(apply).buffer_unordered(self.repo.limits().max_downloads()), 0);
        while let Some(bytes) = parts.try_next().await? {
            total += bytes;
            count_part();
        }
        if total != index.page_bytes {
            return Err(Error::damaged(&name::base(id), "the size of its parts differs from its index"));
        }
        Ok(())
    }
}

impl RestoreDir {
    /// Creates the directories, links and zero-filled files that `index` lists.
    fn create(root: PathBuf, name: &str, index: Index) -> Result<Self, Error> {
        let mut items: Vec<Item> = index.items.into_values().collect();
        parts::create(&root, name, &items, &[])?;
        let size = |item: &Item| if let Item::File { path, size, .. } = item { Some((path.clone(), *size)) } else { None };
        let file_sizes = items.iter().filter_map(size).collect();
        items.retain(|item| item.restricted_mode().is_some());
        Ok(Self { root, file_sizes, restricted: items })
    }

    /// Writes runs of adjacent pages. Returns the size of all runs, including those of files that a later backup no longer has.
    fn write(&self, index: &Index, runs: &[Run<'_>], is_full: bool) -> Result<u64, Error> {
        for runs in runs.chunk_by(|a, b| a.file == b.file) {
            if let Some((path, size)) = index.path_of(runs[0].file).and_then(|path| self.file_sizes.get_key_value(path)) {
                let path = self.root.join(path);
                write_runs(&path, *size, runs, is_full).map_err(Error::local("write", &path))?;
            }
        }
        Ok(runs.iter().map(|run| run.bytes.len() as u64).sum())
    }
}

fn write_runs(path: &Path, size: u64, runs: &[Run<'_>], is_full: bool) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    // Zeros of an incremental backup replace older contents, so they cannot be left as holes.
    runs.iter().try_for_each(|run| {
        if is_full {
            parts::write_sparse(&file, run.offset, run.bytes_before(size))
        } else {
            file.write_all_at(run.bytes_before(size), run.offset)
        }
    })
}
