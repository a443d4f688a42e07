//! Reassembles WAL or binlog files from archived pieces, and cuts them at the recovery target. Blocks.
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

use crate::catalogue::{Plan, Wish};
use crate::error::Error;
use crate::layout::{Extent, Piece, Reign};
use crate::lineage::{counts, has};
use crate::place::Log;
use crate::write_times::{self, Cut};
use crate::{binlog, wal, wal_edit};

/// Bytes that are looked at at once.
const BUFFER: usize = 4 << 20;

/// Files that are being written, one after the other.
pub(crate) struct Files {
    into: PathBuf,
    plan: Plan,
    engine: EngineKind,
    open: Option<(Reign, String, File, u64)>,
    /// A piece with bytes was taken.
    begun: bool,
    /// See [`Files::offer_prefix`].
    prefix: Vec<u8>,
    done: Vec<(Reign, PathBuf)>,
    /// What each epoch has stored whole.
    stored: BTreeMap<Reign, Position>,
    /// For a target time in a binlog.
    cut: Option<Cut>,
    /// For a target transaction in a binlog.
    before: Option<binlog::Gtid>,
}

// === impl Files ===

impl Files {
    pub(crate) fn new(into: &Path, plan: Plan) -> Self {
        let engine = match &plan.position {
            Position::Mysql(_) => EngineKind::Mysql,
            Position::Mariadb(_) => EngineKind::Mariadb,
            Position::Postgres(_) => EngineKind::Postgres,
        };
        let cut = if let Wish::At(at) = plan.wish { Some(Cut::new(at)) } else { None };
        let before = if let Wish::Before(text) = &plan.wish { binlog::Gtid::read(text) } else { None };
        Self {
            into: into.to_owned(),
            plan,
            engine,
            cut,
            before,
            open: None,
            begun: false,
            prefix: Vec::new(),
            done: Vec::new(),
            stored: BTreeMap::new(),
        }
    }

    /// Gives the first file its beginning, in case the first piece starts in the middle of it.
    pub(crate) fn offer_prefix(&mut self, prefix: Vec<u8>) {
        if !self.begun && !prefix.is_empty() {
            self.prefix = prefix;
        }
    }

    /// Opens the file of an extent. Returns false if the extent is skipped.
    fn open_for(&mut self, reign: Reign, extent: &Extent) -> Result<bool, Error> {
        let open = self.open.as_ref().filter(|(open, file, ..)| (*open, file) == (reign, &extent.file));
        match open.map(|(.., length)| *length) {
            _ if extent.bytes == 0 => Ok(false),
            _ if extent.offset == 0 => self.begin(reign, &extent.file, &[]).map(|()| true),
            // Recovery would take the hole for the end of the WAL.
            Some(length) if self.engine == EngineKind::Postgres && length < extent.offset => {
                Err(Error::damaged(&extent.file, "a part of it is missing"))
            }
            Some(_) => Ok(true),
            None if self.begun || self.open.is_some() => Err(Error::damaged(&extent.file, "its beginning is missing")),
            // The first piece may begin with the end of a file that is older than what is needed.
            None if self.prefix.is_empty() => Ok(false),
            None => {
                let prefix = std::mem::take(&mut self.prefix);
                self.begin(reign, &extent.file, &prefix).map(|()| true)
            }
        }
    }

    /// Writes what a piece holds.
    pub(crate) fn take(&mut self, piece: &Piece, mut bytes: &[u8]) -> Result<(), Error> {
        let windows = write_times::decode(piece, bytes);
        for (index, extent) in piece.extents.iter().enumerate() {
            let some = usize::try_from(extent.bytes).ok().filter(|some| *some <= bytes.len());
            let (own, rest) =
                bytes.split_at(some.ok_or_else(|| Error::damaged(&extent.file, "its archived chunk is truncated"))?);
            bytes = rest;
            if !self.open_for(piece.reign, extent)? {
                continue;
            }
            let Some((.., file, length)) = &mut self.open else { continue };
            // WAL stands where it stood. Of a binary log, transactions may have been left out that were stored before.
            let at = if self.engine == EngineKind::Postgres { extent.offset } else { *length };
            file.write_all_at(own, at).map_err(Error::local("write below", &self.into))?;
            *length = at + extent.bytes;
            if let Some((cut, windows)) = self.cut.as_mut().zip(windows.get(index)) {
                cut.see_windows((self.done.len() - 1, at), windows);
            }
        }
        if let Some((cut, (.., length))) = self.cut.as_mut().zip(self.open.as_ref()) {
            cut.see_piece((self.done.len() - 1, *length), piece.complete);
        }
        self.stored.insert(piece.reign, piece.reaches.clone());
        self.begun |= !piece.is_idle();
        Ok(())
    }

