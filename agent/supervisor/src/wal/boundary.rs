//! Repairs a WAL record that was received only up to a segment boundary.
//!
//! A primary flushes and sends WAL whenever a segment is full, so its WAL often ends there when it dies. A standby that lacks the
//! rest of a record normally requests that record again. At a boundary it instead requests the next segment from the new primary.
//! That primary's timeline forked before the record, so it sends nothing ("requested starting point … is ahead of the WAL flush
//! position"), and its commits wait.
//!
//! ```text
//!   …0A  ██████████▒▒▒▒│ …0B  missing        the standby waits for …0B forever
//!   …0A  ██████████▒▒▒▒│ …0B  ▓········      with a header it finds the record torn, and asks for …0A
//! ```
//!
//! The repair writes the next segment's header as the primary would have sent it, so a concurrent receiver writes the same bytes.

use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

use regent_sys::fs::{self, OpenOptions};
use rustix::fs::RenameFlags;

use super::{LONG_HEADER, Layout, Segment, SegmentName};
use crate::error::Error;

/// The header size of all pages but a segment's first. The fields are as in [`LONG_HEADER`], and 16..20 is the remaining length
/// of a continued record.
const SHORT_HEADER: usize = 24;
/// Page flags: `XLP_FIRST_IS_CONTRECORD`, and `XLP_LONG_HEADER` for a segment's first page.
const FLAG_CONTRECORD: u16 = 1;
const FLAG_LONG_HEADER: u16 = 2;
/// `XLP_BKP_REMOVABLE`, which is copied from the previous page.
const FLAG_BKP_REMOVABLE: u16 = 4;
/// Records begin at multiples of this.
const ALIGN: usize = 8;
/// The name of a new segment until it is fully allocated. The server removes leftover files with the `xlogtemp.` prefix.
const TEMP_FILE: &str = "xlogtemp.regent";
/// Larger torn records are not repaired. The server rereads a torn record each time it polls for more WAL, so with a larger
/// record it would always be busy reading, and never be seen waiting at the end of its WAL.
const MAX_TORN_BYTES: u64 = 16 << 20;

/// Writes the header of the segment after the last written segment, if a record continues there. Returns whether it wrote one.
/// `segments` belong to one timeline that starts at `fork`, oldest first.
pub(super) fn repair(pg_wal: &Path, segments: impl DoubleEndedIterator<Item = SegmentName>, fork: u64) -> Result<bool, Error> {
    let (mut next, mut torn_bytes) = (None, 0);
    for name in segments.rev() {
        let path = pg_wal.join(name.to_string());
        let Some(segment) = Segment::open(&path, name, false)? else { continue };
        let Some(layout) = segment.layout()? else { continue };
        let first = segment.read(0, LONG_HEADER)?;
        // Skip recycled files: they have the names of future segments, and those of an abandoned timeline even have matching
        // addresses.
        let is_own = segment.start_lsn < fork || first[4..8] == name.timeline.to_ne_bytes();
        if !is_own || !layout.is_written(&segment, 0, &first) {
            continue;
        }
        if next.is_none() {
            let Some(header) = next_header(&segment, layout, name.timeline)? else { return Ok(false) };
            next = Some((name, header));
        }
        if flags(&first) & FLAG_CONTRECORD == 0 || read_u32(&first, 16).is_none_or(|rest| (rest as u64) < segment.size) {
            break;
        }
        torn_bytes += segment.size;
        if torn_bytes > MAX_TORN_BYTES {
            return Ok(false);
        }
    }
    next.map_or(Ok(false), |(last, header)| start_next_segment(pg_wal, last, &header))
}

/// The header of the segment after `last`. `None` if no record continues there.
fn next_header(last: &Segment<'_>, layout: Layout, timeline: u32) -> Result<Option<Vec<u8>>, Error> {
    let page = last.read(last.size - layout.page_size, layout.page_size)?;
    let is_full = layout.is_written(last, last.size / layout.page_size - 1, &page);
    let Some(rest) = overflow_len(&page).filter(|_| is_full) else { return Ok(None) };
    let mut header = last.read(0, LONG_HEADER)?;
    header[2..4].copy_from_slice(&(flags(&page) & FLAG_BKP_REMOVABLE | FLAG_CONTRECORD | FLAG_LONG_HEADER).to_ne_bytes());
    header[4..8].copy_from_slice(&timeline.to_ne_bytes());
    header[8..16].copy_from_slice(&(last.start_lsn + last.size).to_ne_bytes());
    header[16..20].copy_from_slice(&rest.to_ne_bytes());
    Ok(Some(header))
}

fn read_u32(page: &[u8], offset: usize) -> Option<usize> {
    usize::try_from(u32::from_ne_bytes(page.get(offset..offset + 4)?.try_into().ok()?)).ok()
}

fn flags(page: &[u8]) -> u16 {
    u16::from_ne_bytes([page[2], page[3]])
}

/// How many bytes of a page's last record are on later pages. A record starts with its length.
fn overflow_len(page: &[u8]) -> Option<u32> {
    let mut end = SHORT_HEADER + if flags(page) & FLAG_CONTRECORD == 0 { 0 } else { read_u32(page, 16)? };
    while end <= page.len() {
        let next = end.next_multiple_of(ALIGN);
        end = next + read_u32(page, next).filter(|length| *length > 0)?;
    }
    u32::try_from(end - page.len()).ok()
}

