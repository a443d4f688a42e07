//! Follows the binlog files of MySQL and MariaDB through their index file.

use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use regent_core::EngineKind;
use regent_core::position::Position;
use regent_sys::fs::{self, File};

use super::{Begins, Failed, Fresh, failed};
use crate::binlog::{Stop, Walk};
use crate::error::Error;
use crate::layout::Extent;

const INDEX: &str = "binlog.index";
/// Bytes that are looked at at once.
const BUFFER: usize = 4 << 20;
/// A buffer with less room than this is full.
const FULL: usize = 64 << 10;

/// A place in the binary logs.
#[derive(Debug)]
pub(crate) struct Tail {
    data: PathBuf,
    engine: EngineKind,
    file: String,
    walk: Walk,
    /// The file's beginning, up to its first transaction, when some that follow were stored before.
    lead: u64,
    /// The name and the header events of the file that was continued last.
    header: (String, Vec<u8>),
}

// === impl Tail ===

impl Tail {
    pub(super) fn begin(data: &Path, engine: EngineKind, stored: Option<&Position>, held: &Position) -> Result<Begins, Failed> {
        let names = names(data)?;
        for name in stored.iter().flat_map(|_| names.iter().rev()) {
            let Some(stored) = stored else { break };
            let mut tail = Self::new(data, engine, name, Position::empty(engine));
            tail.skip(&mut |_| false)?;
            if !stored.contains(tail.walk.held()) {
                continue;
            }
            let mut tail = Self::new(data, engine, name, stored.clone());
            // What follows the last stored transaction must be the next one.
            let mut follows = true;
            tail.skip_stored(&mut |begins| {
                let is_stored = begins.gtid.is_in(stored);
                follows &= is_stored || begins.gtid.follows(stored);
                is_stored
            })?;
            let next = names.iter().skip_while(|other| *other != name).nth(1);
            let complete = next.is_some() || !follows || stored.contains(held) || tail.has_more()?;
            if follows && complete {
                return Ok(Begins { tail: super::Tail::Binary(Box::new(tail)), after: None });
            }
            break;
        }
        let newest = names.last().ok_or_else(|| Failed::Gone(data.join(INDEX).display().to_string()))?;
        let mut tail = Self::new(data, engine, newest, held.clone());
        tail.skip_stored(&mut |begins| begins.gtid.is_in(held))?;
        Ok(Begins { tail: super::Tail::Binary(Box::new(tail)), after: Some(held.clone()) })
    }

    pub(super) fn resume(data: &Path, engine: EngineKind, last: &Extent, reaches: &Position) -> Result<Self, Failed> {
        if last.file.contains('/') {
            return Err(Error::damaged("the binlog archive", "it names a file outside the data directory").into());
        }
        let mut tail = Self::new(data, engine, &last.file, reaches.clone());
        let end = last.offset + last.bytes;
        let path = data.join(&last.file);
        let file = fs::open(&path).map_err(failed("read", &path))?;
        while tail.walk.offset() < end {
            let size = usize::try_from(end - tail.walk.offset()).unwrap_or(BUFFER).min(BUFFER);
            let mut bytes = vec![0; size];
            file.read_exact_at(&mut bytes, tail.walk.offset())
                .map_err(|_| Failed::Gone(format!("the end of {}", path.display())))?;
            let before = tail.walk.offset();
            tail.pass(&bytes, &mut |_| true)?;
            if tail.walk.offset() == before {
                return Err(Failed::Gone(format!("the end of {}", path.display())));
            }
        }
        Ok(tail)
    }

    fn new(data: &Path, engine: EngineKind, file: &str, held: Position) -> Self {
        Self {
            data: data.to_owned(),
            engine,
            file: file.to_owned(),
            walk: Walk::new(engine, held),
            lead: 0,
            header: Default::default(),
        }
    }

    fn pass(&mut self, bytes: &[u8], wanted: &mut dyn FnMut(&crate::binlog::Begins) -> bool) -> Result<(usize, Stop), Failed> {
        let passed = self.walk.pass(bytes, wanted);
        passed.map_err(|why| Error::Invalid(format!("the binary log {}: {why}", self.data.join(&self.file).display())).into())
    }

    /// Passes what is not to be sent, without its bytes.
    fn skip(&mut self, wanted: &mut dyn FnMut(&crate::binlog::Begins) -> bool) -> Result<(), Failed> {
        let path = self.data.join(&self.file);
        let file = fs::open(&path).map_err(failed("read", &path))?;
        let mut bytes = vec![0; BUFFER];
        loop {
            let read = file.read_at(&mut bytes, self.walk.offset()).map_err(failed("read", &path))?;
            let (passed, stop) = self.pass(&bytes[..read], wanted)?;
            if stop == Stop::Unwanted || passed == 0 {
                return Ok(());
            }
        }
    }

    /// Passes what is stored; the file's beginning is sent all the same, for nobody can read a log without it.
    fn skip_stored(&mut self, stored: &mut dyn FnMut(&crate::binlog::Begins) -> bool) -> Result<(), Failed> {
        self.skip(&mut |_| false)?;
        self.lead = self.walk.offset();
        self.skip(stored)?;
        self.walk.settle();
        if self.walk.offset() == self.lead {
            self.walk = Walk::new(self.engine, self.walk.held().clone());
            self.lead = 0;
        }
        Ok(())
    }

