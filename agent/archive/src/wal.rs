//! Where transactions end in the WAL of PostgreSQL. Pure.
//!
//! ```text
//!   page 8 KiB: header (24 bytes; 40 at a segment's beginning) | rest of the record before | record | record | begin of one …
//!   record: length (4), transaction (4), previous (8), info (1), kind (1), …; each begins at a multiple of 8
//! ```

use jiff::Timestamp;

const PAGE: u64 = 8192;
const SHORT: u64 = 24;
const LONG: u64 = 40;
const RECORD: u64 = 24;
/// Bytes of a record that are looked at.
const LOOKED: usize = 64;
/// Seconds from 1970 to 2000, from which PostgreSQL counts.
const EPOCH: i64 = 946_684_800;

/// The page begins with the rest of a record.
const GOES_ON: u16 = 1;
/// The record before was never finished.
const OVERWRITES: u16 = 8;

/// The end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ends {
    pub(crate) id: u32,
    /// When, by the server's clock.
    pub(crate) at: Timestamp,
    /// Whether it was committed.
    pub(crate) commits: bool,
    /// Where the record begins.
    pub(crate) from: u64,
}

/// Gets the LSN and the first bytes of each whole record, and returns whether to go on.
pub(crate) type Visitor<'a> = dyn FnMut(u64, &[u8]) -> bool + 'a;

/// Why a walk has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// There are no more bytes.
    Bytes,
    /// Before a record that is not wanted, or where nothing was written.
    End,
}

/// Goes through the log, however it is cut into buffers.
#[derive(Clone, Debug)]
pub(crate) struct Walk {
    /// Size of a segment.
    segment: u64,
    /// Of the next byte.
    lsn: u64,
    /// Bytes that came, and were too few to go on.
    carried: Vec<u8>,
    /// Left of the record that is being passed.
    rest: u64,
    /// Its first bytes; `None` for one whose beginning was not seen.
    head: Option<(u64, Vec<u8>)>,
    /// Behind the last whole record.
    whole: u64,
    /// Up to here nothing was written: the segment was left early.
    empty: u64,
}

// === impl Walk ===

impl Walk {
    /// `from` is where a segment begins.
    pub(crate) fn new(segment: u64, from: u64) -> Self {
        Self { segment, lsn: from, carried: Vec::new(), rest: 0, head: None, whole: from, empty: 0 }
    }

    /// Behind the last whole record.
    pub(crate) fn whole(&self) -> u64 {
        self.whole
    }

    /// Passes `bytes`, which follow what was given before. It ends before a transaction's end that `wanted` refuses.
    pub(crate) fn pass(&mut self, bytes: &[u8], wanted: &mut dyn FnMut(&Ends) -> bool) -> Stop {
        self.visit(bytes, &mut |from, head| ends(from, head).is_none_or(|ends| wanted(&ends)))
    }

    /// Like [`Walk::pass`], for records of every kind.
    pub(crate) fn visit(&mut self, bytes: &[u8], wanted: &mut Visitor<'_>) -> Stop {
        let mut all = std::mem::take(&mut self.carried);
        all.extend_from_slice(bytes);
        let mut at = 0;
        loop {
            let left = &all[at..];
            match self.step(left, wanted) {
                Ok(0) => {
                    self.carried = left.to_vec();
                    return Stop::Bytes;
                }
                Ok(passed) => {
                    at += passed;
                    self.lsn += passed as u64;
                }
                Err(stop) => return stop,
            }
        }
    }

