//! Decodes single binlog events.

use regent_core::position::{GtidSet, Position};
use regent_logformat::binlog::{self, uuid};

use super::{Gtid, HEADER};

/// No server of MySQL's gives a transaction a higher number.
const NUMBER_MAX: u64 = i64::MAX.unsigned_abs();

/// `bytes` bytes, little endian.
pub(super) fn number(event: &[u8], at: usize, bytes: usize) -> Option<u64> {
    event.get(at..at + bytes).map(binlog::number)
}

/// Flags (1 byte), source (16), number (8), logical clock (17), time of commit here (7). The highest bit of that says that the time at
/// which the first server has committed it follows (7): this is what its clients knew.
pub(super) fn untagged(event: &[u8]) -> Option<(Gtid, u64)> {
    const CAME: u64 = 1 << 55;
    let source = uuid(event.get(HEADER + 1..HEADER + 17)?);
    let micros = number(event, HEADER + 42, 7)?;
    let micros = if micros & CAME == 0 { micros } else { number(event, HEADER + 49, 7)? };
    let number = number(event, HEADER + 17, 8)?;
    (1..=NUMBER_MAX).contains(&number).then_some((Gtid::Mysql { source, number }, micros))
}

/// A message of MySQL's serialisation library: its version, size and last field that must be known, then fields by their numbers.
pub(super) fn tagged(event: &[u8]) -> Option<(Gtid, u64)> {
    let mut rest = event.get(HEADER..)?;
    let (_version, _size, _known) = (varlen(&mut rest)?, varlen(&mut rest)?, varlen(&mut rest)?);
    let (mut source, mut number, mut tag) = (Vec::new(), 0, String::new());
    loop {
        match varlen(&mut rest)? {
            0 | 4 | 5 => _ = varlen(&mut rest)?,
            1 => source = (0..16).map(|_| u8::try_from(varlen(&mut rest)?).ok()).collect::<Option<Vec<u8>>>()?,
            // Signed, and never below 1.
            2 => number = varlen(&mut rest)? >> 1,
            3 => {
                let length = usize::try_from(varlen(&mut rest)?).ok()?;
                tag = String::from_utf8(rest.get(..length)?.to_vec()).ok()?;
                rest = &rest[length..];
            }
            6 => {
                let source = if tag.is_empty() { uuid(&source) } else { format!("{}:{tag}", uuid(&source)) };
                let here = varlen(&mut rest)?;
                // The first server's time follows where it is another.
                let micros = if varlen(&mut rest) == Some(7) { varlen(&mut rest)? } else { here };
                return (number > 0).then_some((Gtid::Mysql { source, number }, micros));
            }
            _ => return None,
        }
    }
}

/// As many bytes as the first has ones at its low end, and one more; the other bits are the number.
fn varlen(rest: &mut &[u8]) -> Option<u64> {
    let more = usize::try_from(rest.first()?.trailing_ones()).ok()?;
    let bytes = rest.get(..=more)?;
    *rest = &rest[more + 1..];
    if more == 8 {
        return number(bytes, 1, 8);
    }
    Some(number(bytes, 0, more + 1)? >> (more + 1))
}

/// Sources, and of each the spans of numbers; with tags, the first number says so.
pub(super) fn previous(event: &[u8]) -> Option<GtidSet> {
    let (mut set, mut at) = (GtidSet::default(), HEADER + 8);
    let first = number(event, HEADER, 8)?;
    let with_tags = first >> 56 == 1;
    let sources = if with_tags { first >> 8 & 0xffff_ffff_ffff } else { first };
    for _ in 0..sources {
        let mut source = uuid(event.get(at..at + 16)?);
        at += 16;
        if with_tags {
            let mut rest = event.get(at..)?;
            let (before, length) = (rest.len(), usize::try_from(varlen(&mut rest)?).ok()?);
            let tag = std::str::from_utf8(rest.get(..length)?).ok()?;
            if !tag.is_empty() {
                source = format!("{source}:{tag}");
            }
            at += before - rest.len() + length;
        }
        let spans = number(event, at, 8)?;
        at += 8;
        for _ in 0..spans {
            let (from, behind) = (number(event, at, 8)?, number(event, at + 8, 8)?);
            if from == 0 || behind <= from || behind > NUMBER_MAX {
                return None;
            }
            set.insert(&source, from, behind - 1);
            at += 16;
        }
    }
    Some(set)
}

