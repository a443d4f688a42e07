//! Follows PostgreSQL's WAL segments and timeline history files.

use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use regent_core::position::{Lsn, Position, WalPosition};
use regent_sys::fs;

use super::{Batch, TailError, TailStart, io_error};
use crate::layout::Extent;
use crate::lineage::common_prefix;
use crate::log_files::{normalize_timeline, parse_segment_name};
use crate::wal::Scanner;

/// A read cursor in the WAL.
#[derive(Debug)]
pub(crate) struct Tail {
    wal_dir: PathBuf,
    segment_size: u64,
    next_lsn: u64,
    scanner: Scanner,
    /// The timelines whose history files must still be sent.
    pending_histories: Vec<u32>,
}

impl Tail {
    pub(super) fn begin(data: &Path, archived: Option<&Position>, durable: &WalPosition) -> Result<TailStart, TailError> {
        let wal = data.join("pg_wal");
        let size = segment_size(&wal)?;
        let histories =
            durable.ancestors.iter().map(|(timeline, _)| *timeline).chain([durable.timeline]).filter(|timeline| *timeline > 1);
        let histories: Vec<u32> = histories.collect();
        let current = Position::Postgres(durable.clone());
        let archived = archived.map(|archived| common_prefix(archived, &current)).filter(|archived| current.contains(archived));
        let at = |lsn: u64| {
            let next_lsn = lsn / size * size;
            Self {
                wal_dir: wal.clone(),
                segment_size: size,
                next_lsn,
                scanner: Scanner::new(size, next_lsn),
                pending_histories: histories.clone(),
            }
        };
        if let Some(Position::Postgres(archived)) = archived {
            let tail = at(archived.lsn.0);
            if wal.join(tail.segment_name(durable)).exists() {
                return Ok(TailStart { tail: super::Tail::Wal(Box::new(tail)), gap_end: None });
            }
        }
        let tail = at(durable.lsn.0);
        let gap_end = normalize_timeline(WalPosition { lsn: Lsn(tail.next_lsn), ..durable.clone() });
        Ok(TailStart { tail: super::Tail::Wal(Box::new(tail)), gap_end: Some(Position::Postgres(gap_end)) })
    }

    pub(super) fn resume(data: &Path, last: &Extent, durable: &WalPosition) -> Result<Self, TailError> {
        let wal_dir = data.join("pg_wal");
        let size = segment_size(&wal_dir)?;
        let (_, number) = parse_segment_name(&last.file, size).ok_or_else(|| TailError::Purged(last.file.clone()))?;
        let next_lsn = number * size;
        let mut tail =
            Self { wal_dir, segment_size: size, next_lsn, scanner: Scanner::new(size, next_lsn), pending_histories: Vec::new() };
        // Scans from the start of the segment, to find the record boundaries.
        let until = WalPosition { lsn: Lsn(next_lsn + last.offset + last.bytes), ..durable.clone() };
        while tail.next_lsn < until.lsn.0 {
            tail.read(&until, usize::try_from(size).unwrap_or(usize::MAX))?;
        }
        Ok(tail)
    }

    /// The segment with the next byte, named for the timeline that has the complete segment.
    fn segment_name(&self, durable: &WalPosition) -> String {
        let (number, per_file) = (self.next_lsn / self.segment_size, (1 << 32) / self.segment_size);
        let ancestor = durable.ancestors.iter().find(|(_, fork)| fork.0 >= (number + 1) * self.segment_size);
        let timeline = ancestor.map_or(durable.timeline, |(timeline, _)| *timeline);
        format!("{timeline:08X}{:08X}{:08X}", number / per_file, number % per_file)
    }

    pub(super) fn read(&mut self, durable: &WalPosition, max_len: usize) -> Result<Batch, TailError> {
        let (mut extents, mut bytes, mut xids) = (Vec::new(), Vec::new(), Vec::new());
        for timeline in std::mem::take(&mut self.pending_histories) {
            let name = format!("{timeline:08X}.history");
            // Skip a missing file, because a cloned member lacks the history files of old timelines.
            if let Ok(history) = fs::read(self.wal_dir.join(&name)) {
                extents.push(Extent { file: name, offset: 0, bytes: history.len() as u64 });
                bytes.extend(history);
            }
        }
        while self.next_lsn < durable.lsn.0 && bytes.len() < max_len {
            let (name, offset) = (self.segment_name(durable), self.next_lsn % self.segment_size);
            let path = self.wal_dir.join(&name);
            let space = (max_len - bytes.len()) as u64;
            let len = (self.segment_size - offset).min(durable.lsn.0 - self.next_lsn).min(space);
            let file = fs::open(&path).map_err(io_error("read", &path))?;
            let start = bytes.len();
            bytes.resize(start + usize::try_from(len).unwrap_or(0), 0);
            file.read_exact_at(&mut bytes[start..], offset).map_err(io_error("read", &path))?;
            // The server recycles old segments under new names, so the file may have been reused during the read.
            let (current, opened) =
                (path.metadata().map_err(io_error("inspect", &path))?, file.metadata().map_err(io_error("inspect", &path))?);
            if current.ino() != opened.ino() {
                return Err(TailError::Purged(name));
            }
            let _stop = self.scanner.scan(&bytes[start..], &mut |txn| {
                xids.push(txn.xid);
                true
            });
            extents.push(Extent { file: name, offset, bytes: len });
            self.next_lsn += len;
        }
        let end = normalize_timeline(WalPosition { lsn: Lsn(self.next_lsn), ..durable.clone() });
        Ok(Batch {
            extents,
            bytes,
            end: Position::Postgres(end),
            xid_ranges: to_ranges(xids),
            last_txn: None,
            can_start_replay: true,
            file_header: Vec::new(),
            has_more: self.next_lsn < durable.lsn.0,
        })
    }
}

/// Takes the size from any segment file, because all segments of a server have the same size.
fn segment_size(wal: &Path) -> Result<u64, TailError> {
    for file in fs::read_dir(wal).map_err(io_error("read", wal))? {
        let file = file.map_err(io_error("read", wal))?;
        // The server may recycle a segment meanwhile.
        if file.file_name().len() == 24
            && let Some(meta) = fs::if_exists(file.metadata()).map_err(io_error("inspect", &file.path()))?
            && meta.len().is_power_of_two()
        {
            return Ok(meta.len());
        }
    }
    Err(TailError::Purged(format!("{}/…", wal.display())))
}

fn to_ranges(mut ids: Vec<u32>) -> Vec<(u32, u32)> {
    ids.sort_unstable();
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for id in ids {
        match ranges.last_mut() {
            Some((_, last)) if id <= last.saturating_add(1) => *last = id.max(*last),
            _ => ranges.push((id, id)),
        }
    }
    ranges
}
