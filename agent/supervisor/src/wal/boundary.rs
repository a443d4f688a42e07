//! A record of which the part up to the end of a segment came, and no more.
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

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

use super::{HEADER, LONG_HEADER, Layout, Name, Segment};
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

/// Gives the segment after the last written one of `segments` (one timeline's, oldest first) its header, if a record goes on there. Whether it did.
pub(super) fn cross(folder: &Path, segments: impl DoubleEndedIterator<Item = Name>) -> Result<bool, Error> {
    for name in segments.rev() {
        let path = folder.join(name.to_string());
        let Some(last) = Segment::open(&path, name, false)? else { continue };
        let Some(layout) = last.layout()? else { continue };
        // Files that were used before wait under the names of segments to come.
        if layout.is_written(&last, 0, &last.read(0, HEADER)?) {
            let Some(header) = next_header(&last, layout, name.timeline)? else { return Ok(false) };
            return begin(folder, Name::at(name.timeline, last.begin + last.size, last.size), &last, &header);
        }
    }
    Ok(false)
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

fn flags(page: &[u8]) -> u16 {
    u16::from_ne_bytes([page[2], page[3]])
}

/// How many bytes of the last record of a page are on later ones. A record begins with its length.
fn rest_beyond(page: &[u8]) -> Option<u32> {
    let number = |at: usize| usize::try_from(u32::from_ne_bytes(page.get(at..at + 4)?.try_into().ok()?)).ok();
    let mut end = SHORT_HEADER + if flags(page) & CONTINUES == 0 { 0 } else { number(16)? };
    while end <= page.len() {
        let next = end.next_multiple_of(ALIGN);
        end = next + number(next).filter(|length| *length > 0)?;
    }
    u32::try_from(end - page.len()).ok()
}

/// Writes `header` into the segment `name`, which is made like `last` if it is missing. Nothing is synced: every start does it again.
fn begin(folder: &Path, name: Name, last: &Segment<'_>, header: &[u8]) -> Result<bool, Error> {
    let (path, temporary) = (folder.join(name.to_string()), folder.join(TEMPORARY));
    if !path.exists() {
        let made = make(&temporary, last).and_then(|()| fs::hard_link(&temporary, &path));
        let _left_to_the_server = fs::remove_file(&temporary);
        made.or_else(|error| if error.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(error) })
            .map_err(Error::path("make", &path))?;
    }
    let Some(next) = Segment::open(&path, name, true)?.filter(|next| next.size == last.size) else { return Ok(false) };
    next.file.write_all_at(header, 0).map_err(Error::path("write", &path))?;
    Ok(true)
}

/// An empty segment. Its size is on disk before it has its name: a server that finds a shorter file ends.
fn make(path: &Path, like: &Segment<'_>) -> io::Result<()> {
    let meta = like.file.metadata()?;
    let _was_there = fs::remove_file(path);
    let file = OpenOptions::new().write(true).create_new(true).mode(meta.mode() & 0o777).open(path)?;
    fchown(&file, Some(meta.uid()), Some(meta.gid()))?;
    file.set_len(like.size)?;
    file.sync_all()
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
}
