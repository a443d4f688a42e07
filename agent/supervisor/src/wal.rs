//! PostgreSQL: repairs a partly received first segment of a timeline.
//!
//! A standby that switches to a new timeline receives the segment that contains the fork point again from its start, into a file
//! named for the new timeline. If the primary dies before it has sent that segment up to the fork, that file hides the complete
//! one of the old timeline. A promotion then panics ("invalid magic number 0000 in WAL segment"), and a restart ends its replay
//! *before records that this server has acknowledged*. (Known on pgsql-hackers since December 2025, "Startup PANIC on standby
//! promotion due to zero-filled WAL segment", and not fixed in PostgreSQL 15 to 18.)
//!
//! ```text
//!   00000007…03   ████████████████│             up to the fork: received, replayed, acknowledged
//!   00000008…03   ██████·········│             found first, and empty from here on
//!                 ██████▓▓▓▓▓▓▓▓▓▓│             repaired: up to the fork the two are the same by definition
//! ```
//!
//! Only the newest timeline can be affected, because a later timeline is received only once the fork is passed. The repair writes
//! what the primary would have sent, and nothing beyond the fork, so a concurrent receiver writes the same bytes. It fills only
//! pages without a header, and sectors that a power failure left empty because the receiver syncs late. The old timeline's
//! segment must be complete, and is not changed.

mod boundary;

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use regent_sys::fs::{self, File, OpenOptions};

pub use crate::compat::wal::*;
use crate::error::Error;

/// The size limit of a valid history file, which has one line per ancestor.
const HISTORY_MAX: u64 = 1 << 20;

/// The header of a segment's first page (`XLogLongPageHeaderData`): magic 0..2, flags 2..4, timeline 4..8, address 8..16, …,
/// segment size 32..36, page size 36..40.
const LONG_HEADER: u64 = 40;

/// The leading bytes of `XLogPageHeaderData` that identify a page.
const PAGE_ID_LEN: u64 = 16;

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;

/// Completes the newest timeline's first segment if it was partly received. If a record is cut off at a segment boundary, also
/// writes the next segment's header. Returns the number of pages written, 0 if the directory does not exist.
pub fn repair(pg_wal: &Path) -> Result<usize, Error> {
    let (segments, histories) = list(pg_wal)?;
    let newest = segments.iter().map(|segment| segment.timeline).filter(|timeline| histories.contains(timeline)).max();
    let ancestors = newest.map_or(Ok(Vec::new()), |newest| read_history(&pg_wal.join(format!("{newest:08X}.history"))))?;
    let (newest, fork) = (newest.unwrap_or(1), ancestors.last().map_or(0, |(_, fork)| *fork));
    let completed = repair_fork(pg_wal, &segments, newest, &ancestors)?;
    let last = segments.iter().copied().filter(|segment| segment.timeline == newest);
    // Ignore errors: the boundary repair only keeps replication from stalling, and a full volume must not prevent a start or a
    // failover.
    Ok(completed + usize::from(boundary::repair(pg_wal, last, fork).unwrap_or(false)))
}

fn repair_fork(pg_wal: &Path, segments: &BTreeSet<SegmentName>, newest: u32, ancestors: &[(u32, u64)]) -> Result<usize, Error> {
    for child in segments.iter().filter(|segment| segment.timeline == newest) {
        let parent = ancestors.iter().rev().find_map(|(timeline, fork)| {
            let parent = SegmentName { timeline: *timeline, ..*child };
            segments.contains(&parent).then_some((parent, *fork))
        });
        if let Some((parent, fork)) = parent
            && let Some(pages) =
                complete_segment(*child, &pg_wal.join(child.to_string()), &pg_wal.join(parent.to_string()), fork)?
        {
            return Ok(pages);
        }
    }
    Ok(0)
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SegmentName {
    timeline: u32,
    /// The segment number (LSN / segment size), split into `high` and `low` as in the file name.
    high: u32,
    low: u32,
}

impl SegmentName {
    /// The segment of `size` bytes that contains `lsn`.
    fn containing(timeline: u32, lsn: u64, size: u64) -> Self {
        let part = |number: u64| u32::try_from(number).expect("half of an LSN");
        Self { timeline, high: part(lsn >> 32), low: part((lsn & 0xFFFF_FFFF) / size) }
    }

    fn parse(name: &str) -> Option<Self> {
        let part = |from: usize| name.get(from..from + 8).and_then(hex);
        (name.len() == 24).then_some(())?;
        Some(Self { timeline: part(0)?, high: part(8)?, low: part(16)? })
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08X}{:08X}{:08X}", self.timeline, self.high, self.low)
    }
}

