//! The format of the parts (repository objects) of a page-level backup. Does no I/O.
//!
//! The last part is the [`Index`], as JSON. Every other part holds either pages or their hashes: the bytes of its runs
//! (contiguous ranges), the list of runs as JSON, and the length of that list (8 bytes, little endian).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::parts::Item;

/// The unit of comparison: a PostgreSQL page, or half an InnoDB page. A file's last page may be shorter.
pub(super) const PAGE_SIZE: usize = 8 << 10;
/// Bytes of a page's BLAKE3 hash that are kept.
pub(super) const HASH_LEN: usize = 16;
/// A part is complete at this size.
const PART_SIZE: usize = 16 << 20;
/// Upper bound of one run's entry in a part's JSON list, in bytes.
const RUN_ENTRY_MAX: usize = 48;

/// A backup's table of contents.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Index {
    /// Everything in the data directory, keyed by the number in [`Run::file`]. Files have their size, but no contents.
    pub(super) items: BTreeMap<u64, Item>,
    /// The parts that hold hashes.
    pub(super) hash_parts: BTreeSet<u64>,
    /// The size of all stored pages.
    pub(super) page_bytes: u64,
    /// The public keys that the backup is encrypted to.
    pub(super) recipients: BTreeSet<String>,
}

/// Adjacent bytes of one file, or of the hashes of its pages.
#[derive(Debug)]
pub(super) struct Run<'a> {
    pub(super) file: u64,
    pub(super) offset: u64,
    pub(super) bytes: &'a [u8],
}

/// A part that is being filled.
#[derive(Debug, Default)]
pub(super) struct PartBuilder {
    bytes: Vec<u8>,
    /// File, offset and length.
    runs: Vec<(u64, u64, usize)>,
}

pub(super) fn hash(page: &[u8]) -> [u8; HASH_LEN] {
    *blake3::hash(page).as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes")
}

/// The size of the hashes of a file's first `bytes`.
pub(super) fn hash_bytes(bytes: u64) -> u64 {
    bytes.div_ceil(PAGE_SIZE as u64) * HASH_LEN as u64
}

/// The runs of the part `name`.
pub(super) fn parse_runs<'a>(name: &str, part: &'a [u8]) -> Result<Vec<Run<'a>>, Error> {
    let truncated = || Error::damaged(name, "it is truncated");
    let (rest, length) = part.split_last_chunk().ok_or_else(truncated)?;
    let start = usize::try_from(u64::from_le_bytes(*length)).ok().and_then(|length| rest.len().checked_sub(length));
    let (mut bytes, list) = rest.split_at(start.ok_or_else(truncated)?);
    let list: Vec<(u64, u64, usize)> = serde_json::from_slice(list).map_err(|error| Error::damaged(name, error))?;
    let run = |(file, offset, length)| Ok(Run { file, offset, bytes: bytes.split_off(..length).ok_or_else(truncated)? });
    list.into_iter().map(run).collect()
}

impl Index {
    /// The path and size of each file.
    pub(super) fn files(&self) -> impl Iterator<Item = (&Path, u64)> {
        self.items
            .values()
            .filter_map(|item| if let Item::File { path, size, .. } = item { Some((&**path, *size)) } else { None })
    }

    /// The path of the file with this number. `None` if the file was removed during the backup.
    pub(super) fn path_of(&self, file: u64) -> Option<&Path> {
        self.items.get(&file).map(Item::path)
    }
}

impl Run<'_> {
    /// The run's bytes before file offset `end`, for a file that has shrunk in a later backup.
    pub(super) fn bytes_before(&self, end: u64) -> &[u8] {
        let length = usize::try_from(end.saturating_sub(self.offset)).unwrap_or(usize::MAX);
        &self.bytes[..length.min(self.bytes.len())]
    }
}

impl PartBuilder {
    pub(super) fn push(&mut self, file: u64, offset: u64, bytes: &[u8]) {
        if self.is_empty() {
            self.bytes.reserve_exact(PART_SIZE + 2 * PAGE_SIZE);
        }
        match self.runs.last_mut() {
            Some((last, start, length)) if *last == file && *start + *length as u64 == offset => *length += bytes.len(),
            _ => self.runs.push((file, offset, bytes.len())),
        }
        self.bytes.extend_from_slice(bytes);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() + self.runs.len() * RUN_ENTRY_MAX >= PART_SIZE
    }

    /// Returns the part, and starts a new one.
    pub(super) fn take(&mut self) -> Vec<u8> {
        let Self { mut bytes, runs } = std::mem::take(self);
        let list = serde_json::to_vec(&runs).expect("numbers are valid JSON");
        bytes.extend_from_slice(&list);
        bytes.extend_from_slice(&(list.len() as u64).to_le_bytes());
        bytes
    }
}
