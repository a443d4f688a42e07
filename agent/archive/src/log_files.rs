//! Reassembles WAL or binlog files from archived chunks (pieces), and truncates them at the recovery target. Uses blocking I/O.
//!
//! The result is exactly what must be replayed: a binlog ends after the last wanted transaction, and WAL is zeroed after it.

pub(crate) mod base_segment;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use regent_core::position::{Lsn, Position, WalPosition};
use regent_core::{EngineKind, Reason};
use regent_sys::fs::{self, File, OpenOptions};

use crate::catalogue::{Plan, RecoveryTarget};
use crate::error::Error;
use crate::history::Log;
use crate::layout::{EpochId, Extent, Piece};
use crate::lineage::{has_reached, survived};
use crate::write_times::{self, TargetBounds};
use crate::{binlog, wal, wal_edit};

const READ_SIZE: usize = 4 << 20;

/// Writes the log files of a restore plan, one after the other.
pub(crate) struct LogAssembler {
    dest: PathBuf,
    plan: Plan,
    engine: EngineKind,
    /// The epoch, name, handle and length of the file that is being written.
    open_file: Option<(EpochId, String, File, u64)>,
    /// A non-empty piece was added.
    has_data: bool,
    /// See [`LogAssembler::offer_prefix`].
    prefix: Vec<u8>,
    written_files: Vec<(EpochId, PathBuf)>,
    /// The position up to which each epoch has archived complete transactions.
    archived_positions: BTreeMap<EpochId, Position>,
    /// Where a target time falls in the binlog.
    target_bounds: Option<TargetBounds>,
    /// The target transaction, before which the binlog must end.
    target_gtid: Option<binlog::Gtid>,
}

impl LogAssembler {
    pub(crate) fn new(dest: &Path, plan: Plan) -> Self {
        let engine = match &plan.position {
            Position::Mysql(_) => EngineKind::Mysql,
            Position::Mariadb(_) => EngineKind::Mariadb,
            Position::Postgres(_) => EngineKind::Postgres,
        };
        let target_bounds = if let RecoveryTarget::At(at) = plan.wish { Some(TargetBounds::new(at)) } else { None };
        let target_gtid = if let RecoveryTarget::Before(text) = &plan.wish { binlog::Gtid::parse(text) } else { None };
        Self {
            dest: dest.to_owned(),
            plan,
            engine,
            target_bounds,
            target_gtid,
            open_file: None,
            has_data: false,
            prefix: Vec::new(),
            written_files: Vec::new(),
            archived_positions: BTreeMap::new(),
        }
    }

    /// Supplies the beginning of the first file, in case the first piece starts mid-file.
    pub(crate) fn offer_prefix(&mut self, prefix: Vec<u8>) {
        if !self.has_data && !prefix.is_empty() {
            self.prefix = prefix;
        }
    }

    /// Opens the file of an extent (a byte range in a piece). Returns false if the extent is skipped.
    fn open_for(&mut self, epoch: EpochId, extent: &Extent) -> Result<bool, Error> {
        let open = self.open_file.as_ref().filter(|(open, file, ..)| (*open, file) == (epoch, &extent.file));
        match open.map(|(.., length)| *length) {
            _ if extent.bytes == 0 => Ok(false),
            _ if extent.offset == 0 => self.start_file(epoch, &extent.file, &[]).map(|()| true),
            // Fail, because recovery would take the hole for the end of the WAL.
            Some(length) if self.engine == EngineKind::Postgres && length < extent.offset => {
                Err(Error::damaged(&extent.file, "a part of it is missing"))
            }
            Some(_) => Ok(true),
            None if self.has_data || self.open_file.is_some() => Err(Error::damaged(&extent.file, "its beginning is missing")),
            // Skip this extent: the first piece may begin with the end of an older file that the restore does not need.
            None if self.prefix.is_empty() => Ok(false),
            None => {
                let prefix = std::mem::take(&mut self.prefix);
                self.start_file(epoch, &extent.file, &prefix).map(|()| true)
            }
        }
    }