/// Writes `header` into the segment after `last`, creating it if needed. The header is not synced, because every start rewrites it.
fn start_next_segment(pg_wal: &Path, last: SegmentName, header: &[u8]) -> Result<bool, Error> {
    let previous = pg_wal.join(last.to_string());
    let Some(previous) = Segment::open(&previous, last, false)? else { return Ok(false) };
    let name = SegmentName::containing(last.timeline, previous.start_lsn + previous.size, previous.size);
    let (path, temporary) = (pg_wal.join(name.to_string()), pg_wal.join(TEMP_FILE));
    if !path.exists() {
        let created = create_segment(&temporary, &previous).and_then(|()| link_if_absent(&temporary, &path));
        let _best_effort = fs::remove_file(&temporary);
        created.map_err(Error::path("create", &path))?;
    }
    let Some(next) = Segment::open(&path, name, true)?.filter(|next| next.size == previous.size) else { return Ok(false) };
    next.file.write_all_at(header, 0).map_err(Error::path("write", &path))?;
    Ok(true)
}

/// Creates a zeroed segment. It must be fully allocated before it gets its final name: the server exits on a short file or one
/// that it cannot fill.
fn create_segment(path: &Path, template: &Segment<'_>) -> io::Result<()> {
    let meta = template.file.metadata()?;
    let _may_be_absent = fs::remove_file(path);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(meta.mode() & 0o777).open(path)?;
    fchown(&file, Some(meta.uid()), Some(meta.gid()))?;
    io::copy(&mut io::repeat(0).take(template.size), &mut file)?;
    file.sync_all()
}

/// Gives the temporary file `from` the segment name `to`, unless a WAL receiver has created the segment first. Tries a hard link,
/// then `RENAME_NOREPLACE`, because file systems may lack either.
fn link_if_absent(from: &Path, to: &Path) -> io::Result<()> {
    let renamed = || fs::rename_with(from, to, RenameFlags::NOREPLACE);
    match fs::hard_link(from, to).or_else(|_| renamed()) {
        Err(_) if to.exists() => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page of 1024 bytes that starts with `rest` bytes of a continued record, followed by records of the given `lengths`.
    fn page(rest: u32, lengths: &[u32]) -> Vec<u8> {
        let mut page = vec![0; 1024];
        page[2..4].copy_from_slice(&u16::from(rest > 0).to_ne_bytes());
        page[16..20].copy_from_slice(&rest.to_ne_bytes());
        let mut at = SHORT_HEADER + rest as usize;
        for length in lengths {
            at = at.next_multiple_of(ALIGN);
            page[at..at + 4].copy_from_slice(&length.to_ne_bytes());
            at += *length as usize;
        }
        page
    }

    #[test]
    fn overflow_length_is_reported_only_for_a_wal_record_that_continues_past_its_page() {
        assert_eq!(overflow_len(&page(5000, &[])), Some(4000));
        assert_eq!(overflow_len(&page(3, &[34, 953])), Some(1));
        assert_eq!(overflow_len(&page(0, &[992, 34])), Some(26), "only its length is on this page");
        for whole in [page(1000, &[]), page(3, &[34, 952]), page(0, &[999]), page(0, &[34]), page(0, &[])] {
            assert_eq!(overflow_len(&whole), None);
        }
    }

    const SIZE: u64 = 1 << 20;

    /// Writes a segment's first and last page. `origin` is (timeline in the page headers, segment number). The segment starts
    /// with a continued record of `rest` bytes. If `rest` is 0, a new record starts at the segment's end.
    fn write_segment(pg_wal: &Path, timeline: u32, origin: (u32, u64), rest: u32) {
        let mut bytes = vec![0; usize::try_from(SIZE).unwrap()];
        let last = bytes.len() - 1024;
        let tail = rest.checked_sub(u32::try_from(last).unwrap()).map_or_else(|| page(0, &[992, 34]), |rest| page(rest, &[]));
        for (at, page) in [(0, page(rest, &[])), (last, tail)] {
            bytes[at..at + 1024].copy_from_slice(&page);
            bytes[at..at + 2].copy_from_slice(&0xD116_u16.to_ne_bytes());
            bytes[at + 4..at + 8].copy_from_slice(&origin.0.to_ne_bytes());
            bytes[at + 8..at + 16].copy_from_slice(&(origin.1 * SIZE + at as u64).to_ne_bytes());
        }
        bytes[32..40].copy_from_slice(&[u32::try_from(SIZE).unwrap().to_ne_bytes(), 1024_u32.to_ne_bytes()].concat());
        fs::write(pg_wal.join(SegmentName::containing(timeline, origin.1 * SIZE, SIZE).to_string()), bytes).unwrap();
    }

    fn run_repair(pg_wal: &Path, fork: u64) -> bool {
        repair(pg_wal, super::super::list(pg_wal).unwrap().0.into_iter(), fork).unwrap()
    }

    #[test]
    fn recycled_segment_of_an_abandoned_timeline_is_not_taken_as_the_last() {
        let dir = tempfile::tempdir().unwrap();
        write_segment(dir.path(), 2, (1, 10), 0);
        write_segment(dir.path(), 2, (1, 11), 0);
        assert!(run_repair(dir.path(), 10 * SIZE + 100));
        let next = fs::read(dir.path().join(SegmentName::containing(2, 11 * SIZE, SIZE).to_string())).unwrap();
        assert_eq!(
            (flags(&next), read_u32(&next, 4), read_u32(&next, 16)),
            (FLAG_CONTRECORD | FLAG_LONG_HEADER, Some(2), Some(26))
        );
    }

    #[test]
    fn huge_torn_record_is_not_repaired() {
        for (segments, expected) in [(3, true), (20, false)] {
            let dir = tempfile::tempdir().unwrap();
            (0..segments).for_each(|number| write_segment(dir.path(), 1, (1, number), 1 << 30));
            assert_eq!(run_repair(dir.path(), 0), expected);
        }
    }
}
