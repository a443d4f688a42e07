//! PostgreSQL: repairs a partly received first segment of a timeline.
//!
//! A standby that changes to a new timeline receives the segment with the fork again from its beginning, into a file of the new
//! timeline's name. When the primary dies before the fork is reached, that file hides the whole one of the old timeline:
//! a promotion panics ("invalid magic number 0000 in WAL segment"), and a restart ends its replay *before records that this
//! server has acknowledged*. (Known on pgsql-hackers since December 2025, "Startup PANIC on standby promotion due to
//! zero-filled WAL segment", and not mended in PostgreSQL 15 to 18.)
//!
//! ```text
//!   00000007…03   ████████████████│             up to the fork: received, replayed, acknowledged
//!   00000008…03   ██████·········│             found first, and empty from here on
//!                 ██████▓▓▓▓▓▓▓▓▓▓│             mended: up to the fork the two are the same by definition
//! ```
//!
//! Only the newest timeline can be in that state: a later one is received only beyond the fork. What is written is what the primary
//! would have sent, and nothing beyond the fork: a receiver that writes at the same time writes the same. Only what was never
//! received is written (pages without their header, and, because a receiver syncs late, sectors that a power cut left empty),
//! only where the older file is whole, and the older file stays as it is.

mod boundary;

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use regent_sys::fs::{self, File, OpenOptions};

use crate::error::Error;

/// A history file is a line an ancestor: longer than this, it is none.
const HISTORY_MAX: u64 = 1 << 20;

/// The header of a segment's first page (`XLogLongPageHeaderData`): magic 0..2, flags 2..4, timeline 4..8, address 8..16, …,
/// segment size 32..36, page size 36..40.
const LONG_HEADER: u64 = 40;

/// Of a page that tell what it is (`XLogPageHeaderData`).
const HEADER: u64 = 16;

/// What a disk writes at once.
const SECTOR: usize = 512;

/// Completes the segment in `folder` (`pg_wal`) that begins the newest timeline, if it came only in part, and begins the one in which a
/// torn record goes on. How many pages were written; none when there is no such folder.
///
/// # Errors
/// A file cannot be read, written or synced.
pub fn mend(folder: &Path) -> Result<usize, Error> {
    let (segments, histories) = list(folder)?;
    let newest = segments.iter().map(|segment| segment.timeline).filter(|timeline| histories.contains(timeline)).max();
    let ancestors = newest.map_or(Ok(Vec::new()), |newest| read_history(&folder.join(format!("{newest:08X}.history"))))?;
    let (newest, fork) = (newest.unwrap_or(1), ancestors.last().map_or(0, |(_, fork)| *fork));
    let completed = mend_fork(folder, &segments, newest, &ancestors)?;
    let last = segments.iter().copied().filter(|segment| segment.timeline == newest);
    // It only spares a wait: a volume that is full must not keep a server from its start or from a failover.
    Ok(completed + usize::from(boundary::cross(folder, last, fork).unwrap_or(false)))
}

fn mend_fork(folder: &Path, segments: &BTreeSet<Name>, newest: u32, ancestors: &[(u32, u64)]) -> Result<usize, Error> {
    for child in segments.iter().filter(|segment| segment.timeline == newest) {
        let parent = ancestors.iter().rev().find_map(|(timeline, fork)| {
            let parent = Name { timeline: *timeline, ..*child };
            segments.contains(&parent).then_some((parent, *fork))
        });
        if let Some((parent, fork)) = parent
            && let Some(pages) = complete(*child, &folder.join(child.to_string()), &folder.join(parent.to_string()), fork)?
        {
            return Ok(pages);
        }
    }
    Ok(0)
}

/// A segment's name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Name {
    timeline: u32,
    /// LSN / segment size, in two parts.
    high: u32,
    low: u32,
}

// === impl Name ===

impl Name {
    /// Of the segment of `size` bytes that holds `lsn`.
    fn at(timeline: u32, lsn: u64, size: u64) -> Self {
        let part = |number: u64| u32::try_from(number).expect("half of an LSN");
        Self { timeline, high: part(lsn >> 32), low: part((lsn & 0xFFFF_FFFF) / size) }
    }

    fn parse(name: &str) -> Option<Self> {
        let part = |from: usize| name.get(from..from + 8).and_then(hex);
        (name.len() == 24).then_some(())?;
        Some(Self { timeline: part(0)?, high: part(8)?, low: part(16)? })
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08X}{:08X}{:08X}", self.timeline, self.high, self.low)
    }
}