    /// Writes the extents of a piece.
    pub(crate) fn add_piece(&mut self, piece: &Piece, mut bytes: &[u8]) -> Result<(), Error> {
        let windows = write_times::decode(piece, bytes);
        for (index, extent) in piece.extents.iter().enumerate() {
            let size = usize::try_from(extent.bytes).ok().filter(|size| *size <= bytes.len());
            let (data, rest) =
                bytes.split_at(size.ok_or_else(|| Error::damaged(&extent.file, "its archived chunk is truncated"))?);
            bytes = rest;
            if !self.open_for(piece.reign, extent)? {
                continue;
            }
            let Some((.., file, length)) = &mut self.open_file else { continue };
            // WAL keeps its offsets. A binlog extent is appended instead, because it may skip transactions that were archived
            // earlier.
            let at = if self.engine == EngineKind::Postgres { extent.offset } else { *length };
            file.write_all_at(data, at).map_err(Error::local("write a file in", &self.dest))?;
            *length = at + extent.bytes;
            if let Some((bounds, windows)) = self.target_bounds.as_mut().zip(windows.get(index)) {
                bounds.add_windows((self.written_files.len() - 1, at), windows);
            }
        }
        if let Some((bounds, (.., length))) = self.target_bounds.as_mut().zip(self.open_file.as_ref()) {
            bounds.add_piece((self.written_files.len() - 1, *length), piece.complete);
        }
        self.archived_positions.insert(piece.reign, piece.reaches.clone());
        self.has_data |= !piece.is_idle();
        Ok(())
    }

    fn start_file(&mut self, epoch: EpochId, name: &str, prefix: &[u8]) -> Result<(), Error> {
        if name.contains('/') || name.starts_with('.') {
            return Err(Error::damaged(name, "it is not a valid log file name"));
        }
        // Binlogs get a directory per epoch, because members reuse names for different contents. A WAL segment is the same on all
        // members.
        let dir = if self.engine == EngineKind::Postgres { self.dest.clone() } else { self.dest.join(epoch.to_string()) };
        fs::create_dir_all(&dir).map_err(Error::local("create", &dir))?;
        let path = dir.join(name);
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = file.and_then(|file| file.write_all_at(prefix, 0).map(|()| file)).map_err(Error::local("write", &path))?;
        self.open_file = Some((epoch, name.to_owned(), file, prefix.len() as u64));
        self.written_files.retain(|(_, other)| *other != path);
        self.written_files.push((epoch, path));
        Ok(())
    }

    /// Truncates the files at the recovery target.
    pub(crate) fn finish(mut self) -> Result<Log, Error> {
        let last = self.plan.pieces.last().filter(|last| self.has_data && !has_reached(&self.plan.position, &last.reaches));
        if let (None, Some(extent)) = (self.open_file.take(), last.and_then(|last| last.extents.first())) {
            return Err(Error::damaged(&extent.file, "its beginning is missing"));
        }
        match self.plan.position.clone() {
            Position::Postgres(base) => self.finish_wal(&base),
            base => self.finish_binlog(base),
        }
    }