/// The timelines that have a history file. Empty if the directory does not exist.
pub(crate) fn timelines_with_history(pg_wal: &Path) -> Result<BTreeSet<u32>, Error> {
    Ok(list(pg_wal)?.1)
}

/// The timelines that have at least one segment.
pub(crate) fn timelines_with_wal(pg_wal: &Path) -> Result<BTreeSet<u32>, Error> {
    Ok(list(pg_wal)?.0.into_iter().map(|segment| segment.timeline).collect())
}

/// The names of the segments with the two halves of their numbers, lowest first.
pub(crate) fn segments_by_position(pg_wal: &Path) -> Result<Vec<(String, [u32; 2])>, Error> {
    let mut segments: Vec<_> = list(pg_wal)?.0.iter().map(|segment| (segment.to_string(), [segment.high, segment.low])).collect();
    segments.sort_by_key(|(_, number)| *number);
    Ok(segments)
}

/// The segments, and the timelines that have a history file.
fn list(pg_wal: &Path) -> Result<(BTreeSet<SegmentName>, BTreeSet<u32>), Error> {
    let (mut segments, mut histories) = (BTreeSet::new(), BTreeSet::new());
    let entries = match fs::read_dir(pg_wal) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((segments, histories)),
        Err(error) => return Err(Error::path("read", pg_wal)(error)),
    };
    for entry in entries {
        let name = entry.map_err(Error::path("read", pg_wal))?.file_name();
        let Some(name) = name.to_str() else { continue };
        segments.extend(SegmentName::parse(name));
        histories.extend(name.strip_suffix(".history").and_then(hex));
    }
    Ok((segments, histories))
}

fn hex(text: &str) -> Option<u32> {
    if text.len() == 8 { u32::from_str_radix(text, 16).ok() } else { None }
}

/// Parses a history file into the ancestor timelines and their fork LSNs, oldest first.
///
/// # Errors
/// Returns the first line that is not empty, a comment, or a timeline with an LSN.
pub fn parse_history(text: &str) -> Result<Vec<(u32, u64)>, String> {
    let ancestor = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let timeline = fields.next()?.parse().ok()?;
        let (high, low) = fields.next()?.split_once('/')?;
        let half = |text: &str| u32::from_str_radix(text, 16).ok();
        Some((timeline, (u64::from(half(high)?) << 32) | u64::from(half(low)?)))
    };
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut ancestors: Vec<(u32, u64)> =
        lines.map(|line| ancestor(line).ok_or_else(|| line.to_owned())).collect::<Result<_, _>>()?;
    // A server may fetch the history file of timeline T, and be promoted before it has replayed up to the start of T. Its new
    // history file then lists T as ending before it begins. The WAL of T's parent beyond the promotion is not part of this
    // history. So cap each fork LSN at the next one.
    for at in (1..ancestors.len()).rev() {
        ancestors[at - 1].1 = ancestors[at - 1].1.min(ancestors[at].1);
    }
    Ok(ancestors)
}