    /// Passes one thing; 0 where more bytes are needed.
    fn step(&mut self, left: &[u8], wanted: &mut Visitor<'_>) -> Result<usize, Stop> {
        if self.lsn < self.empty {
            return Ok(left.len().min(usize::try_from(self.empty - self.lsn).unwrap_or(usize::MAX)));
        }
        let in_page = self.lsn % PAGE;
        if in_page == 0 {
            return self.page(left);
        }
        let room = usize::try_from(PAGE - in_page).unwrap_or(0);
        if self.rest > 0 {
            let some = room.min(left.len()).min(usize::try_from(self.rest).unwrap_or(usize::MAX));
            if let Some((_, head)) = &mut self.head {
                head.extend_from_slice(&left[..some.min(LOOKED - head.len().min(LOOKED))]);
            }
            self.rest -= some as u64;
            if self.rest == 0 && some > 0 {
                return self.end(some, wanted);
            }
            return Ok(some);
        }
        let gap = usize::try_from(self.lsn.next_multiple_of(8) - self.lsn).unwrap_or(0);
        if gap > 0 {
            return Ok(if left.len() >= gap { gap } else { 0 });
        }
        let Some(length) = left.get(..4) else { return Ok(0) };
        let length = u64::from(u32::from_le_bytes([length[0], length[1], length[2], length[3]]));
        if length < RECORD {
            return Err(Stop::End);
        }
        (self.rest, self.head) = (length, Some((self.lsn, Vec::with_capacity(LOOKED))));
        // Nothing is passed yet, but the next step will.
        self.step(left, wanted)
    }

    /// Magic (2 bytes), flags (2), timeline (4), address (8), left of a record (4).
    fn page(&mut self, left: &[u8]) -> Result<usize, Stop> {
        let size = if self.lsn.is_multiple_of(self.segment) { LONG } else { SHORT };
        let size = usize::try_from(size).unwrap_or(0);
        if left.len() < size {
            return Ok(0);
        }
        let number = |at: usize, bytes: usize| left[at..at + bytes].iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        // A segment that was used before has old pages behind the new ones.
        if number(8, 8) != self.lsn {
            return Err(Stop::End);
        }
        let (flags, rest) = (u16::from_le_bytes([left[2], left[3]]), number(16, 4));
        if flags & OVERWRITES != 0 {
            (self.rest, self.head) = (0, None);
        } else if flags & GOES_ON != 0 {
            if self.rest != rest {
                // We began in the middle, or the record was given up.
                (self.rest, self.head) = (rest, None);
            }
        } else {
            (self.rest, self.head) = (0, None);
        }
        Ok(size)
    }

    fn end(&mut self, some: usize, wanted: &mut Visitor<'_>) -> Result<usize, Stop> {
        let end = self.lsn + some as u64;
        if let Some((from, head)) = self.head.take() {
            if !wanted(from, &head) {
                return Err(Stop::End);
            }
            if is_switch(&head) {
                // Nothing follows in this segment.
                self.empty = end.next_multiple_of(self.segment);
                self.whole = self.empty;
                return Ok(some);
            }
        }
        self.whole = end.next_multiple_of(8);
        Ok(some)
    }
}

/// The offset of the main data in a record without block references.
pub(crate) fn main_data(head: &[u8]) -> Option<usize> {
    let mut data = 24;
    loop {
        match head.get(data)? {
            // Origin, and the transaction above.
            253 => data += 3,
            252 => data += 5,
            255 => return Some(data + 2),
            254 => return Some(data + 5),
            _ => return None,
        }
    }
}

/// Where the bytes of a record lie between the page headers: LSN and length of each fragment.
pub(crate) fn fragments(segment: u64, mut lsn: u64, mut length: u64) -> Vec<(u64, usize)> {
    let mut all = Vec::new();
    while length > 0 {
        if lsn.is_multiple_of(PAGE) {
            lsn += if lsn.is_multiple_of(segment) { LONG } else { SHORT };
        }
        let some = length.min(PAGE - lsn % PAGE);
        all.push((lsn, usize::try_from(some).unwrap_or(0)));
        (lsn, length) = (lsn + some, length - some);
    }
    all
}

/// Kind 0, the log itself: the rest of the segment stays empty.
fn is_switch(head: &[u8]) -> bool {
    head.len() >= 18 && head[17] == 0 && head[16] & 0xf0 == 0x40
}