    fn finish_binlog(self, base: Position) -> Result<Log, Error> {
        let mut scanner = binlog::Scanner::new(self.engine, base);
        let (mut files, mut cut_at, mut is_coarse) = (Vec::new(), None, false);
        for (index, (epoch, path)) in self.written_files.iter().enumerate() {
            // Delete the files that follow a truncated file. If it was truncated at a failover, delete only the rest of its
            // epoch. If it was truncated at the recovery target, delete all later files.
            if cut_at.is_some_and(|(ended, is_target)| is_target || ended == *epoch) {
                fs::remove_file(path).map_err(Error::local("remove", path))?;
                continue;
            }
            let (epoch_end, archived) = (self.plan.cuts.get(epoch), self.archived_positions.get(epoch));
            let applied = scanner.position().clone();
            let mut rejected = None;
            let mut accept = |start: &binlog::TxnStart| {
                if epoch_end.is_some_and(|epoch_end| !survived(&start.gtid, epoch_end))
                    || archived.is_some_and(|archived| !start.gtid.is_in(archived))
                {
                    rejected = Some(false);
                } else if !start.gtid.is_in(&applied) {
                    is_coarse |= self.target_bounds.as_ref().is_some_and(|bounds| bounds.is_unsampled((index, start.offset)));
                    rejected = (!self.is_included(index, start)).then_some(true);
                }
                rejected.is_none()
            };
            // A MariaDB transaction commits only with its last event, so also drop one that was still being written at the target
            // time.
            let after_target = self
                .target_bounds
                .as_ref()
                .and_then(TargetBounds::after_target)
                .filter(|(file, _)| *file == index && self.engine == EngineKind::Mariadb);
            truncate_binlog(path, &mut scanner, after_target.map(|(_, offset)| offset), &mut accept)?;
            rejected = rejected.or_else(|| after_target.map(|_| true));
            cut_at = rejected.map(|is_target| (*epoch, is_target));
            scanner.next_file();
            files.push(path.clone());
        }
        self.check_target(cut_at.is_some_and(|(_, is_target)| is_target))?;
        Ok(Log { files, reaches: scanner.position().clone(), is_coarse: is_coarse && self.engine == EngineKind::Mariadb })
    }

    /// Fails if the target transaction was not found, because the restore would then include changes that it must omit.
    fn check_target(&self, was_found: bool) -> Result<(), Error> {
        match &self.plan.wish {
            RecoveryTarget::Before(text) if !was_found => Err(Error::Invalid(
                Reason::TargetOutOfRange.tag(format!("the WAL or binlog after the base backup has no transaction {text}")),
            )),
            _ => Ok(()),
        }
    }

    /// Whether the recovery target includes a transaction of the file with this index.
    fn is_included(&self, file: usize, start: &binlog::TxnStart) -> bool {
        match &self.plan.wish {
            RecoveryTarget::Before(_) => self.target_gtid.as_ref() != Some(&start.gtid),
            RecoveryTarget::Latest | RecoveryTarget::At(_) => {
                self.target_bounds.as_ref().is_none_or(|bounds| bounds.includes((file, start.offset), start.timestamp))
            }
        }
    }

    /// The LSN at which the recovery target ends. `range` reaches from the base backup to the end of the archive.
    fn end_of_wal(
        &self,
        segments: &BTreeMap<u64, (u32, PathBuf)>,
        (first, size): (u64, u64),
        range: std::ops::Range<u64>,
    ) -> Result<u64, Error> {
        let mut scanner = wal::Scanner::new(size, first * size);
        let target = if let RecoveryTarget::Before(text) = &self.plan.wish { text.trim() } else { "" };
        let (target_xid, target_lsn) = (target.parse::<u32>().ok(), target.parse::<Lsn>().ok());
        let mut was_found = target_xid.is_none();
        let mut accept = |txn: &wal::TxnEnd| match &self.plan.wish {
            RecoveryTarget::Latest => true,
            RecoveryTarget::At(at) => !txn.is_commit || txn.timestamp < *at,
            RecoveryTarget::Before(_) if target_xid == Some(txn.xid) => {
                was_found = txn.lsn >= range.start;
                false
            }
            RecoveryTarget::Before(_) => target_lsn.is_none_or(|target_lsn| txn.lsn < target_lsn.0),
        };
        let mut next = first;
        while let Some((_, path)) = segments.get(&next) {
            let bytes = fs::read(path).map_err(Error::local("read", path))?;
            let len = usize::try_from(range.end.saturating_sub(next * size)).unwrap_or(usize::MAX).min(bytes.len());
            next += 1;
            if scanner.scan(&bytes[..len], &mut accept) == wal::StopReason::End || len < bytes.len() {
                break;
            }
        }
        self.check_target(was_found).map(|()| scanner.end_lsn())
    }

