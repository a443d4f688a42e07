//! Takes the beginning of a WAL segment from the base backup, so that a restore needs no archived WAL older than the backup. Uses
//! blocking I/O.

use std::path::Path;

use regent_core::position::Position;
use regent_sys::fs;

use super::{parse_segment_name, segment_size};
use crate::catalogue::Plan;

const PAGE_SIZE: usize = 8 << 10;
/// Where a page header has the LSN of its page.
const PAGE_ADDRESS: std::ops::Range<usize> = 8..16;

/// The bytes of the segment before the plan's first needed WAL chunk. `None` if the restored backup in `data` lacks them.
pub(crate) fn prefix(plan: &Plan, data: &Path) -> Option<Vec<u8>> {
    let Position::Postgres(base) = &plan.position else { return None };
    let first = plan.needed_pieces().iter().flat_map(|piece| &piece.extents).find(|extent| !extent.file.ends_with(".history"))?;
    let wal = data.join("pg_wal");
    let mut segments = fs::read_dir(&wal).ok()?.flatten().filter(|file| file.file_name().len() == first.file.len());
    let size = segments.find_map(|file| segment_size(&file.path()).ok())?;
    let (_, number) = parse_segment_name(&first.file, size)?;
    if first.offset == 0 || number < base.lsn.0 / size {
        return Some(Vec::new());
    }
    let start = Some(number * size).filter(|start| start + first.offset <= base.lsn.0)?;
    let mut bytes = fs::read(wal.join(format!("{:08X}{}", base.timeline, first.file.get(8..)?))).ok()?;
    bytes.truncate(usize::try_from(first.offset).ok()?);
    // Check each page's address, because the server recycles old segments under new names.
    let is_current = |(page, lsn): (&[u8], u64)| page.get(PAGE_ADDRESS) == Some(&lsn.to_le_bytes());
    (bytes.len() as u64 == first.offset && bytes.chunks(PAGE_SIZE).zip((start..).step_by(PAGE_SIZE)).all(is_current))
        .then_some(bytes)
}