/// Kind 1, transactions: committed, aborted, and both of what was prepared before. Their time is the first of their data.
pub(crate) fn ends(from: u64, head: &[u8]) -> Option<Ends> {
    if head.len() < 24 || head[17] != 1 {
        return None;
    }
    let commits = match head[16] & 0x70 {
        0x00 | 0x30 => true,
        0x20 | 0x40 => false,
        _ => return None,
    };
    let data = main_data(head)?;
    let micros = i64::from_le_bytes(head.get(data..data + 8)?.try_into().ok()?);
    let at = Timestamp::from_microsecond(micros.checked_add(EPOCH * 1_000_000)?).ok()?;
    Some(Ends { id: u32::from_le_bytes(head[4..8].try_into().ok()?), at, commits, from })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const SEGMENT: u64 = 1 << 20;

    /// A segment with commits of `ids`, each behind a record of `size` bytes.
    pub(crate) fn log(ids: std::ops::Range<u32>, size: u32) -> Vec<u8> {
        let mut records = Vec::new();
        let mut put = |record: Vec<u8>| {
            records.push(record);
        };
        for id in ids {
            let record = |kind: u8, info: u8, body: &[u8]| {
                let mut record = u32::try_from(24 + body.len()).expect("short").to_le_bytes().to_vec();
                record.extend(id.to_le_bytes());
                record.extend([0; 8]);
                record.extend([info, kind, 0, 0, 0, 0, 0, 0]);
                record.extend(body);
                record
            };
            put(record(10, 0, &vec![255; usize::try_from(size).expect("small")]));
            let mut commit = vec![255, 8];
            commit.extend((i64::from(id) * 1_000_000).to_le_bytes());
            put(record(1, 0, &commit));
        }
        let mut log: Vec<u8> = Vec::new();
        let page = |log: &mut Vec<u8>, rest: usize| {
            let (at, long) = (log.len() as u64, log.is_empty());
            let mut header = vec![0; if long { 40 } else { 24 }];
            header[2] = u8::from(rest > 0);
            header[8..16].copy_from_slice(&at.to_le_bytes());
            header[16..20].copy_from_slice(&u32::try_from(rest).expect("small").to_le_bytes());
            log.extend(header);
        };
        for record in records {
            while !log.len().is_multiple_of(8) {
                log.push(0);
            }
            let mut rest = record.as_slice();
            while !rest.is_empty() {
                if (log.len() as u64).is_multiple_of(PAGE) {
                    page(&mut log, if rest.len() == record.len() { 0 } else { rest.len() });
                }
                let room = usize::try_from(PAGE).expect("small") - log.len() % usize::try_from(PAGE).expect("small");
                let (own, left) = rest.split_at(room.min(rest.len()));
                log.extend(own);
                rest = left;
            }
        }
        log
    }

    #[test]
    fn a_walk_sees_the_same_whatever_the_buffers_and_records_may_cross_pages() {
        for size in [0, 100, 8100, 20_000] {
            let log = log(700..720, size);
            for buffer in [1, 100, 8192, 10_000, log.len()] {
                let (mut walk, mut seen) = (Walk::new(SEGMENT, 0), Vec::new());
                for bytes in log.chunks(buffer) {
                    assert_eq!(
                        walk.pass(bytes, &mut |ends| {
                            seen.push(ends.id);
                            true
                        }),
                        Stop::Bytes
                    );
                }
                assert_eq!(seen, (700..720).collect::<Vec<u32>>(), "records of {size}, buffers of {buffer}");
                assert_eq!(walk.whole(), (log.len() as u64).next_multiple_of(8));
            }
        }
    }

    #[test]
    fn a_walk_stops_before_the_commit_that_is_not_wanted() {
        let log = log(700..720, 500);
        let (mut walk, mut from) = (Walk::new(SEGMENT, 0), 0);
        let limit = Timestamp::from_second(EPOCH + 710).expect("an instant");
        let stop = walk.pass(&log, &mut |ends| {
            from = ends.from;
            ends.at < limit
        });
        assert_eq!((stop, walk.whole()), (Stop::End, from));
    }
}
