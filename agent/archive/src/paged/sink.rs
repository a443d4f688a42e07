//! Splits incoming files into pages, and packs the changed pages into parts for upload. Uses blocking I/O.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::Instant;

use regent_sys::fs;
use tokio::sync::mpsc;

use super::format::{HASH_LEN, Index, PAGE_SIZE, PartBuilder, hash, hash_bytes};
use super::hashes::PageHashes;
use crate::error::Error;
use crate::limits::Limits;
use crate::parts::{self, Item};

/// Small enough to stay in the CPU's cache between reading and hashing.
const READ_SIZE: usize = 256 << 10;
/// Progress is reported after this many bytes, also if no page has changed.
const PROGRESS_STEP: u64 = 16 << 20;

/// A message from the sink to its upload.
#[derive(Debug)]
pub(super) enum Output {
    Part { number: u64, bytes: Vec<u8> },
    Progress(u64),
    Finished { bytes: u64 },
}

/// Takes the files of a backup, with paths relative to the data directory. Every call may block, and fails once the upload has ended.
#[derive(Debug)]
pub struct Sink {
    entries: BTreeMap<PathBuf, Entry>,
    next_entry: u64,
    packer: Packer,
}

#[derive(Debug)]
struct Entry {
    number: u64,
    item: Item,
    /// The start of an incomplete page. `None` unless this is an open file.
    partial_page: Option<Vec<u8>>,
}

#[derive(Debug)]
struct Packer {
    parent_hashes: Option<PageHashes>,
    limits: Limits,
    output: mpsc::Sender<Output>,
    index: Index,
    pages: PartBuilder,
    hashes: PartBuilder,
    part_count: u64,
    bytes_read: u64,
}

impl Sink {
    pub(super) fn new(index: Index, parent_hashes: Option<PageHashes>, limits: Limits, output: mpsc::Sender<Output>) -> Self {
        let (pages, hashes) = Default::default();
        let packer = Packer { parent_hashes, limits, output, index, pages, hashes, part_count: 0, bytes_read: 0 };
        Self { entries: BTreeMap::new(), next_entry: 0, packer }
    }

    /// Adds a directory.
    pub fn folder(&mut self, path: &Path, mode: u32) -> Result<(), Error> {
        self.add(Item::Folder { path: path.to_owned(), mode })
    }

    /// Adds a symbolic link, which must stay inside the data directory.
    pub fn link(&mut self, path: &Path, to: &Path) -> Result<(), Error> {
        self.add(Item::Link { path: path.to_owned(), to: to.to_owned() })
    }

    /// Adds a whole file. It replaces an earlier file of that name.
    pub fn file(&mut self, path: &Path, mode: u32, mut contents: impl Read) -> Result<(), Error> {
        self.add(Item::empty_file(path, mode))?;
        let mut buffer = vec![0; READ_SIZE];
        loop {
            match contents.read(&mut buffer) {
                Ok(0) => return self.close(path),
                Ok(length) => self.append(path, &buffer[..length])?,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(Error::local("read", path)(error)),
            }
        }
    }

    /// Adds everything in the data directory of a stopped server.
    pub fn tree(&mut self, root: &Path) -> Result<(), Error> {
        for item in parts::plan(root)?.into_iter().flatten() {
            match item {
                Item::File { path, mode, offset: 0, .. } => {
                    let full = root.join(&path);
                    self.file(&path, mode, fs::open(&full).map_err(Error::local("read", &full))?)?;
                }
                Item::File { .. } => {}
                Item::Folder { .. } | Item::Link { .. } => self.add(item)?,
            }
        }
        Ok(())
    }

    /// Creates or extends a file. Offsets must ascend, and a gap is filled with zeros. Writes to several files may alternate.
    pub fn write(&mut self, path: &Path, mode: u32, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        let end = match self.entries.get(path) {
            Some(Entry { item: Item::File { size, .. }, .. }) if *size <= offset => *size,
            Some(_) => return Err(out_of_order(path)),
            None => self.add(Item::empty_file(path, mode)).map(|()| 0)?,
        };
        for start in (end..offset).step_by(PAGE_SIZE) {
            self.append(path, &[0; PAGE_SIZE][..usize::try_from(offset - start).map_or(PAGE_SIZE, |gap| gap.min(PAGE_SIZE))])?;
        }
        self.append(path, bytes)
    }

    /// Finishes a file that was written with [`Sink::write`], and frees its buffer.
    pub fn close(&mut self, path: &Path) -> Result<(), Error> {
        self.entries.get_mut(path).map_or(Ok(()), |entry| entry.close(&mut self.packer))
    }