    fn begin(&mut self, reign: Reign, name: &str, prefix: &[u8]) -> Result<(), Error> {
        if name.contains('/') || name.starts_with('.') {
            return Err(Error::damaged(name, "it is not a valid log file name"));
        }
        // Members name their binary logs alike, whatever is in them; a segment of the WAL is the same on all of them.
        let folder = if self.engine == EngineKind::Postgres { self.into.clone() } else { self.into.join(reign.to_string()) };
        fs::create_dir_all(&folder).map_err(Error::local("make", &folder))?;
        let path = folder.join(name);
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(&path);
        let file = file.and_then(|file| file.write_all_at(prefix, 0).map(|()| file)).map_err(Error::local("write", &path))?;
        self.open = Some((reign, name.to_owned(), file, prefix.len() as u64));
        self.done.retain(|(_, done)| *done != path);
        self.done.push((reign, path));
        Ok(())
    }

    /// Cuts the log where the wish ends.
    pub(crate) fn finish(mut self) -> Result<Log, Error> {
        let last = self.plan.pieces.last().filter(|last| self.begun && !has(&self.plan.position, &last.reaches));
        if let (None, Some(extent)) = (self.open.take(), last.and_then(|last| last.extents.first())) {
            return Err(Error::damaged(&extent.file, "its beginning is missing"));
        }
        match self.plan.position.clone() {
            Position::Postgres(base) => self.finish_wal(&base),
            base => self.finish_binlog(base),
        }
    }

    fn finish_binlog(self, base: Position) -> Result<Log, Error> {
        let mut walk = binlog::Walk::new(self.engine, base);
        let (mut files, mut over, mut is_coarse) = (Vec::new(), None, false);
        for (index, (reign, path)) in self.done.iter().enumerate() {
            // Behind the first transaction that is not wanted nothing is: of an epoch, or of all.
            if over.is_some_and(|(ended, all)| all || ended == *reign) {
                fs::remove_file(path).map_err(Error::local("remove", path))?;
                continue;
            }
            let (counted, stored) = (self.plan.cuts.get(reign), self.stored.get(reign));
            let held = walk.held().clone();
            let mut refused = None;
            let mut wanted = |begins: &binlog::Begins| {
                if counted.is_some_and(|counted| !counts(&begins.gtid, counted))
                    || stored.is_some_and(|stored| !begins.gtid.is_in(stored))
                {
                    refused = Some(false);
                } else if !begins.gtid.is_in(&held) {
                    is_coarse |= self.cut.as_ref().is_some_and(|cut| cut.is_unsampled((index, begins.offset)));
                    refused = (!self.is_wanted(index, begins)).then_some(true);
                }
                refused.is_none()
            };
            // A MariaDB transaction counts only with its last event, so the cut may fall inside one.
            let late =
                self.cut.as_ref().and_then(Cut::late).filter(|(file, _)| *file == index && self.engine == EngineKind::Mariadb);
            cut_binlog(path, &mut walk, late.map(|(_, offset)| offset), &mut wanted)?;
            refused = refused.or_else(|| late.map(|_| true));
            over = refused.map(|all| (*reign, all));
            walk.next_file();
            files.push(path.clone());
        }
        self.check_target(over.is_some_and(|(_, all)| all))?;
        Ok(Log { files, reaches: walk.held().clone(), is_coarse: is_coarse && self.engine == EngineKind::Mariadb })
    }

    /// A log that is not cut at the target transaction would restore what was to be left out.
    fn check_target(&self, was_met: bool) -> Result<(), Error> {
        match &self.plan.wish {
            Wish::Before(text) if !was_met => Err(Error::Invalid(
                Reason::TargetOutOfRange.tag(format!("the log after the base backup has no transaction {text}")),
            )),
            _ => Ok(()),
        }
    }

    /// Whether the recovery target includes a transaction of the file with this index.
    fn is_wanted(&self, file: usize, begins: &binlog::Begins) -> bool {
        match &self.plan.wish {
            Wish::Before(_) => self.before.as_ref() != Some(&begins.gtid),
            Wish::Latest | Wish::At(_) => self.cut.as_ref().is_none_or(|cut| cut.includes((file, begins.offset), begins.at)),
        }
    }