    fn has_more(&self) -> Result<bool, Failed> {
        let path = self.data.join(&self.file);
        path.metadata().map(|about| about.len() > self.walk.offset()).map_err(failed("look at", &path))
    }

    pub(super) fn read(&mut self, held: &Position, most: usize) -> Result<Fresh, Failed> {
        let mut fresh = Fresh {
            extents: Vec::new(),
            bytes: Vec::new(),
            reaches: Position::empty(self.engine),
            ended: Vec::new(),
            last: None,
            standalone: self.walk.is_between_transactions(),
            file_header: Vec::new(),
            more: false,
        };
        loop {
            // Asked first: a file that has a successor is complete when it is read.
            let next = self.successor()?;
            let path = self.data.join(&self.file);
            let file = fs::open(&path).map_err(failed("read", &path))?;
            if self.engine == EngineKind::Mariadb {
                // It tells of transactions that a power cut could still undo.
                file.sync_data().map_err(failed("write to the disk", &path))?;
            }
            if self.lead > 0 {
                let mut lead = vec![0; usize::try_from(self.lead).unwrap_or(0)];
                file.read_exact_at(&mut lead, 0).map_err(failed("read", &path))?;
                fresh.extents.push(Extent { file: self.file.clone(), offset: 0, bytes: self.lead });
                fresh.bytes.append(&mut lead);
                self.lead = 0;
            }
            let (from, room, before) = (self.walk.offset(), most.saturating_sub(fresh.bytes.len()).max(FULL), fresh.bytes.len());
            let mut some = Vec::new();
            read_at(&file, from, room, &mut some).map_err(failed("read", &path))?;
            let (passed, stop) = self.pass(&some, &mut |begins| begins.gtid.is_in(held))?;
            let at_end = some.len() < room;
            fresh.bytes.extend_from_slice(&some[..passed]);
            if fresh.bytes.len() > before {
                fresh.extents.push(Extent { file: self.file.clone(), offset: from, bytes: passed as u64 });
            }
            if at_end && stop == Stop::Bytes {
                self.walk.settle();
            }
            if stop == Stop::Unwanted {
                break;
            }
            if !at_end || fresh.bytes.len() + FULL > most {
                if passed == 0 && !at_end {
                    return Err(
                        Error::Invalid(format!("{}: the event at {from} exceeds the maximum size", path.display())).into()
                    );
                }
                fresh.more = true;
                break;
            }
            let Some(next) = next else { break };
            // What a crash left behind the last whole event is nothing.
            self.file = next;
            self.walk.next_file();
        }
        fresh.reaches = self.walk.held().clone();
        fresh.last = self.walk.take_last().map(|last| (last.gtid.to_string(), last.at));
        if let Some(first) = fresh.extents.first().filter(|first| fresh.standalone && first.offset > 0) {
            fresh.file_header = self.header_before(first)?;
        }
        Ok(fresh)
    }

    /// The events before the first transaction of the extent's file.
    fn header_before(&mut self, extent: &Extent) -> Result<Vec<u8>, Failed> {
        if self.header.0 != extent.file {
            let (path, mut bytes) = (self.data.join(&extent.file), Vec::new());
            let most = usize::try_from(extent.offset).unwrap_or(BUFFER).min(BUFFER);
            fs::open(&path).and_then(|file| read_at(&file, 0, most, &mut bytes)).map_err(failed("read", &path))?;
            let mut start = Self::new(&self.data, self.engine, &extent.file, Position::empty(self.engine));
            let (length, _) = start.pass(&bytes, &mut |_| false)?;
            self.header = (extent.file.clone(), bytes[..length].to_vec());
        }
        Ok(self.header.1.clone())
    }

    /// The file after this one.
    fn successor(&self) -> Result<Option<String>, Failed> {
        let names = names(&self.data)?;
        let mut from = names.into_iter().skip_while(|name| *name != self.file);
        from.next().ok_or_else(|| Failed::Gone(self.file.clone()))?;
        Ok(from.next())
    }
}

/// See [`super::known`].
pub(super) fn known(data: &Path, among: &[(String, Timestamp)]) -> Result<Vec<bool>, Failed> {
    let mut known = vec![false; among.len()];
    let is_mariadb = among.first().is_some_and(|(gtid, _)| !gtid.contains(':'));
    let engine = if is_mariadb { EngineKind::Mariadb } else { EngineKind::Mysql };
    for name in names(data)? {
        Tail::new(data, engine, &name, Position::empty(engine)).skip(&mut |begins| {
            let same = |(gtid, at): &(String, Timestamp)| *at == begins.at && *gtid == begins.gtid.to_string();
            if let Some(place) = among.iter().position(same) {
                known[place] = true;
            }
            true
        })?;
    }
    Ok(known)
}

fn read_at(file: &File, offset: u64, most: usize, into: &mut Vec<u8>) -> std::io::Result<()> {
    let mut file = file;
    std::io::Seek::seek(&mut file, std::io::SeekFrom::Start(offset))?;
    file.take(most as u64).read_to_end(into).map(|_| ())
}

/// The binary logs, oldest first.
fn names(data: &Path) -> Result<Vec<String>, Failed> {
    let path = data.join(INDEX);
    let text = fs::read_to_string(&path).map_err(failed("read", &path))?;
    Ok(text.lines().filter_map(|line| line.rsplit('/').next()).filter(|name| !name.is_empty()).map(str::to_owned).collect())
}