/// The ancestors of a timeline. Empty if the file cannot be parsed, in which case no segment is completed.
fn read_history(path: &Path) -> Result<Vec<(u32, u64)>, Error> {
    let mut bytes = Vec::new();
    open(path, false)?.take(HISTORY_MAX).read_to_end(&mut bytes).map_err(Error::path("read", path))?;
    // Decode lossily, because the last column (the reason for the timeline switch) may have any encoding.
    Ok(parse_history(&String::from_utf8_lossy(&bytes)).unwrap_or_default())
}

/// Copies the bytes that `child` lacks before `fork` from `parent`, and returns the number of pages changed. `None`: the fork is
/// in another segment.
fn complete_segment(name: SegmentName, child: &Path, parent: &Path, fork: u64) -> Result<Option<usize>, Error> {
    let Some(source) = Segment::open(parent, name, false)? else { return Ok(None) };
    let Some(shared) = fork.checked_sub(source.start_lsn).filter(|shared| (1..source.size).contains(shared)) else {
        return Ok(None);
    };
    let Some(target) = Segment::open(child, name, true)?.filter(|target| target.size == source.size) else { return Ok(Some(0)) };
    let Some(layout) = source.layout()? else { return Ok(Some(0)) };
    let pages = shared.div_ceil(layout.page_size);
    for page in 0..pages {
        if !layout.is_written(&source, page, &source.read(page * layout.page_size, PAGE_ID_LEN)?) {
            return Ok(Some(0));
        }
    }
    let mut completed = 0;
    for page in 0..pages {
        let at = page * layout.page_size;
        // Copy only up to the fork: the older timeline's later WAL is not part of this history.
        let bytes = layout.page_size.min(shared - at);
        let (wanted, actual) = (source.read(at, bytes)?, target.read(at, bytes)?);
        let gaps = missing_ranges(&wanted, &actual, layout.is_written(&target, page, &actual));
        for range in &gaps {
            target.file.write_all_at(&wanted[range.clone()], at + range.start as u64).map_err(Error::path("write", child))?;
        }
        completed += usize::from(!gaps.is_empty());
    }
    if completed > 0 {
        target.file.sync_all().map_err(Error::path("sync", child))?;
    }
    Ok(Some(completed))
}

/// The ranges of a page that were never received: all of it if the header is missing, otherwise its zeroed sectors.
fn missing_ranges(wanted: &[u8], actual: &[u8], has_header: bool) -> Vec<Range<usize>> {
    let size = if has_header { SECTOR } else { wanted.len() };
    let parts = (0..wanted.len()).step_by(size).map(|at| at..(at + size).min(wanted.len()));
    let is_empty = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    parts.filter(|range| !has_header || (is_empty(&actual[range.clone()]) && !is_empty(&wanted[range.clone()]))).collect()
}

fn open(path: &Path, write: bool) -> Result<File, Error> {
    OpenOptions::new()
        .read(true)
        .write(write)
        .custom_flags(crate::files::no_follow())
        .open(path)
        .map_err(Error::path("open", path))
}

/// A WAL segment file. It is read page by page, because the supervisor locks its memory (`mlockall`) and must use little.
struct Segment<'p> {
    path: &'p Path,
    file: File,
    /// The file size in bytes.
    size: u64,
    /// The LSN of its first byte.
    start_lsn: u64,
}

/// What all pages of a segment have in common.
#[derive(Clone, Copy)]
struct Layout {
    magic: [u8; 2],
    /// The page size in bytes.
    page_size: u64,
}

impl<'p> Segment<'p> {
    /// `None` if the file does not have a valid segment size.
    fn open(path: &'p Path, name: SegmentName, write: bool) -> Result<Option<Self>, Error> {
        let file = open(path, write)?;
        let meta = file.metadata().map_err(Error::path("inspect", path))?;
        let size = meta.len();
        let start_lsn = (u64::from(name.high) << 32) + u64::from(name.low) * size;
        let is_segment = meta.is_file() && size.is_power_of_two() && (1 << 20..=1 << 30).contains(&size);
        Ok(is_segment.then_some(Self { path, file, size, start_lsn }))
    }

