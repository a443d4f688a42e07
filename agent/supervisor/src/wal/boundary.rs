//! Repairs a WAL record that was received only up to a segment boundary.
//!
//! A primary flushes, and so sends, whenever a segment is full: that is where its WAL often ends when it dies. A standby that lacks the rest of a
//! record begins with that record again, except here: it waits for the next segment, and asks its next primary for it. That one's history has
//! ended before the record, so it sends nothing ("requested starting point … is ahead of the WAL flush position"), and its commits wait.
//!
//! ```text
//!   …0A  ██████████▒▒▒▒│ …0B  missing        the standby waits for …0B, whatever happens
//!   …0A  ██████████▒▒▒▒│ …0B  ▓········      with a header it finds the record torn, and asks for …0A
//! ```
//!
//! The header is the one that the primary would have sent: a receiver that writes at the same time writes the same.

use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

use regent_sys::fs::{self, OpenOptions};
use rustix::fs::RenameFlags;

use super::{LONG_HEADER, Layout, Name, Segment};
use crate::error::Error;

/// The header of every page but a segment's first: as [`LONG_HEADER`], and at 16..20 how much is left of a record that began before.
const SHORT_HEADER: usize = 24;
/// Flags of a page: it begins with the rest of a record; it is a segment's first.
const CONTINUES: u16 = 1;
const FIRST: u16 = 2;
/// The flag that a page has in common with the one before.
const REMOVABLE: u16 = 4;
/// Records begin at multiples of this.
const ALIGN: usize = 8;
/// A server removes files whose names begin so.
const TEMPORARY: &str = "xlogtemp.regent";
/// A server reads a torn record again at each look for more. With more than so many bytes of it, it would never be seen to have come to its end.
const LONGEST: u64 = 16 << 20;

/// Gives the segment after the last written one of `segments` its header, if a record goes on there. Whether it did. They are of one timeline,
/// which begins at `fork`; the oldest first.
pub(super) fn cross(folder: &Path, segments: impl DoubleEndedIterator<Item = Name>, fork: u64) -> Result<bool, Error> {
    let (mut next, mut torn) = (None, 0);
    for name in segments.rev() {
        let path = folder.join(name.to_string());
        let Some(segment) = Segment::open(&path, name, false)? else { continue };
        let Some(layout) = segment.layout()? else { continue };
        let first = segment.read(0, LONG_HEADER)?;
        // Files that were used before wait under the names of segments to come; those of an abandoned timeline under their own numbers.
        let is_own = segment.begin < fork || first[4..8] == name.timeline.to_ne_bytes();
        if !is_own || !layout.is_written(&segment, 0, &first) {
            continue;
        }
        if next.is_none() {
            let Some(header) = next_header(&segment, layout, name.timeline)? else { return Ok(false) };
            next = Some((name, header));
        }
        if flags(&first) & CONTINUES == 0 || number(&first, 16).is_none_or(|rest| (rest as u64) < segment.size) {
            break;
        }
        torn += segment.size;
        if torn > LONGEST {
            return Ok(false);
        }
    }
    next.map_or(Ok(false), |(last, header)| begin(folder, last, &header))
}

/// `None`: no record goes on beyond `last`.
fn next_header(last: &Segment<'_>, layout: Layout, timeline: u32) -> Result<Option<Vec<u8>>, Error> {
    let page = last.read(last.size - layout.page, layout.page)?;
    let is_full = layout.is_written(last, last.size / layout.page - 1, &page);
    let Some(rest) = rest_beyond(&page).filter(|_| is_full) else { return Ok(None) };
    let mut header = last.read(0, LONG_HEADER)?;
    header[2..4].copy_from_slice(&(flags(&page) & REMOVABLE | CONTINUES | FIRST).to_ne_bytes());
    header[4..8].copy_from_slice(&timeline.to_ne_bytes());
    header[8..16].copy_from_slice(&(last.begin + last.size).to_ne_bytes());
    header[16..20].copy_from_slice(&rest.to_ne_bytes());
    Ok(Some(header))
}

fn number(page: &[u8], at: usize) -> Option<usize> {
    usize::try_from(u32::from_ne_bytes(page.get(at..at + 4)?.try_into().ok()?)).ok()
}

fn flags(page: &[u8]) -> u16 {
    u16::from_ne_bytes([page[2], page[3]])
}

/// How many bytes of the last record of a page are on later ones. A record begins with its length.
fn rest_beyond(page: &[u8]) -> Option<u32> {
    let mut end = SHORT_HEADER + if flags(page) & CONTINUES == 0 { 0 } else { number(page, 16)? };
    while end <= page.len() {
        let next = end.next_multiple_of(ALIGN);
        end = next + number(page, next).filter(|length| *length > 0)?;
    }
    u32::try_from(end - page.len()).ok()
}

