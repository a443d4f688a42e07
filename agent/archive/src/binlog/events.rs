//! Decodes single binlog events.

use regent_core::position::{GtidSet, Position};
use regent_logformat::binlog::{self, uuid};

use super::{Gtid, HEADER};

/// The highest GTID transaction number that MySQL assigns.
const MAX_GTID_NUMBER: u64 = i64::MAX.unsigned_abs();

/// Reads a little-endian integer of `len` bytes.
pub(super) fn uint_at(event: &[u8], at: usize, len: usize) -> Option<u64> {
    event.get(at..at + len).map(binlog::number)
}

/// Decodes a MySQL GTID event into the GTID and its commit time in microseconds.
///
/// Layout: flags (1 byte), source UUID (16), number (8), logical clock (17), immediate commit time (7). If that time's highest
/// bit is set, the original commit time (7) follows. The original time takes precedence, because clients saw that commit.
pub(super) fn untagged_gtid(event: &[u8]) -> Option<(Gtid, u64)> {
    const HAS_ORIGINAL: u64 = 1 << 55;
    let source = uuid(event.get(HEADER + 1..HEADER + 17)?);
    let micros = uint_at(event, HEADER + 42, 7)?;
    let micros = if micros & HAS_ORIGINAL == 0 { micros } else { uint_at(event, HEADER + 49, 7)? };
    let number = uint_at(event, HEADER + 17, 8)?;
    (1..=MAX_GTID_NUMBER).contains(&number).then_some((Gtid::Mysql { source, number }, micros))
}

/// Decodes a MySQL tagged GTID event into the GTID and its commit time in microseconds.
///
/// Layout (MySQL's serialization library): version, size, last non-ignorable field ID, then the fields by ID.
pub(super) fn tagged_gtid(event: &[u8]) -> Option<(Gtid, u64)> {
    let mut rest = event.get(HEADER..)?;
    let (_version, _size, _last_required) = (read_varint(&mut rest)?, read_varint(&mut rest)?, read_varint(&mut rest)?);
    let (mut source, mut number, mut tag) = (Vec::new(), 0, String::new());
    loop {
        match read_varint(&mut rest)? {
            0 | 4 | 5 => _ = read_varint(&mut rest)?,
            1 => source = (0..16).map(|_| u8::try_from(read_varint(&mut rest)?).ok()).collect::<Option<Vec<u8>>>()?,
            // The transaction number is signed but never below 1, so drop the sign bit.
            2 => number = read_varint(&mut rest)? >> 1,
            3 => {
                let length = usize::try_from(read_varint(&mut rest)?).ok()?;
                tag = String::from_utf8(rest.get(..length)?.to_vec()).ok()?;
                rest = &rest[length..];
            }
            6 => {
                let source = if tag.is_empty() { uuid(&source) } else { format!("{}:{tag}", uuid(&source)) };
                let immediate = read_varint(&mut rest)?;
                // The original commit time follows only if it differs.
                let micros = if read_varint(&mut rest) == Some(7) { read_varint(&mut rest)? } else { immediate };
                return (number > 0).then_some((Gtid::Mysql { source, number }, micros));
            }
            _ => return None,
        }
    }
}

/// Reads a variable-length integer. Its size is the first byte's trailing one bits plus one. The other bits are the value.
fn read_varint(rest: &mut &[u8]) -> Option<u64> {
    let extra = usize::try_from(rest.first()?.trailing_ones()).ok()?;
    let bytes = rest.get(..=extra)?;
    *rest = &rest[extra + 1..];
    if extra == 8 {
        return uint_at(bytes, 1, 8);
    }
    Some(uint_at(bytes, 0, extra + 1)? >> (extra + 1))
}

/// Decodes MySQL's `Previous_gtids` event, which lists the transactions of all earlier binlog files.
///
/// Layout: the source count, which also flags the tagged format, then each source with its intervals.
pub(super) fn previous_gtids(event: &[u8]) -> Option<GtidSet> {
    let (mut set, mut at) = (GtidSet::default(), HEADER + 8);
    let first = uint_at(event, HEADER, 8)?;
    let with_tags = first >> 56 == 1;
    let sources = if with_tags { first >> 8 & 0xffff_ffff_ffff } else { first };
    for _ in 0..sources {
        let mut source = uuid(event.get(at..at + 16)?);
        at += 16;
        if with_tags {
            let mut rest = event.get(at..)?;
            let (before, length) = (rest.len(), usize::try_from(read_varint(&mut rest)?).ok()?);
            let tag = std::str::from_utf8(rest.get(..length)?).ok()?;
            if !tag.is_empty() {
                source = format!("{source}:{tag}");
            }
            at += before - rest.len() + length;
        }
        let intervals = uint_at(event, at, 8)?;
        at += 8;
        for _ in 0..intervals {
            let (from, end) = (uint_at(event, at, 8)?, uint_at(event, at + 8, 8)?);
            if from == 0 || end <= from || end > MAX_GTID_NUMBER {
                return None;
            }
            set.insert(&source, from, end - 1);
            at += 16;
        }
    }
    Some(set)
}