/// Number (8 bytes), domain (4), flags (1); the server is the event's.
pub(super) fn mariadb(event: &[u8]) -> Option<(Gtid, u8)> {
    let small = |at| u32::try_from(number(event, at, 4)?).ok();
    let gtid = Gtid::Mariadb { domain: small(HEADER + 8)?, server: small(5)?, sequence: number(event, HEADER, 8)? };
    Some((gtid, *event.get(HEADER + 12)?))
}

/// How many (4 bytes, the highest 4 bits are flags), and of each domain, server and number.
pub(super) fn list(event: &[u8], held: &mut Position) -> Option<()> {
    let many = number(event, HEADER, 4)? & 0x0fff_ffff;
    for index in 0..usize::try_from(many).ok()? {
        let at = HEADER + 4 + index * 16;
        let small = |at| u32::try_from(number(event, at, 4)?).ok();
        let gtid = Gtid::Mariadb { domain: small(at)?, server: small(at + 4)?, sequence: number(event, at + 8, 8)? };
        gtid.add_to(held);
    }
    Some(())
}

/// Whether a statement of MariaDB ends the transaction: thread (4), time (4), length of the database's name (1), error (2), length of
/// what is said about the session (2); then these, a zero, and the text.
pub(super) fn ends(event: &[u8], checksum: usize) -> bool {
    let text = || {
        let (name, session) = (usize::from(*event.get(HEADER + 8)?), usize::try_from(number(event, HEADER + 11, 2)?).ok()?);
        event.get(HEADER + 13 + session + name + 1..event.len().checked_sub(checksum)?)
    };
    text().is_some_and(|text| {
        matches!(text, b"COMMIT" | b"ROLLBACK") || text.starts_with(b"XA COMMIT") || text.starts_with(b"XA ROLLBACK")
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::binlog::kind;

    pub(in crate::binlog) fn event(kind: u8, body: &[u8]) -> Vec<u8> {
        let mut event = 1_766_000_000_u32.to_le_bytes().to_vec();
        event.push(kind);
        event.extend(7_u32.to_le_bytes());
        event.extend(u32::try_from(HEADER + body.len()).expect("short").to_le_bytes());
        event.extend([0; 6]);
        event.extend(body);
        event
    }

    pub(in crate::binlog) fn gtid(number: u64) -> Vec<u8> {
        let mut body = vec![0];
        body.extend([0xab; 16]);
        body.extend(number.to_le_bytes());
        body.extend([0; 17]);
        body.extend(&1_766_000_000_000_000_u64.wrapping_add(number).to_le_bytes()[..7]);
        event(kind::GTID, &body)
    }

    #[test]
    fn a_transaction_that_came_from_another_server_has_the_time_of_that_one() {
        let mut log = gtid(7);
        let times = HEADER + 42;
        log[times + 6] |= 0x80;
        log.extend(&1_700_000_000_000_000_u64.to_le_bytes()[..7]);
        assert_eq!(untagged(&log).map(|(_, micros)| micros), Some(1_700_000_000_000_000));
        assert_eq!(untagged(&gtid(7)).map(|(_, micros)| micros), Some(1_766_000_000_000_007));
    }

    #[test]
    fn numbers_of_one_to_nine_bytes_are_read() {
        for (bytes, number) in
            [(vec![0b10], 1), (vec![0b1111_1011, 0xff, 0b111], 65535), (vec![0xff, 1, 0, 0, 0, 0, 0, 0, 0x80], 1 << 63 | 1)]
        {
            let mut rest = bytes.as_slice();
            assert_eq!((varlen(&mut rest), rest.len()), (Some(number), 0));
        }
    }
}