    /// Removes a previously added file from the backup.
    pub fn remove(&mut self, path: &Path) -> Result<(), Error> {
        self.entries.remove(path);
        Ok(())
    }

    /// Declares the backup complete. Without this, the upload fails.
    pub fn finish(mut self) -> Result<(), Error> {
        for mut entry in self.entries.into_values() {
            entry.close(&mut self.packer)?;
            self.packer.index.items.insert(entry.number, entry.item);
        }
        self.packer.finish()
    }

    fn add(&mut self, item: Item) -> Result<(), Error> {
        item.check().map_err(|reason| Error::Invalid(format!("the backup would not be restorable: {reason}")))?;
        let partial_page = matches!(item, Item::File { .. }).then(Vec::new);
        self.entries.insert(item.path().to_owned(), Entry { number: self.next_entry, item, partial_page });
        self.next_entry += 1;
        Ok(())
    }

    fn append(&mut self, path: &Path, mut bytes: &[u8]) -> Result<(), Error> {
        let Some(Entry { number, item: Item::File { size, .. }, partial_page: Some(tail) }) = self.entries.get_mut(path) else {
            return Err(out_of_order(path));
        };
        let mut offset = *size - tail.len() as u64;
        *size += bytes.len() as u64;
        if !tail.is_empty()
            && let Some(rest_of_page) = bytes.split_off(..PAGE_SIZE - tail.len())
        {
            tail.extend_from_slice(rest_of_page);
            self.packer.pack(*number, path, offset, tail)?;
            tail.clear();
            offset += PAGE_SIZE as u64;
        }
        let (pages, rest) = bytes.split_at(bytes.len() - bytes.len() % PAGE_SIZE);
        tail.extend_from_slice(rest);
        self.packer.pack(*number, path, offset, pages)
    }
}

fn out_of_order(path: &Path) -> Error {
    Error::Invalid(format!("the source of the backup sent {} out of order", path.display()))
}

impl Entry {
    fn close(&mut self, packer: &mut Packer) -> Result<(), Error> {
        let (Item::File { path, size, .. }, Some(tail)) = (&self.item, self.partial_page.take()) else { return Ok(()) };
        packer.pack(self.number, path, size - tail.len() as u64, &tail)
    }
}

impl Packer {
    /// Stores the pages that differ from the parent backup. `start` is the file offset of `pages`.
    fn pack(&mut self, file: u64, path: &Path, start: u64, pages: &[u8]) -> Result<(), Error> {
        let range = start..start + pages.len() as u64;
        let known = self.parent_hashes.as_ref().map(|parent| parent.read(path, range.clone())).transpose()?.unwrap_or_default();
        let mut known = known.chunks(HASH_LEN);
        for (offset, page) in range.step_by(PAGE_SIZE).zip(pages.chunks(PAGE_SIZE)) {
            let hash = hash(page);
            if known.next() != Some(&hash) {
                self.pages.push(file, offset, page);
                self.hashes.push(file, hash_bytes(offset), &hash);
                self.index.page_bytes += page.len() as u64;
                self.flush(PartBuilder::is_full)?;
            }
        }
        self.throttle_and_report(pages.len() as u64)
    }

    fn throttle_and_report(&mut self, bytes: u64) -> Result<(), Error> {
        std::thread::sleep(self.limits.pause_for(bytes, Instant::now()));
        self.bytes_read += bytes;
        if self.bytes_read % PROGRESS_STEP < bytes || self.output.is_closed() {
            self.send(Output::Progress(self.bytes_read))
        } else {
            Ok(())
        }
    }

    fn flush(&mut self, is_due: fn(&PartBuilder) -> bool) -> Result<(), Error> {
        if is_due(&self.pages) {
            let part = self.pages.take();
            self.send_part(part)?;
        }
        if is_due(&self.hashes) {
            let part = self.hashes.take();
            self.index.hash_parts.insert(self.part_count);
            self.send_part(part)?;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<(), Error> {
        self.flush(|part| !part.is_empty())?;
        let index = serde_json::to_vec(&self.index).map_err(|error| Error::Invalid(format!("cannot list the files: {error}")))?;
        self.send_part(index)?;
        self.send(Output::Finished { bytes: self.index.files().map(|(_, size)| size).sum() })
    }

    fn send_part(&mut self, bytes: Vec<u8>) -> Result<(), Error> {
        self.part_count += 1;
        self.send(Output::Part { number: self.part_count - 1, bytes })
    }

    fn send(&self, output: Output) -> Result<(), Error> {
        self.output.blocking_send(output).map_err(|_| Error::Invalid("the upload of the backup was aborted".to_owned()))
    }
}