    fn finish_wal(self, base: &WalPosition) -> Result<Log, Error> {
        let Some(Position::Postgres(last)) = self.plan.pieces.last().map(|piece| piece.reaches.clone()) else {
            return Ok(Log { files: Vec::new(), reaches: Position::Postgres(base.clone()), is_coarse: false });
        };
        let (mut segments, mut files, mut size) = (BTreeMap::new(), BTreeSet::new(), 0);
        for (_, path) in &self.written_files {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if name.len() != 24 {
                files.insert(path.clone());
                continue;
            }
            if size == 0 {
                size = segment_size(path)?;
            }
            let Some((timeline, number)) = parse_segment_name(name, size) else {
                return Err(Error::damaged(name, "it is not a WAL segment"));
            };
            let fork = last.ancestors.iter().find(|(ancestor, _)| *ancestor == timeline).map(|(_, fork)| fork.0);
            let on_lineage = if timeline == last.timeline { true } else { fork.is_some_and(|fork| number * size < fork) };
            let is_newest = segments.get(&number).is_none_or(|(known, _): &(u32, PathBuf)| *known <= timeline);
            if on_lineage && is_newest {
                segments.insert(number, (timeline, path.clone()));
            }
        }
        let Some(first) = segments.keys().next().copied() else {
            return Ok(Log { files: files.into_iter().collect(), reaches: Position::Postgres(base.clone()), is_coarse: false });
        };
        let end = self.end_of_wal(&segments, (first, size), base.lsn.0..last.lsn.0)?;
        for (number, (_, path)) in &segments {
            let start = number * size;
            if start >= end && start > first * size {
                fs::remove_file(path).map_err(Error::local("remove", path))?;
                continue;
            }
            // Truncating and extending the segment zeroes its end.
            let zeroed = OpenOptions::new().write(true).open(path).and_then(|file| {
                file.set_len(size.min(end - start))?;
                file.set_len(size)
            });
            zeroed.map_err(Error::local("truncate", path))?;
            files.insert(path.clone());
        }
        for (_, path) in self.written_files.iter().filter(|(_, path)| !files.contains(path)) {
            // This is a segment of an abandoned timeline, or one that was removed above. In the latter case the removal fails.
            let _ignored = fs::remove_file(path);
        }
        wal_edit::cancel_uncommitted_drops(&self.dest, base.lsn.0)?;
        let reached = normalize_timeline(WalPosition { lsn: Lsn(end), ..last });
        let reached = if base.contains(&reached) { base.clone() } else { reached };
        let files: Result<Vec<PathBuf>, Error> =
            files.into_iter().map(|path| rename_to_timeline(path, reached.timeline)).collect();
        Ok(Log { files: files?, reaches: Position::Postgres(reached), is_coarse: false })
    }
}

/// Renames a segment of a later timeline to `timeline`. A new timeline starts with a copy of the segment in which it forks, but
/// if the WAL ends before the fork, the server looks for that segment under the old timeline's name.
fn rename_to_timeline(path: PathBuf, timeline: u32) -> Result<PathBuf, Error> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let current = name.get(..8).filter(|_| name.len() == 24).and_then(|current| u32::from_str_radix(current, 16).ok());
    if current.is_none_or(|current| current <= timeline) {
        return Ok(path);
    }
    let renamed = path.with_file_name(format!("{timeline:08X}{}", &name[8..]));
    fs::rename(&path, &renamed).map_err(Error::local("rename", &path))?;
    Ok(renamed)
}

/// Truncates a binlog before the first transaction that is rejected, is incomplete, or extends beyond `after_target`.
fn truncate_binlog(
    path: &Path,
    scanner: &mut binlog::Scanner,
    after_target: Option<u64>,
    accept: &mut dyn FnMut(&binlog::TxnStart) -> bool,
) -> Result<(), Error> {
    let read_error = || Error::local("read", path);
    let mut file = OpenOptions::new().read(true).write(true).open(path).map_err(read_error())?;
    let mut bytes = Vec::new();
    let mut scan = |scanner: &mut binlog::Scanner, limit: u64, accept: &mut dyn FnMut(&binlog::TxnStart) -> bool| {
        let mut rest = file.by_ref().take(limit);
        loop {
            let read = rest.by_ref().take(READ_SIZE as u64).read_to_end(&mut bytes).map_err(read_error())?;
            let (consumed, stop) =
                scanner.scan(&bytes, accept).map_err(|reason| Error::damaged(&path.display().to_string(), reason))?;
            bytes.drain(..consumed);
            if stop == binlog::StopReason::Rejected || read == 0 {
                scanner.finish_txn();
                return Ok::<_, Error>(());
            }
        }
    };
    scan(scanner, after_target.unwrap_or(u64::MAX), accept)?;
    if after_target.is_some() && scanner.open_txn().is_none() {
        // Scan on to the next transaction, so that events between transactions, such as the file's header, stay whole.
        scan(scanner, u64::MAX, &mut |_| false)?;
    }
    // The start of an incomplete last transaction.
    let torn = scanner.open_txn().map(|(_, from)| from);
    file.set_len(torn.unwrap_or_else(|| scanner.offset())).map_err(Error::local("truncate", path))
}