/// The timelines that have a history file; none when there is no such folder.
pub(crate) fn histories(folder: &Path) -> Result<BTreeSet<u32>, Error> {
    Ok(list(folder)?.1)
}

/// The timelines of which there is any WAL.
pub(crate) fn received(folder: &Path) -> Result<BTreeSet<u32>, Error> {
    Ok(list(folder)?.0.into_iter().map(|segment| segment.timeline).collect())
}

/// The segments, and the timelines that have a history.
fn list(folder: &Path) -> Result<(BTreeSet<Name>, BTreeSet<u32>), Error> {
    let (mut segments, mut histories) = (BTreeSet::new(), BTreeSet::new());
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((segments, histories)),
        Err(error) => return Err(Error::path("read", folder)(error)),
    };
    for entry in entries {
        let name = entry.map_err(Error::path("read", folder))?.file_name();
        let Some(name) = name.to_str() else { continue };
        segments.extend(Name::parse(name));
        histories.extend(name.strip_suffix(".history").and_then(hex));
    }
    Ok((segments, histories))
}

fn hex(text: &str) -> Option<u32> {
    if text.len() == 8 { u32::from_str_radix(text, 16).ok() } else { None }
}

/// Reads a history file: the ancestors and where each was left, oldest first. `Err` is the line that is none.
///
/// # Errors
/// A line is neither empty, nor a comment, nor begins with a timeline and an LSN.
pub fn parse_history(text: &str) -> Result<Vec<(u32, u64)>, String> {
    let ancestor = |line: &str| {
        let mut words = line.split_ascii_whitespace();
        let timeline = words.next()?.parse().ok()?;
        let (high, low) = words.next()?.split_once('/')?;
        let half = |text: &str| u32::from_str_radix(text, 16).ok();
        Some((timeline, (u64::from(half(high)?) << 32) | u64::from(half(low)?)))
    };
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut ancestors: Vec<(u32, u64)> =
        lines.map(|line| ancestor(line).ok_or_else(|| line.to_owned())).collect::<Result<_, _>>()?;
    // A server that fetched a timeline's history, but not that timeline, and is promoted before its fork writes down both: the
    // timeline was left before it began, and what its parent has beyond that is not on this history.
    for at in (1..ancestors.len()).rev() {
        ancestors[at - 1].1 = ancestors[at - 1].1.min(ancestors[at].1);
    }
    Ok(ancestors)
}

/// The ancestors of a timeline; none when its history cannot be understood: nothing is completed then.
fn read_history(path: &Path) -> Result<Vec<(u32, u64)>, Error> {
    let mut bytes = Vec::new();
    open(path, false)?.take(HISTORY_MAX).read_to_end(&mut bytes).map_err(Error::path("read", path))?;
    // The last column is in any encoding.
    Ok(parse_history(&String::from_utf8_lossy(&bytes)).unwrap_or_default())
}

/// Gives `child` what it lacks before `fork` and `parent` has: in how many pages. `None`: the fork is in another segment.
fn complete(name: Name, child: &Path, parent: &Path, fork: u64) -> Result<Option<usize>, Error> {
    let Some(whole) = Segment::open(parent, name, false)? else { return Ok(None) };
    let Some(shared) = fork.checked_sub(whole.begin).filter(|shared| (1..whole.size).contains(shared)) else { return Ok(None) };
    let Some(held) = Segment::open(child, name, true)?.filter(|held| held.size == whole.size) else { return Ok(Some(0)) };
    let Some(layout) = whole.layout()? else { return Ok(Some(0)) };
    let pages = shared.div_ceil(layout.page);
    for page in 0..pages {
        if !layout.is_written(&whole, page, &whole.read(page * layout.page, HEADER)?) {
            return Ok(Some(0));
        }
    }
    let mut completed = 0;
    for page in 0..pages {
        let at = page * layout.page;
        // Beyond the fork the older timeline is not ours.
        let bytes = layout.page.min(shared - at);
        let (theirs, ours) = (whole.read(at, bytes)?, held.read(at, bytes)?);
        let lacks = lacks(&theirs, &ours, layout.is_written(&held, page, &ours));
        for range in &lacks {
            held.file.write_all_at(&theirs[range.clone()], at + range.start as u64).map_err(Error::path("write", child))?;
        }
        completed += usize::from(!lacks.is_empty());
    }
    if completed > 0 {
        held.file.sync_all().map_err(Error::path("sync", child))?;
    }
    Ok(Some(completed))
}

