//! Edits a local copy of the WAL before a temporary server replays it. The repository is never changed. Uses blocking I/O.
//!
//! An edit keeps the length of its record and recomputes the checksum, so every LSN stays the same.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use regent_sys::fs::{self, OpenOptions};

use crate::error::Error;
use crate::log_files::{parse_segment_name, segment_size};
use crate::wal::{self, Scanner, StopReason};

/// Record types: the resource manager, and the high bits of `xl_info`.
const NOOP: (u8, u8) = (0, 0x20);
const DROP_DATABASE: (u8, u8) = (4, 0x20);
const CREATE_TABLESPACE: (u8, u8) = (5, 0x00);
const DROP_TABLESPACE: (u8, u8) = (5, 0x10);
/// Offsets in `XLogRecord`.
const XID_OFFSET: usize = 4;
const INFO_OFFSET: usize = 16;
const RMGR_OFFSET: usize = 17;
const CHECKSUM_OFFSET: usize = 20;
const HEADER_LEN: usize = 24;
const CRC32C: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);

/// Makes each `CREATE TABLESPACE` in `dir` create its directory inside the data directory. Returns the original locations by OID.
pub fn relocate_tablespaces(dir: &Path) -> Result<BTreeMap<u32, PathBuf>, Error> {
    let segments = Segments::in_dir(dir)?;
    let mut found = Vec::new();
    segments.scan(|lsn, head| found.extend((record_type(head) == CREATE_TABLESPACE).then(|| (lsn, u32_at(head, 0)))))?;
    let mut locations = BTreeMap::new();
    for extent in found {
        segments.edit(extent, |record| {
            let Some((oid, path)) = wal::main_data_offset(record).and_then(|at| record.get_mut(at..)?.split_at_mut_checked(4))
            else {
                return;
            };
            let text = path.split(|byte| *byte == 0).next().filter(|text| !text.is_empty());
            locations.extend(text.map(|text| (u32_at(oid, 0), PathBuf::from(OsStr::from_bytes(text)))));
            path.fill(0);
        })?;
    }
    Ok(locations)
}

/// Cancels each `DROP DATABASE` and `DROP TABLESPACE` at or after the LSN `from` whose transaction does not end in `dir`.
///
/// Both statements delete their files before they commit, so replay would delete them although the recovery target excludes the
/// transaction.
pub(crate) fn cancel_uncommitted_drops(dir: &Path, from: u64) -> Result<(), Error> {
    let segments = Segments::in_dir(dir)?;
    let mut open = Vec::new();
    segments.scan(|lsn, head| {
        let xid = u32_at(head, XID_OFFSET);
        // Leave drop records without a transaction ID unchanged. `ALTER DATABASE … SET TABLESPACE` writes such a record after its
        // commit, to delete the old files.
        if [DROP_DATABASE, DROP_TABLESPACE].contains(&record_type(head)) && xid != 0 && lsn >= from {
            open.push((xid, (lsn, u32_at(head, 0))));
        } else if wal::txn_end(lsn, head).is_some() {
            open.retain(|(dropping, _)| *dropping != xid);
        }
    })?;
    open.into_iter().try_for_each(|(_, extent)| segments.edit(extent, |record| (record[RMGR_OFFSET], record[INFO_OFFSET]) = NOOP))
}

/// The segments that a server reads: for each number, the one on the newest timeline.
struct Segments {
    size: u64,
    files: BTreeMap<u64, PathBuf>,
}

impl Segments {
    fn in_dir(dir: &Path) -> Result<Self, Error> {
        let listed = fs::read_dir(dir).and_then(|all| all.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>());
        let names = listed.map_err(Error::local("read", dir))?.into_iter().filter_map(|name| name.into_string().ok());
        let mut names: Vec<String> = names.filter(|name| name.len() == 24).collect();
        names.sort_unstable();
        // Use the first valid header, because a preallocated segment has none yet.
        let Some(size) = names.iter().find_map(|name| segment_size(&dir.join(name)).ok()) else {
            return Ok(Self { size: 0, files: BTreeMap::new() });
        };
        Ok(Self {
            size,
            files: names.iter().filter_map(|name| Some((parse_segment_name(name, size)?.1, dir.join(name)))).collect(),
        })
    }

    fn scan(&self, mut visit: impl FnMut(u64, &[u8])) -> Result<(), Error> {
        let mut next: Option<(u64, Scanner)> = None;
        for (number, path) in &self.files {
            let continued = next.take().filter(|(expected, _)| expected == number);
            let mut scanner = continued.map_or_else(|| Scanner::new(self.size, number * self.size), |(_, scanner)| scanner);
            let stop = scanner.visit(&fs::read(path).map_err(Error::local("read", path))?, &mut |lsn, head| {
                visit(lsn, head);
                true
            });
            next = (stop == StopReason::EndOfInput).then_some((number + 1, scanner));
        }
        Ok(())
    }