    /// The LSN at which the recovery target ends. `range` reaches from the base backup to the end of the archive.
    fn end_of_wal(
        &self,
        segments: &BTreeMap<u64, (u32, PathBuf)>,
        (first, size): (u64, u64),
        range: std::ops::Range<u64>,
    ) -> Result<u64, Error> {
        let mut walk = wal::Walk::new(size, first * size);
        let named = if let Wish::Before(text) = &self.plan.wish { text.trim() } else { "" };
        let (before, limit) = (named.parse::<u32>().ok(), named.parse::<Lsn>().ok());
        let mut was_met = before.is_none();
        let mut wanted = |ends: &wal::Ends| match &self.plan.wish {
            Wish::Latest => true,
            Wish::At(at) => !ends.commits || ends.at < *at,
            Wish::Before(_) if before == Some(ends.id) => {
                was_met = ends.from >= range.start;
                false
            }
            Wish::Before(_) => limit.is_none_or(|limit| ends.from < limit.0),
        };
        let mut next = first;
        while let Some((_, path)) = segments.get(&next) {
            let bytes = fs::read(path).map_err(Error::local("read", path))?;
            let most = usize::try_from(range.end.saturating_sub(next * size)).unwrap_or(usize::MAX).min(bytes.len());
            next += 1;
            if walk.pass(&bytes[..most], &mut wanted) == wal::Stop::End || most < bytes.len() {
                break;
            }
        }
        self.check_target(was_met).map(|()| walk.whole())
    }

    fn finish_wal(self, base: &WalPosition) -> Result<Log, Error> {
        let Some(Position::Postgres(last)) = self.plan.pieces.last().map(|piece| piece.reaches.clone()) else {
            return Ok(Log { files: Vec::new(), reaches: Position::Postgres(base.clone()), is_coarse: false });
        };
        let (mut segments, mut files, mut size) = (BTreeMap::new(), BTreeSet::new(), 0);
        for (_, path) in &self.done {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if name.len() != 24 {
                files.insert(path.clone());
                continue;
            }
            if size == 0 {
                size = segment_size(path)?;
            }
            let Some((timeline, number)) = segment(name, size) else {
                return Err(Error::damaged(name, "it is not a WAL segment"));
            };
            let fork = last.ancestors.iter().find(|(ancestor, _)| *ancestor == timeline).map(|(_, fork)| fork.0);
            let counts = if timeline == last.timeline { true } else { fork.is_some_and(|fork| number * size < fork) };
            let is_newest = segments.get(&number).is_none_or(|(known, _): &(u32, PathBuf)| *known <= timeline);
            if counts && is_newest {
                segments.insert(number, (timeline, path.clone()));
            }
        }
        let Some(first) = segments.keys().next().copied() else {
            return Ok(Log { files: files.into_iter().collect(), reaches: Position::Postgres(base.clone()), is_coarse: false });
        };
        let end = self.end_of_wal(&segments, (first, size), base.lsn.0..last.lsn.0)?;
        for (number, (_, path)) in &segments {
            let begins = number * size;
            if begins >= end && begins > first * size {
                fs::remove_file(path).map_err(Error::local("remove", path))?;
                continue;
            }
            // Shorter, then as long as before: what lies between reads as zeros.
            let cut = OpenOptions::new().write(true).open(path).and_then(|file| {
                file.set_len(size.min(end - begins))?;
                file.set_len(size)
            });
            cut.map_err(Error::local("cut", path))?;
            files.insert(path.clone());
        }
        for (_, path) in self.done.iter().filter(|(_, path)| !files.contains(path)) {
            // A segment of a timeline that was left, or one that was removed above.
            let _gone = fs::remove_file(path);
        }
        wal_edit::cancel_uncommitted_drops(&self.into, base.lsn.0)?;
        let reaches = settle(WalPosition { lsn: Lsn(end), ..last });
        let reaches = if base.contains(&reaches) { base.clone() } else { reaches };
        let files: Result<Vec<PathBuf>, Error> = files.into_iter().map(|path| named_for(path, reaches.timeline)).collect();
        Ok(Log { files: files?, reaches: Position::Postgres(reaches), is_coarse: false })
    }
}

