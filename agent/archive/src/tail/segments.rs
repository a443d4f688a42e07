//! Follows PostgreSQL's WAL segments and timeline history files.

use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use regent_core::position::{Lsn, Position, WalPosition};
use regent_sys::fs;

use super::{Begins, Failed, Fresh, failed};
use crate::files::{segment, settle};
use crate::layout::Extent;
use crate::lineage::up_to;
use crate::wal::Walk;

/// A place in the WAL.
#[derive(Debug)]
pub(crate) struct Tail {
    wal: PathBuf,
    /// Size of a segment.
    size: u64,
    /// LSN of the next byte.
    next: u64,
    walk: Walk,
    /// The histories of these timelines are to be sent.
    histories: Vec<u32>,
}

// === impl Tail ===

impl Tail {
    pub(super) fn begin(data: &Path, stored: Option<&Position>, held: &WalPosition) -> Result<Begins, Failed> {
        let wal = data.join("pg_wal");
        let size = segment_size(&wal)?;
        let histories =
            held.ancestors.iter().map(|(timeline, _)| *timeline).chain([held.timeline]).filter(|timeline| *timeline > 1);
        let histories: Vec<u32> = histories.collect();
        let own = Position::Postgres(held.clone());
        let stored = stored.map(|stored| up_to(stored, &own)).filter(|stored| own.contains(stored));
        let at = |lsn: u64| {
            let next = lsn / size * size;
            Self { wal: wal.clone(), size, next, walk: Walk::new(size, next), histories: histories.clone() }
        };
        if let Some(Position::Postgres(stored)) = stored {
            let tail = at(stored.lsn.0);
            if wal.join(tail.name(held)).exists() {
                return Ok(Begins { tail: super::Tail::Segments(Box::new(tail)), after: None });
            }
        }
        let tail = at(held.lsn.0);
        let after = settle(WalPosition { lsn: Lsn(tail.next), ..held.clone() });
        Ok(Begins { tail: super::Tail::Segments(Box::new(tail)), after: Some(Position::Postgres(after)) })
    }

    pub(super) fn resume(data: &Path, last: &Extent, held: &WalPosition) -> Result<Self, Failed> {
        let wal = data.join("pg_wal");
        let size = segment_size(&wal)?;
        let (_, number) = segment(&last.file, size).ok_or_else(|| Failed::Gone(last.file.clone()))?;
        let next = number * size;
        let mut tail = Self { wal, size, next, walk: Walk::new(size, next), histories: Vec::new() };
        // From the segment's beginning, to know where the records lie.
        let until = WalPosition { lsn: Lsn(next + last.offset + last.bytes), ..held.clone() };
        while tail.next < until.lsn.0 {
            tail.read(&until, usize::try_from(size).unwrap_or(usize::MAX))?;
        }
        Ok(tail)
    }

    /// The segment with the next byte, under the name of the timeline that has written it whole.
    fn name(&self, held: &WalPosition) -> String {
        let (number, per_file) = (self.next / self.size, (1 << 32) / self.size);
        let whole = held.ancestors.iter().find(|(_, fork)| fork.0 >= (number + 1) * self.size);
        let timeline = whole.map_or(held.timeline, |(timeline, _)| *timeline);
        format!("{timeline:08X}{:08X}{:08X}", number / per_file, number % per_file)
    }

    pub(super) fn read(&mut self, held: &WalPosition, most: usize) -> Result<Fresh, Failed> {
        let (mut extents, mut bytes, mut ended) = (Vec::new(), Vec::new(), Vec::new());
        for timeline in std::mem::take(&mut self.histories) {
            let name = format!("{timeline:08X}.history");
            // A member that was copied lacks those of long ago.
            if let Ok(history) = fs::read(self.wal.join(&name)) {
                extents.push(Extent { file: name, offset: 0, bytes: history.len() as u64 });
                bytes.extend(history);
            }
        }
        while self.next < held.lsn.0 && bytes.len() < most {
            let (name, offset) = (self.name(held), self.next % self.size);
            let path = self.wal.join(&name);
            let room = (most - bytes.len()) as u64;
            let some = (self.size - offset).min(held.lsn.0 - self.next).min(room);
            let file = fs::open(&path).map_err(failed("read", &path))?;
            let begun = bytes.len();
            bytes.resize(begun + usize::try_from(some).unwrap_or(0), 0);
            file.read_exact_at(&mut bytes[begun..], offset).map_err(failed("read", &path))?;
            // The server uses old segments again, under new names: what was read may be something else.
            let (now, read) =
                (path.metadata().map_err(failed("look at", &path))?, file.metadata().map_err(failed("look at", &path))?);
            if now.ino() != read.ino() {
                return Err(Failed::Gone(name));
            }
            let _stop = self.walk.pass(&bytes[begun..], &mut |ends| {
                ended.push(ends.id);
                true
            });
            extents.push(Extent { file: name, offset, bytes: some });
            self.next += some;
        }
        let reaches = settle(WalPosition { lsn: Lsn(self.next), ..held.clone() });
        Ok(Fresh {
            extents,
            bytes,
            reaches: Position::Postgres(reaches),
            ended: spans(ended),
            last: None,
            standalone: true,
            file_header: Vec::new(),
            more: self.next < held.lsn.0,
        })
    }
}

/// All segments of a server have one size.
fn segment_size(wal: &Path) -> Result<u64, Failed> {
    let files = fs::read_dir(wal).map_err(failed("read", wal))?.filter_map(Result::ok);
    let segment =
        files.filter(|file| file.file_name().to_str().is_some_and(|name| name.len() == 24)).find_map(|file| file.metadata().ok());
    segment
        .map(|about| about.len())
        .filter(|size| size.is_power_of_two())
        .ok_or_else(|| Failed::Gone(format!("{}/…", wal.display())))
}

fn spans(mut ids: Vec<u32>) -> Vec<(u32, u32)> {
    ids.sort_unstable();
    let mut spans: Vec<(u32, u32)> = Vec::new();
    for id in ids {
        match spans.last_mut() {
            Some((_, last)) if id <= last.saturating_add(1) => *last = id.max(*last),
            _ => spans.push((id, id)),
        }
    }
    spans
}