/// The parts of a page that never came: all of it without its header, else the sectors that are empty.
fn lacks(theirs: &[u8], ours: &[u8], has_header: bool) -> Vec<Range<usize>> {
    let size = if has_header { SECTOR } else { theirs.len() };
    let parts = (0..theirs.len()).step_by(size).map(|at| at..(at + size).min(theirs.len()));
    let is_empty = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    parts.filter(|range| !has_header || (is_empty(&ours[range.clone()]) && !is_empty(&theirs[range.clone()]))).collect()
}

fn open(path: &Path, write: bool) -> Result<File, Error> {
    OpenOptions::new()
        .read(true)
        .write(write)
        .custom_flags(crate::files::no_follow())
        .open(path)
        .map_err(Error::path("open", path))
}

/// A file of the WAL. Read page by page: the supervisor's memory is small, and locked.
struct Segment<'p> {
    path: &'p Path,
    file: File,
    /// Bytes.
    size: u64,
    /// The LSN of its first byte.
    begin: u64,
}

/// What all pages of a segment have in common.
#[derive(Clone, Copy)]
struct Layout {
    magic: [u8; 2],
    /// Bytes of a page.
    page: u64,
}

// === impl Segment ===

impl<'p> Segment<'p> {
    /// `None` when the file has not the size of a segment.
    fn open(path: &'p Path, name: Name, write: bool) -> Result<Option<Self>, Error> {
        let file = open(path, write)?;
        let meta = file.metadata().map_err(Error::path("look at", path))?;
        let size = meta.len();
        let begin = (u64::from(name.high) << 32) + u64::from(name.low) * size;
        let is_segment = meta.is_file() && size.is_power_of_two() && (1 << 20..=1 << 30).contains(&size);
        Ok(is_segment.then_some(Self { path, file, size, begin }))
    }

    fn read(&self, at: u64, bytes: u64) -> Result<Vec<u8>, Error> {
        let mut buffer = vec![0; usize::try_from(bytes).expect("a page is small")];
        self.file.read_exact_at(&mut buffer, at).map_err(Error::path("read", self.path))?;
        Ok(buffer)
    }

    /// From the first page; `None`: nothing was written there.
    fn layout(&self) -> Result<Option<Layout>, Error> {
        let header = self.read(0, LONG_HEADER)?;
        let number = |at: usize| u64::from(u32::from_ne_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]));
        let layout = Layout { magic: [header[0], header[1]], page: number(36) };
        let is_sound = layout.magic != [0, 0]
            && number(32) == self.size
            && layout.page.is_power_of_two()
            && (1024..=65536).contains(&layout.page);
        Ok(is_sound.then_some(layout))
    }
}

// === impl Layout ===