/// A new timeline begins with a copy of the segment at which it parts. Where the log ends before that, a server that goes no further than
/// `timeline` looks for it under that name.
fn named_for(path: PathBuf, timeline: u32) -> Result<PathBuf, Error> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let own = name.get(..8).filter(|_| name.len() == 24).and_then(|own| u32::from_str_radix(own, 16).ok());
    if own.is_none_or(|own| own <= timeline) {
        return Ok(path);
    }
    let renamed = path.with_file_name(format!("{timeline:08X}{}", &name[8..]));
    fs::rename(&path, &renamed).map_err(Error::local("rename", &path))?;
    Ok(renamed)
}

/// Truncates a binlog before the first transaction that is not `wanted`, is incomplete, or reaches beyond `late`.
fn cut_binlog(
    path: &Path,
    walk: &mut binlog::Walk,
    late: Option<u64>,
    wanted: &mut dyn FnMut(&binlog::Begins) -> bool,
) -> Result<(), Error> {
    let failed = || Error::local("read", path);
    let mut file = OpenOptions::new().read(true).write(true).open(path).map_err(failed())?;
    let mut bytes = Vec::new();
    let mut pass = |walk: &mut binlog::Walk, limit: u64, wanted: &mut dyn FnMut(&binlog::Begins) -> bool| {
        let mut rest = file.by_ref().take(limit);
        loop {
            let read = rest.by_ref().take(BUFFER as u64).read_to_end(&mut bytes).map_err(failed())?;
            let (passed, stop) = walk.pass(&bytes, wanted).map_err(|why| Error::damaged(&path.display().to_string(), why))?;
            bytes.drain(..passed);
            if stop == binlog::Stop::Unwanted || read == 0 {
                walk.settle();
                return Ok::<_, Error>(());
            }
        }
    };
    pass(walk, late.unwrap_or(u64::MAX), wanted)?;
    if late.is_some() && walk.open().is_none() {
        // Events between transactions, such as the file's header, must stay whole.
        pass(walk, u64::MAX, &mut |_| false)?;
    }
    // The beginning of a transaction whose end nobody has.
    let torn = walk.open().map(|(_, from)| from);
    file.set_len(torn.unwrap_or_else(|| walk.offset())).map_err(Error::local("cut", path))
}

/// What lies up to a fork belongs to the timeline before.
pub(crate) fn settle(mut position: WalPosition) -> WalPosition {
    while let Some((parent, fork)) = position.ancestors.last().copied() {
        if position.lsn > fork {
            break;
        }
        position.timeline = parent;
        position.ancestors.pop();
    }
    position
}

/// Timeline and number of a segment, by its name.
pub(crate) fn segment(name: &str, size: u64) -> Option<(u32, u64)> {
    let part = |from: usize| u32::from_str_radix(name.get(from..from + 8)?, 16).ok();
    Some((part(0)?, u64::from(part(8)?) * ((1 << 32) / size) + u64::from(part(16)?)))
}

/// Its first page says how large all segments are.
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
    fn a_log_that_ends_before_the_newest_timeline_parts_has_the_name_of_the_one_before() {
        let dir = tempfile::tempdir().expect("a directory");
        let size: u32 = 1 << 20;
        let mut log = wal::tests::log(700..720, 500);
        log[32..36].copy_from_slice(&size.to_le_bytes());
        let end = log.len() as u64;
        let at = |timeline, lsn, ancestors| Position::Postgres(WalPosition { timeline, lsn: Lsn(lsn), ancestors });
        let piece = Piece {
            reign: Reign { generation: 0, epoch: Epoch(2) },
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
            starts: None,
        };
        let plan = |wish| Plan {
            base: BaseId::new(Timestamp::UNIX_EPOCH, 1),
            position: at(1, 8, Vec::new()),
            pieces: vec![piece.clone()],
            cuts: BTreeMap::new(),
            wish,
            reaches: at(1, 8, Vec::new()),
        };
        for (wish, timeline) in [(Wish::Before("705".to_owned()), 1), (Wish::Latest, 2)] {
            let into = dir.path().join(timeline.to_string());
            fs::create_dir(&into).expect("made");
            let mut files = Files::new(&into, plan(wish));
            files.take(&piece, &log).expect("written");
            let log = files.finish().expect("cut");
            assert_eq!(log.reaches.timeline(), Some(timeline));
            assert_eq!(log.files, [into.join(format!("{timeline:08X}0000000000000000"))]);
            assert!(log.files[0].exists());
        }
    }
}
