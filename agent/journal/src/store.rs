//! A member's journal on disk: segments of JSON lines, each named after its first `seq`.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use regent_sys::fs::{self, File, OpenOptions};

use crate::{Entry, Event, Page};

const SEGMENT_BYTES: u64 = 256 << 10;
/// With more segments, the oldest is deleted. That bounds the journal at about 32 MiB.
const SEGMENTS_MAX: usize = 128;
/// Limits the entries kept in memory while the disk fails. They stay readable, so the alert about a full volume is still sent.
const BACKLOG_MAX: usize = 1000;
const PAGE_ENTRIES_MAX: usize = 1000;

/// The journal of one member. Every method blocks.
#[derive(Debug)]
pub struct Store {
    directory: PathBuf,
    member: String,
    last_seq: u64,
    backlog: VecDeque<Entry>,
    dropped: u64,
}

impl Store {
    /// Opens the journal in `directory`. Never fails, because an agent must run even if its journal is unusable. [`Self::flush`]
    /// reports disk errors later.
    #[must_use]
    pub fn open(directory: &Path, member: &str) -> Self {
        let _retried_by_flush = fs::create_dir_with_mode(directory, 0o700);
        let (directory, member) = (directory.to_owned(), member.to_owned());
        let mut store = Self { directory, member, last_seq: 0, backlog: VecDeque::new(), dropped: 0 };
        if let Some(first) = store.segments().unwrap_or_default().pop() {
            store.last_seq = store.entries_of(first).unwrap_or_default().last().map_or(first, |entry| entry.seq);
        }
        store
    }

    /// The `seq` of the newest entry.
    #[must_use]
    pub fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Adds an entry in memory.
    pub fn append(&mut self, now_ms: u64, at_ms: u64, event: Event) {
        self.append_with_summary(now_ms, at_ms, event.summary(), event);
    }

    /// Like [`Self::append`]. [`Event::Other`] has no sentence of its own.
    pub fn append_with_summary(&mut self, now_ms: u64, at_ms: u64, summary: String, event: Event) {
        self.last_seq = (self.last_seq + 1).max(now_ms.saturating_mul(1000));
        if self.backlog.len() == BACKLOG_MAX {
            self.backlog.pop_front();
            self.dropped += 1;
        }
        self.backlog.push_back(Entry { member: self.member.clone(), seq: self.last_seq, at_ms, summary, event });
    }

    /// Durably adds entries of other journals, unchanged. Skips those that are not newer than the last one. Within one call,
    /// entries of different members may have the same `seq`, in the order of their names.
    pub fn import(&mut self, entries: impl IntoIterator<Item = Entry>) -> io::Result<()> {
        let mut last_member = None;
        for entry in entries {
            if entry.seq > self.last_seq
                || (entry.seq == self.last_seq && last_member.as_ref().is_some_and(|last| *last < entry.member))
            {
                (self.last_seq, last_member) = (entry.seq, Some(entry.member.clone()));
                self.backlog.push_back(entry);
            }
        }
        self.flush()
    }

    /// How many entries were lost since the last call.
    pub fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    /// Makes the appended entries durable. After an error, the next call tries them again.
    pub fn flush(&mut self) -> io::Result<()> {
        let Some(first) = self.backlog.front() else { return Ok(()) };
        let mut file = self.segment_for(first.seq)?;
        // The leading line break ends a line that a crash has torn.
        let mut lines = vec![b'\n'];
        for entry in &self.backlog {
            serde_json::to_writer(&mut lines, entry)?;
            lines.push(b'\n');
        }
        let length = file.metadata()?.len();
        if let Err(error) = file.write_all(&lines).and_then(|()| file.sync_data()) {
            return file.set_len(length).and(Err(error));
        }
        self.backlog.clear();
        Ok(())
    }

    /// The next entries with a `seq` above `after`.
    pub fn read(&self, after: u64) -> io::Result<Page> {
        let segments = self.segments()?;
        let start = segments.partition_point(|first| *first <= after).saturating_sub(1);
        let mut entries = Vec::new();
        for first in &segments[start..] {
            entries.extend(self.entries_of(*first)?.into_iter().filter(|entry| entry.seq > after));
            if entries.len() > PAGE_ENTRIES_MAX {
                break;
            }
        }
        entries.extend(self.backlog.iter().filter(|entry| entry.seq > after).cloned());
        Ok(Page { entries, next: None }.limited_to(PAGE_ENTRIES_MAX))
    }

    fn segment_for(&self, seq: u64) -> io::Result<File> {
        let segments = self.segments()?;
        if let Some(newest) = segments.last() {
            let file = OpenOptions::new().append(true).open(self.path(*newest))?;
            if file.metadata()?.len() < SEGMENT_BYTES {
                return Ok(file);
            }
        } else if !self.directory.exists() {
            fs::create_dir_with_mode(&self.directory, 0o700)?;
        }
        segments.iter().rev().skip(SEGMENTS_MAX - 1).try_for_each(|old| fs::remove_file(self.path(*old)))?;
        let file = OpenOptions::new().append(true).create_new(true).open(self.path(seq))?;
        fs::open(&self.directory)?.sync_all()?;
        Ok(file)
    }

    fn segments(&self) -> io::Result<Vec<u64>> {
        let files = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            files => files?.collect::<io::Result<Vec<_>>>()?,
        };
        let mut segments: Vec<u64> =
            files.iter().filter_map(|file| file.file_name().to_str()?.strip_suffix(".jsonl")?.parse().ok()).collect();
        segments.sort_unstable();
        Ok(segments)
    }

    fn entries_of(&self, segment: u64) -> io::Result<Vec<Entry>> {
        Ok(fs::read(self.path(segment))?
            .split(|byte| *byte == b'\n')
            .filter_map(|line| serde_json::from_slice(line).ok())
            .collect())
    }

    fn path(&self, segment: u64) -> PathBuf {
        self.directory.join(format!("{segment}.jsonl"))
    }
}