/// Writes `header` into the segment after `last`, which is made if it is missing. The header is not synced: every start writes it again.
fn begin(folder: &Path, last: Name, header: &[u8]) -> Result<bool, Error> {
    let before = folder.join(last.to_string());
    let Some(before) = Segment::open(&before, last, false)? else { return Ok(false) };
    let name = Name::at(last.timeline, before.begin + before.size, before.size);
    let (path, temporary) = (folder.join(name.to_string()), folder.join(TEMPORARY));
    if !path.exists() {
        let made = make(&temporary, &before).and_then(|()| name_unless_taken(&temporary, &path));
        let _left_to_the_server = fs::remove_file(&temporary);
        made.map_err(Error::path("make", &path))?;
    }
    let Some(next) = Segment::open(&path, name, true)?.filter(|next| next.size == before.size) else { return Ok(false) };
    next.file.write_all_at(header, 0).map_err(Error::path("write", &path))?;
    Ok(true)
}

/// An empty segment. It has all its room before it has its name: a server that finds a shorter file, or cannot fill one, ends.
fn make(path: &Path, like: &Segment<'_>) -> io::Result<()> {
    let meta = like.file.metadata()?;
    let _was_there = fs::remove_file(path);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(meta.mode() & 0o777).open(path)?;
    fchown(&file, Some(meta.uid()), Some(meta.gid()))?;
    io::copy(&mut io::repeat(0).take(like.size), &mut file)?;
    file.sync_all()
}

/// A receiver may have been faster. Some volumes know no links, others no such renaming.
fn name_unless_taken(from: &Path, to: &Path) -> io::Result<()> {
    let renamed = || fs::rename_with(from, to, RenameFlags::NOREPLACE);
    match fs::hard_link(from, to).or_else(|_| renamed()) {
        Err(_) if to.exists() => Ok(()),
        named => named,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page of 1024 bytes with the rest of a record, and records of these lengths.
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
    fn only_a_record_that_goes_on_beyond_its_page_has_a_rest() {
        assert_eq!(rest_beyond(&page(5000, &[])), Some(4000));
        assert_eq!(rest_beyond(&page(3, &[34, 953])), Some(1));
        assert_eq!(rest_beyond(&page(0, &[992, 34])), Some(26), "only its length is on this page");
        for whole in [page(1000, &[]), page(3, &[34, 952]), page(0, &[999]), page(0, &[34]), page(0, &[])] {
            assert_eq!(rest_beyond(&whole), None);
        }
    }

    const SIZE: u64 = 1 << 20;

    /// A segment whose first and last page are written, of a record with `rest` bytes left at its beginning; if that is none, one begins at its end.
    fn segment(folder: &Path, timeline: u32, of: (u32, u64), rest: u32) {
        let mut bytes = vec![0; usize::try_from(SIZE).unwrap()];
        let last = bytes.len() - 1024;
        let tail = rest.checked_sub(u32::try_from(last).unwrap()).map_or_else(|| page(0, &[992, 34]), |rest| page(rest, &[]));
        for (at, page) in [(0, page(rest, &[])), (last, tail)] {
            bytes[at..at + 1024].copy_from_slice(&page);
            bytes[at..at + 2].copy_from_slice(&0xD116_u16.to_ne_bytes());
            bytes[at + 4..at + 8].copy_from_slice(&of.0.to_ne_bytes());
            bytes[at + 8..at + 16].copy_from_slice(&(of.1 * SIZE + at as u64).to_ne_bytes());
        }
        bytes[32..40].copy_from_slice(&[u32::try_from(SIZE).unwrap().to_ne_bytes(), 1024_u32.to_ne_bytes()].concat());
        fs::write(folder.join(Name::at(timeline, of.1 * SIZE, SIZE).to_string()), bytes).unwrap();
    }

    fn crossed(folder: &Path, fork: u64) -> bool {
        cross(folder, super::super::list(folder).unwrap().0.into_iter(), fork).unwrap()
    }

    #[test]
    fn what_is_left_of_an_abandoned_timeline_is_not_taken_for_the_last_segment() {
        let dir = tempfile::tempdir().unwrap();
        segment(dir.path(), 2, (1, 10), 0);
        segment(dir.path(), 2, (1, 11), 0);
        assert!(crossed(dir.path(), 10 * SIZE + 100));
        let next = fs::read(dir.path().join(Name::at(2, 11 * SIZE, SIZE).to_string())).unwrap();
        assert_eq!((flags(&next), number(&next, 4), number(&next, 16)), (CONTINUES | FIRST, Some(2), Some(26)));
    }

    #[test]
    fn a_huge_record_is_left_as_it_is() {
        for (segments, is_crossed) in [(3, true), (20, false)] {
            let dir = tempfile::tempdir().unwrap();
            (0..segments).for_each(|number| segment(dir.path(), 1, (1, number), 1 << 30));
            assert_eq!(crossed(dir.path(), 0), is_crossed);
        }
    }
}
