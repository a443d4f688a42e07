//! The page hashes of a parent backup. They take 0.2 % of the database's size, so they are in a temporary file. Uses blocking I/O.

use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use regent_sys::fs::{self, File};

use super::format::{Index, Run, hash_bytes};
use crate::error::Error;

#[derive(Debug)]
pub(super) struct PageHashes {
    file: File,
    directory: PathBuf,
    /// Where each file's hashes are.
    ranges: BTreeMap<PathBuf, Range<u64>>,
}

impl PageHashes {
    /// Allocates space for the hashes of `parent`'s files.
    pub(super) fn create(directory: &Path, parent: &Index) -> Result<Self, Error> {
        let (mut ranges, mut end) = (BTreeMap::new(), 0);
        for (path, size) in parent.files() {
            ranges.insert(path.to_owned(), end..end + hash_bytes(size));
            end += hash_bytes(size);
        }
        let file = fs::pin(directory).and_then(tempfile::tempfile_in).and_then(|file| file.set_len(end).map(|()| file));
        Ok(Self {
            file: file.map_err(Error::local("create a temporary file in", directory))?,
            directory: directory.to_owned(),
            ranges,
        })
    }

    /// Applies the hashes of one backup of the chain. Call it for the oldest backup first.
    pub(super) fn apply(&self, index: &Index, runs: &[Run<'_>]) -> Result<(), Error> {
        for run in runs {
            let Some(range) = index.path_of(run.file).and_then(|path| self.ranges.get(path)) else { continue };
            let written =
                self.file.write_all_at(run.bytes_before(range.end - range.start), range.start.saturating_add(run.offset));
            written.map_err(Error::local("write a temporary file in", &self.directory))?;
        }
        Ok(())
    }

    /// The hashes of the pages in a range of a file, as far as the parent has them.
    pub(super) fn read(&self, path: &Path, bytes: Range<u64>) -> Result<Vec<u8>, Error> {
        let Some(range) = self.ranges.get(path) else { return Ok(Vec::new()) };
        let [start, end] = [bytes.start, bytes.end].map(|offset| (range.start + hash_bytes(offset)).min(range.end));
        let mut hashes = vec![0; usize::try_from(end - start).unwrap_or(0)];
        self.file.read_exact_at(&mut hashes, start).map_err(Error::local("read a temporary file in", &self.directory))?;
        Ok(hashes)
    }
}