    fn read(&self, offset: u64, bytes: u64) -> Result<Vec<u8>, Error> {
        let mut buffer = vec![0; usize::try_from(bytes).expect("a page is small")];
        self.file.read_exact_at(&mut buffer, offset).map_err(Error::path("read", self.path))?;
        Ok(buffer)
    }

    /// Reads the layout from the first page. `None` if that page was never written.
    fn layout(&self) -> Result<Option<Layout>, Error> {
        let header = self.read(0, LONG_HEADER)?;
        let number = |at: usize| u64::from(u32::from_ne_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]));
        let layout = Layout { magic: [header[0], header[1]], page_size: number(36) };
        let is_valid = layout.magic != [0, 0]
            && number(32) == self.size
            && layout.page_size.is_power_of_two()
            && (1024..=65536).contains(&layout.page_size);
        Ok(is_valid.then_some(layout))
    }
}

impl Layout {
    /// Whether the page that starts with `bytes` has the expected header. A recycled segment has pages with other addresses.
    fn is_written(self, segment: &Segment<'_>, page: u64, bytes: &[u8]) -> bool {
        let address = (segment.start_lsn + page * self.page_size).to_ne_bytes();
        bytes.get(..2) == Some(&self.magic) && bytes.get(8..16) == Some(&address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 1 << 20;
    const PAGE: usize = 8192;
    const START_LSN: u64 = 3 * SIZE as u64;
    /// In the middle of the tenth page.
    const FORK_OFFSET: usize = 9 * PAGE + 1000;

    /// A segment written up to `end`, with the content that both timelines share before the fork.
    fn segment(end: usize, garbage: u8) -> Vec<u8> {
        let mut bytes = vec![garbage; SIZE];
        for page in 0..end.div_ceil(PAGE) {
            let at = page * PAGE;
            bytes[at..at + PAGE].fill(0);
            bytes[at..end.min(at + PAGE)].fill(u8::try_from(page).unwrap() + 1);
            bytes[at..at + 2].copy_from_slice(&0xD116_u16.to_ne_bytes());
            bytes[at + 8..at + 16].copy_from_slice(&(START_LSN + at as u64).to_ne_bytes());
        }
        bytes[32..36].copy_from_slice(&u32::try_from(SIZE).unwrap().to_ne_bytes());
        bytes[36..40].copy_from_slice(&u32::try_from(PAGE).unwrap().to_ne_bytes());
        bytes
    }

    fn name(timeline: u32) -> String {
        format!("{timeline:08X}0000000000000003")
    }

    /// A WAL directory in which timeline 8 forks from 7.
    fn forked_wal_dir(parent: &[u8], child: &[u8]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(name(7)), parent).unwrap();
        fs::write(dir.path().join(name(8)), child).unwrap();
        let fork = format!("{:X}", START_LSN + FORK_OFFSET as u64);
        fs::write(dir.path().join("00000008.history"), format!("# c\n6\t0/100\tx\n\n7\t0/{fork}\tx\n")).unwrap();
        dir
    }

    fn run_repair(dir: &tempfile::TempDir) -> (usize, Vec<u8>) {
        let pages = repair(dir.path()).unwrap();
        assert_eq!(repair(dir.path()).unwrap(), 0, "a second repair changes nothing");
        (pages, fs::read(dir.path().join(name(8))).unwrap())
    }

    #[test]
    fn partial_segment_is_completed_only_up_to_the_fork() {
        for (received, garbage) in
            [(4 * PAGE, 0), (4 * PAGE, 0xEE), (4 * PAGE + 3 * SECTOR, 0), (9 * PAGE + SECTOR, 0), (9 * PAGE, 7), (0, 0)]
        {
            let mut child = segment(received, garbage);
            if received == 0 {
                child.fill(0);
            }
            // A concurrent receiver has written beyond the fork.
            child[FORK_OFFSET..10 * PAGE].fill(9);
            let parent = segment(FORK_OFFSET, 0);
            let (pages, bytes) = run_repair(&forked_wal_dir(&parent, &child));
            assert_eq!(pages, 10 - received / PAGE, "{received}");
            assert!(bytes[..FORK_OFFSET] == parent[..FORK_OFFSET], "{received}");
            assert!(bytes[FORK_OFFSET..] == child[FORK_OFFSET..], "{received}");
        }
    }

    #[test]
    fn sectors_zeroed_by_a_power_loss_are_copied_from_the_parent_timeline() {
        let (parent, mut child) = (segment(FORK_OFFSET, 0), segment(FORK_OFFSET, 0));
        child[2 * PAGE + 4096..3 * PAGE].fill(0);
        child[9 * PAGE + SECTOR..FORK_OFFSET].fill(0);
        let (pages, bytes) = run_repair(&forked_wal_dir(&parent, &child));
        assert!(pages == 2 && bytes[..FORK_OFFSET] == parent[..FORK_OFFSET]);
    }

    #[test]
    fn repair_stops_at_the_lower_fork_lsn_if_the_timeline_history_goes_backwards() {
        let dir = forked_wal_dir(&segment(FORK_OFFSET, 0), &segment(2 * PAGE, 0));
        let history = format!("7\t0/{:X}\tx\n9\t0/{:X}\tx\n", START_LSN + FORK_OFFSET as u64, START_LSN + 4 * PAGE as u64);
        fs::write(dir.path().join("00000008.history"), history).unwrap();
        let (pages, bytes) = run_repair(&dir);
        assert_eq!(pages, 2);
        assert!(bytes[4 * PAGE..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn complete_segment_is_unchanged() {
        for end in [FORK_OFFSET, FORK_OFFSET + 1, 20 * PAGE] {
            let child = segment(end, 0);
            let (pages, bytes) = run_repair(&forked_wal_dir(&segment(FORK_OFFSET, 0), &child));
            assert!(pages == 0 && bytes == child, "{end}");
        }
    }

    #[test]
    fn nothing_is_copied_from_an_incomplete_parent_segment() {
        for parent in [segment(5 * PAGE, 0), vec![0; SIZE], Vec::new(), segment(FORK_OFFSET, 0)[..SIZE / 2].to_vec()] {
            let child = segment(2 * PAGE, 0);
            let (pages, bytes) = run_repair(&forked_wal_dir(&parent, &child));
            assert!(pages == 0 && bytes == child);
        }
    }

    #[test]
    fn segment_is_unchanged_if_the_fork_is_elsewhere_or_unknown() {
        let child = segment(2 * PAGE, 0);
        for history in ["7\t0/200\tx\n", "7\t0/300000\tx\n", "7\t0/FF0000\tx\n", "6\t0/300100\tx\n", "nonsense"] {
            let dir = forked_wal_dir(&segment(FORK_OFFSET, 0), &child);
            fs::write(dir.path().join("00000008.history"), history).unwrap();
            assert!(run_repair(&dir).1 == child, "{history}");
        }
        let dir = forked_wal_dir(&segment(FORK_OFFSET, 0), &child);
        fs::remove_file(dir.path().join("00000008.history")).unwrap();
        assert!(run_repair(&dir).1 == child);
        assert_eq!(repair(&dir.path().join("nowhere")).unwrap(), 0);
    }

    #[test]
    fn repair_does_not_follow_a_symlinked_segment() {
        let dir = forked_wal_dir(&segment(FORK_OFFSET, 0), &[]);
        let target = dir.path().join("precious");
        fs::write(&target, segment(PAGE, 0)).unwrap();
        fs::remove_file(dir.path().join(name(8))).unwrap();
        std::os::unix::fs::symlink(&target, dir.path().join(name(8))).unwrap();
        assert!(repair(dir.path()).is_err());
        assert!(fs::read(&target).unwrap() == segment(PAGE, 0));
    }
}