/// Decodes a MariaDB GTID event into the GTID and its flags.
///
/// Layout: sequence number (8 bytes), domain (4), flags (1). The server ID is in the event header.
pub(super) fn mariadb_gtid(event: &[u8]) -> Option<(Gtid, u8)> {
    let u32_at = |at| u32::try_from(uint_at(event, at, 4)?).ok();
    let gtid = Gtid::Mariadb { domain: u32_at(HEADER + 8)?, server: u32_at(5)?, sequence: uint_at(event, HEADER, 8)? };
    Some((gtid, *event.get(HEADER + 12)?))
}

/// Adds the GTIDs of a MariaDB `Gtid_list` event to `position`.
///
/// Layout: count (4 bytes, the highest 4 bits are flags), then domain, server ID and sequence number of each GTID.
pub(super) fn add_gtid_list(event: &[u8], position: &mut Position) -> Option<()> {
    let count = uint_at(event, HEADER, 4)? & 0x0fff_ffff;
    for index in 0..usize::try_from(count).ok()? {
        let at = HEADER + 4 + index * 16;
        let u32_at = |at| u32::try_from(uint_at(event, at, 4)?).ok();
        let gtid = Gtid::Mariadb { domain: u32_at(at)?, server: u32_at(at + 4)?, sequence: uint_at(event, at + 8, 8)? };
        gtid.add_to(position);
    }
    Some(())
}

/// Whether a MariaDB query event ends its transaction. Layout: thread ID (4 bytes), time (4), database name length (1), error
/// code (2), status variables length (2), status variables, database name, a zero byte, SQL text.
pub(super) fn ends_txn(event: &[u8], checksum_len: usize) -> bool {
    let text = || {
        let (db_len, vars_len) = (usize::from(*event.get(HEADER + 8)?), usize::try_from(uint_at(event, HEADER + 11, 2)?).ok()?);
        event.get(HEADER + 13 + vars_len + db_len + 1..event.len().checked_sub(checksum_len)?)
    };
    text().is_some_and(|text| {
        matches!(text, b"COMMIT" | b"ROLLBACK") || text.starts_with(b"XA COMMIT") || text.starts_with(b"XA ROLLBACK")
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::binlog::kind;

    pub(crate) fn event(kind: u8, body: &[u8]) -> Vec<u8> {
        let mut event = 1_766_000_000_u32.to_le_bytes().to_vec();
        event.push(kind);
        event.extend(7_u32.to_le_bytes());
        event.extend(u32::try_from(HEADER + body.len()).expect("fits in u32").to_le_bytes());
        event.extend([0; 6]);
        event.extend(body);
        event
    }

    pub(crate) fn gtid(number: u64) -> Vec<u8> {
        let mut body = vec![0];
        body.extend([0xab; 16]);
        body.extend(number.to_le_bytes());
        body.extend([0; 17]);
        body.extend(&1_766_000_000_000_000_u64.wrapping_add(number).to_le_bytes()[..7]);
        event(kind::GTID, &body)
    }

    #[test]
    fn replicated_transaction_has_its_original_commit_time() {
        let mut log = gtid(7);
        let times = HEADER + 42;
        log[times + 6] |= 0x80;
        log.extend(&1_700_000_000_000_000_u64.to_le_bytes()[..7]);
        assert_eq!(untagged_gtid(&log).map(|(_, micros)| micros), Some(1_700_000_000_000_000));
        assert_eq!(untagged_gtid(&gtid(7)).map(|(_, micros)| micros), Some(1_766_000_000_000_007));
    }

    #[test]
    fn varint_decodes_one_to_nine_bytes() {
        for (bytes, number) in
            [(vec![0b10], 1), (vec![0b1111_1011, 0xff, 0b111], 65535), (vec![0xff, 1, 0, 0, 0, 0, 0, 0, 0x80], 1 << 63 | 1)]
        {
            let mut rest = bytes.as_slice();
            assert_eq!((read_varint(&mut rest), rest.len()), (Some(number), 0));
        }
    }
}