impl Layout {
    /// Whether a page, of which these are the first bytes, is what belongs there: a file that was used before holds pages of other
    /// addresses.
    fn is_written(self, segment: &Segment<'_>, page: u64, bytes: &[u8]) -> bool {
        let address = (segment.begin + page * self.page).to_ne_bytes();
        bytes.get(..2) == Some(&self.magic) && bytes.get(8..16) == Some(&address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 1 << 20;
    const PAGE: usize = 8192;
    const BEGIN: u64 = 3 * SIZE as u64;
    /// In the middle of the tenth page.
    const FORK: usize = 9 * PAGE + 1000;

    /// A segment that was written up to `end`, of what the two timelines share up to the fork.
    fn segment(end: usize, garbage: u8) -> Vec<u8> {
        let mut bytes = vec![garbage; SIZE];
        for page in 0..end.div_ceil(PAGE) {
            let at = page * PAGE;
            bytes[at..at + PAGE].fill(0);
            bytes[at..end.min(at + PAGE)].fill(u8::try_from(page).unwrap() + 1);
            bytes[at..at + 2].copy_from_slice(&0xD116_u16.to_ne_bytes());
            bytes[at + 8..at + 16].copy_from_slice(&(BEGIN + at as u64).to_ne_bytes());
        }
        bytes[32..36].copy_from_slice(&u32::try_from(SIZE).unwrap().to_ne_bytes());
        bytes[36..40].copy_from_slice(&u32::try_from(PAGE).unwrap().to_ne_bytes());
        bytes
    }

    fn name(timeline: u32) -> String {
        format!("{timeline:08X}0000000000000003")
    }

    /// Timeline 8 left 7 at the fork.
    fn world(parent: &[u8], child: &[u8]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(name(7)), parent).unwrap();
        fs::write(dir.path().join(name(8)), child).unwrap();
        let fork = format!("{:X}", BEGIN + FORK as u64);
        fs::write(dir.path().join("00000008.history"), format!("# c\n6\t0/100\tx\n\n7\t0/{fork}\tx\n")).unwrap();
        dir
    }

    fn mended(dir: &tempfile::TempDir) -> (usize, Vec<u8>) {
        let pages = mend(dir.path()).unwrap();
        assert_eq!(mend(dir.path()).unwrap(), 0, "once is enough");
        (pages, fs::read(dir.path().join(name(8))).unwrap())
    }

    #[test]
    fn what_came_in_part_is_completed_up_to_the_fork_and_nothing_beyond_it_is_touched() {
        for (got, garbage) in
            [(4 * PAGE, 0), (4 * PAGE, 0xEE), (4 * PAGE + 3 * SECTOR, 0), (9 * PAGE + SECTOR, 0), (9 * PAGE, 7), (0, 0)]
        {
            let mut child = segment(got, garbage);
            if got == 0 {
                child.fill(0);
            }
            // A receiver that was faster writes beyond the fork.
            child[FORK..10 * PAGE].fill(9);
            let parent = segment(FORK, 0);
            let (pages, bytes) = mended(&world(&parent, &child));
            assert_eq!(pages, 10 - got / PAGE, "{got}");
            assert!(bytes[..FORK] == parent[..FORK], "{got}");
            assert!(bytes[FORK..] == child[FORK..], "{got}");
        }
    }

    #[test]
    fn sectors_that_a_power_cut_left_empty_are_completed() {
        let (parent, mut child) = (segment(FORK, 0), segment(FORK, 0));
        child[2 * PAGE + 4096..3 * PAGE].fill(0);
        child[9 * PAGE + SECTOR..FORK].fill(0);
        let (pages, bytes) = mended(&world(&parent, &child));
        assert!(pages == 2 && bytes[..FORK] == parent[..FORK]);
    }

    #[test]
    fn of_a_timeline_that_was_left_before_its_own_beginning_nothing_counts_beyond_that() {
        let dir = world(&segment(FORK, 0), &segment(2 * PAGE, 0));
        let left = format!("7\t0/{:X}\tx\n9\t0/{:X}\tx\n", BEGIN + FORK as u64, BEGIN + 4 * PAGE as u64);
        fs::write(dir.path().join("00000008.history"), left).unwrap();
        let (pages, bytes) = mended(&dir);
        assert_eq!(pages, 2);
        assert!(bytes[4 * PAGE..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn what_is_whole_stays_as_it_is() {
        for end in [FORK, FORK + 1, 20 * PAGE] {
            let child = segment(end, 0);
            let (pages, bytes) = mended(&world(&segment(FORK, 0), &child));
            assert!(pages == 0 && bytes == child, "{end}");
        }
    }

    #[test]
    fn an_older_file_that_is_not_whole_itself_gives_nothing() {
        for parent in [segment(5 * PAGE, 0), vec![0; SIZE], Vec::new(), segment(FORK, 0)[..SIZE / 2].to_vec()] {
            let child = segment(2 * PAGE, 0);
            let (pages, bytes) = mended(&world(&parent, &child));
            assert!(pages == 0 && bytes == child);
        }
    }

    #[test]
    fn a_timeline_that_left_elsewhere_or_has_no_history_is_not_touched() {
        let child = segment(2 * PAGE, 0);
        for history in ["7\t0/200\tx\n", "7\t0/300000\tx\n", "7\t0/FF0000\tx\n", "6\t0/300100\tx\n", "nonsense"] {
            let dir = world(&segment(FORK, 0), &child);
            fs::write(dir.path().join("00000008.history"), history).unwrap();
            assert!(mended(&dir).1 == child, "{history}");
        }
        let dir = world(&segment(FORK, 0), &child);
        fs::remove_file(dir.path().join("00000008.history")).unwrap();
        assert!(mended(&dir).1 == child);
        assert_eq!(mend(&dir.path().join("nowhere")).unwrap(), 0);
    }

    #[test]
    fn a_link_is_not_followed() {
        let dir = world(&segment(FORK, 0), &[]);
        let target = dir.path().join("precious");
        fs::write(&target, segment(PAGE, 0)).unwrap();
        fs::remove_file(dir.path().join(name(8))).unwrap();
        std::os::unix::fs::symlink(&target, dir.path().join(name(8))).unwrap();
        assert!(mend(dir.path()).is_err());
        assert!(fs::read(&target).unwrap() == segment(PAGE, 0));
    }
}