/// Assigns an LSN at or before a timeline fork to the parent timeline.
pub(crate) fn normalize_timeline(mut position: WalPosition) -> WalPosition {
    while let Some((parent, fork)) = position.ancestors.last().copied() {
        if position.lsn > fork {
            break;
        }
        position.timeline = parent;
        position.ancestors.pop();
    }
    position
}

/// Returns the timeline and the segment number.
pub(crate) fn parse_segment_name(name: &str, size: u64) -> Option<(u32, u64)> {
    let part = |from: usize| u32::from_str_radix(name.get(from..from + 8)?, 16).ok();
    Some((part(0)?, u64::from(part(8)?) * ((1 << 32) / size) + u64::from(part(16)?)))
}

/// Reads the segment size from the first page header.
pub(crate) fn segment_size(path: &Path) -> Result<u64, Error> {
    let mut size = [0; 4];
    fs::open(path).and_then(|file| file.read_exact_at(&mut size, 32)).map_err(Error::local("read", path))?;
    let size = u64::from(u32::from_le_bytes(size));
    if size.is_power_of_two() && (1 << 20..=1 << 30).contains(&size) {
        return Ok(size);
    }
    Err(Error::damaged(&path.display().to_string(), "it has no valid WAL segment header"))
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use regent_core::Epoch;

    use super::*;
    use crate::layout::BaseId;

    #[test]
    fn wal_ending_before_the_fork_is_named_for_the_parent_timeline() {
        let dir = tempfile::tempdir().expect("a directory");
        let size: u32 = 1 << 20;
        let mut log = wal::tests::sample_wal(700..720, 500);
        log[32..36].copy_from_slice(&size.to_le_bytes());
        let end = log.len() as u64;
        let at = |timeline, lsn, ancestors| Position::Postgres(WalPosition { timeline, lsn: Lsn(lsn), ancestors });
        let piece = Piece {
            reign: EpochId { generation: 0, epoch: Epoch(2) },
            number: 1,
            extents: vec![Extent { file: "000000020000000000000000".to_owned(), offset: 0, bytes: end }],
            reaches: at(2, end, vec![(1, Lsn(end - 1000))]),
            complete: Timestamp::UNIX_EPOCH,
            behind_s: 0,
            after: None,
            ended: Vec::new(),
            last: None,
            stored: 0,
            standalone: false,
            previous_end: None,
        };
        let plan = |target| Plan {
            base: BaseId::new(Timestamp::UNIX_EPOCH, 1),
            position: at(1, 8, Vec::new()),
            pieces: vec![piece.clone()],
            cuts: BTreeMap::new(),
            wish: target,
            reaches: at(1, 8, Vec::new()),
        };
        for (target, timeline) in [(RecoveryTarget::Before("705".to_owned()), 1), (RecoveryTarget::Latest, 2)] {
            let dest = dir.path().join(timeline.to_string());
            fs::create_dir(&dest).expect("create the directory");
            let mut files = LogAssembler::new(&dest, plan(target));
            files.add_piece(&piece, &log).expect("written");
            let log = files.finish().expect("truncate at the target");
            assert_eq!(log.reaches.timeline(), Some(timeline));
            assert_eq!(log.files, [dest.join(format!("{timeline:08X}0000000000000000"))]);
            assert!(log.files[0].exists());
        }
    }
}