    /// Changes a record that [`Segments::scan`] has seen. A torn record stays as it is, because no server replays it.
    fn edit(&self, (lsn, length): (u64, u32), change: impl FnOnce(&mut [u8])) -> Result<(), Error> {
        let (mut record, mut parts) = (Vec::new(), Vec::new());
        for (lsn, length) in wal::fragments(self.size, lsn, length.into()) {
            let (path, offset, range) = (&self.files[&(lsn / self.size)], lsn % self.size, record.len()..record.len() + length);
            let file = OpenOptions::new().read(true).write(true).open(path).map_err(Error::local("open", path))?;
            record.resize(range.end, 0);
            file.read_exact_at(&mut record[range.clone()], offset).map_err(Error::local("read", path))?;
            parts.push((path, file, offset, range));
        }
        if checksum(&record) != u32_at(&record, CHECKSUM_OFFSET) {
            return Ok(());
        }
        change(&mut record);
        let new_sum = checksum(&record);
        record[CHECKSUM_OFFSET..HEADER_LEN].copy_from_slice(&new_sum.to_le_bytes());
        parts.into_iter().try_for_each(|(path, file, offset, range)| {
            file.write_all_at(&record[range], offset).and_then(|()| file.sync_data()).map_err(Error::local("write", path))
        })
    }
}

pub(crate) fn record_type(head: &[u8]) -> (u8, u8) {
    (head[RMGR_OFFSET], head[INFO_OFFSET] & 0xf0)
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn checksum(record: &[u8]) -> u32 {
    CRC32C.checksum(&[&record[HEADER_LEN..], &record[..CHECKSUM_OFFSET]].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT_SIZE: u64 = 1 << 20;

    fn record((manager, info): (u8, u8), data: &[u8]) -> Vec<u8> {
        let mut record = [&[0; HEADER_LEN][..], &[255, data.len() as u8], data].concat();
        let length = record.len() as u32;
        record[..4].copy_from_slice(&length.to_le_bytes());
        (record[RMGR_OFFSET], record[INFO_OFFSET]) = (manager, info);
        let sum = checksum(&record);
        record[CHECKSUM_OFFSET..HEADER_LEN].copy_from_slice(&sum.to_le_bytes());
        record
    }

    /// Two segments, with the record `last` starting `before` bytes before the end of the first.
    fn segments(last: &[u8], before: usize) -> Vec<u8> {
        let mut wal = vec![0; 2 * SEGMENT_SIZE as usize];
        let filler = record(NOOP, &vec![0; SEGMENT_SIZE as usize - 40 - 127 * 24 - 26 - before]);
        for (start, record) in [(0, &filler[..]), (SEGMENT_SIZE - before as u64, last)] {
            let mut rest = record;
            for (lsn, length) in wal::fragments(SEGMENT_SIZE, start, record.len() as u64) {
                let page = lsn as usize / 8192 * 8192;
                if lsn % 8192 <= 40 {
                    wal[page + 2] = u8::from(rest.len() < record.len());
                    wal[page + 8..][..8].copy_from_slice(&(page as u64).to_le_bytes());
                    wal[page + 16..][..4].copy_from_slice(&(rest.len() as u32).to_le_bytes());
                }
                wal[lsn as usize..][..length].copy_from_slice(&rest[..length]);
                rest = &rest[length..];
            }
        }
        wal[32..36].copy_from_slice(&(SEGMENT_SIZE as u32).to_le_bytes());
        wal
    }

    #[test]
    fn tablespace_record_is_relocated_when_split_across_segments() {
        let create = |path: &[u8]| record(CREATE_TABLESPACE, &[&16_400_u32.to_le_bytes(), path].concat());
        for before in [8, 16, 24, 32, 40] {
            let dir = tempfile::tempdir().expect("create a temporary directory");
            let files = [0, 1].map(|number| dir.path().join(format!("00000001{number:016X}")));
            for (file, bytes) in files.iter().zip(segments(&create(b"/mnt/fast\0"), before).chunks(SEGMENT_SIZE as usize)) {
                fs::write(file, bytes).expect("a segment");
            }
            assert_eq!(relocate_tablespaces(dir.path()).expect("edited"), [(16_400, "/mnt/fast".into())].into());
            let edited = files.map(|file| fs::read(file).expect("a segment")).concat();
            assert!(edited == segments(&create(&[0; 10]), before), "split after {before} bytes");
        }
    }
}
