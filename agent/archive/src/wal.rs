//! Where transactions end in the WAL of PostgreSQL. No I/O.
//!
//! ```text
//!   page 8 KiB: header (24 bytes; 40 at a segment's start) | rest of the previous record | record | start of a record …
//!   record: length (4), XID (4), previous LSN (8), info (1), resource manager (1), …; each starts at a multiple of 8
//! ```

use jiff::Timestamp;

use crate::changes::Fields;

pub(crate) const PAGE_SIZE: u64 = 8192;
const SHORT_HEADER_LEN: u64 = 24;
const LONG_HEADER_LEN: u64 = 40;
const RECORD_HEADER_LEN: u64 = 24;
/// Bytes at the start of a record that are decoded.
const RECORD_PREFIX_LEN: usize = 64;
/// The same for records that end a transaction or insert many rows, which have lists.
const LIST_RECORD_LEN: usize = 4 << 20;
/// Seconds from 1970 to 2000, from which PostgreSQL counts.
const PG_EPOCH_S: i64 = 946_684_800;

/// Page flag: the page starts with the rest of a record.
const IS_CONTRECORD: u16 = 1;
/// Page flag: the previous record was never finished.
const OVERWRITE_CONTRECORD: u16 = 8;

/// A commit or abort record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TxnEnd {
    pub(crate) xid: u32,
    /// The commit or abort time, by the server's clock.
    pub(crate) timestamp: Timestamp,
    pub(crate) is_commit: bool,
    /// The start of the record.
    pub(crate) lsn: u64,
}

/// Gets the LSN and the first bytes of each complete record, and returns whether to continue.
pub(crate) type Visitor<'a> = dyn FnMut(u64, &[u8]) -> bool + 'a;

/// Why a scan stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopReason {
    EndOfInput,
    /// Before a rejected record, or at the end of the written WAL.
    End,
}

/// Scans WAL incrementally. Buffer boundaries do not affect the result.
#[derive(Clone, Debug)]
pub(crate) struct Scanner {
    segment_size: u64,
    /// LSN of the next byte.
    lsn: u64,
    /// Input that was too short to process.
    pending: Vec<u8>,
    /// Unread bytes of the current record.
    remaining: u64,
    /// The LSN and first bytes of the current record. `None` if the scan started inside it.
    head: Option<(u64, Vec<u8>)>,
    /// The end of the last complete record.
    end_lsn: u64,
    /// After a WAL switch: the LSN of the next segment, up to which input is skipped.
    skip_until: u64,
}

impl Scanner {
    /// Creates a scanner at the LSN `from`, which must be the start of a segment.
    pub(crate) fn new(segment_size: u64, from: u64) -> Self {
        Self { segment_size, lsn: from, pending: Vec::new(), remaining: 0, head: None, end_lsn: from, skip_until: 0 }
    }

    /// The end of the last complete record.
    pub(crate) fn end_lsn(&self) -> u64 {
        self.end_lsn
    }

    /// Scans the next `bytes`. Stops before the first commit or abort record that `accept` rejects.
    pub(crate) fn scan(&mut self, bytes: &[u8], accept: &mut dyn FnMut(&TxnEnd) -> bool) -> StopReason {
        self.visit(bytes, &mut |from, head| txn_end(from, head).is_none_or(|txn| accept(&txn)))
    }

    /// Like [`Scanner::scan`], for records of every kind.
    pub(crate) fn visit(&mut self, bytes: &[u8], accept: &mut Visitor<'_>) -> StopReason {
        let mut buffer = std::mem::take(&mut self.pending);
        buffer.extend_from_slice(bytes);
        let mut at = 0;
        loop {
            let input = &buffer[at..];
            match self.step(input, accept) {
                Ok(0) => {
                    self.pending = input.to_vec();
                    return StopReason::EndOfInput;
                }
                Ok(consumed) => {
                    at += consumed;
                    self.lsn += consumed as u64;
                }
                Err(stop) => return stop,
            }
        }
    }

    /// Consumes a page header, padding or a record fragment. Returns its length, or 0 if more input is needed.
    fn step(&mut self, input: &[u8], accept: &mut Visitor<'_>) -> Result<usize, StopReason> {
        if self.lsn < self.skip_until {
            return Ok(input.len().min(usize::try_from(self.skip_until - self.lsn).unwrap_or(usize::MAX)));
        }
        let in_page = self.lsn % PAGE_SIZE;
        if in_page == 0 {
            return self.page_header(input);
        }
        let space = usize::try_from(PAGE_SIZE - in_page).unwrap_or(0);
        if self.remaining > 0 {
            let count = space.min(input.len()).min(usize::try_from(self.remaining).unwrap_or(usize::MAX));
            if let Some((_, head)) = &mut self.head {
                let prefix = count.min(RECORD_PREFIX_LEN.saturating_sub(head.len()));
                head.extend_from_slice(&input[..prefix]);
                if matches!(head.get(16..18), Some([_, 1] | [0x50 | 0xd0, 9])) && head.len() < LIST_RECORD_LEN {
                    head.extend_from_slice(&input[prefix..count]);
                }
            }
            self.remaining -= count as u64;
            if self.remaining == 0 && count > 0 {
                return self.finish_record(count, accept);
            }
            return Ok(count);
        }
        let padding = usize::try_from(self.lsn.next_multiple_of(8) - self.lsn).unwrap_or(0);
        if padding > 0 {
            return Ok(if input.len() >= padding { padding } else { 0 });
        }
        let Some(length) = input.get(..4) else { return Ok(0) };
        let length = u64::from(u32::from_le_bytes([length[0], length[1], length[2], length[3]]));
        if length < RECORD_HEADER_LEN {
            return Err(StopReason::End);
        }
        (self.remaining, self.head) = (length, Some((self.lsn, Vec::with_capacity(RECORD_PREFIX_LEN))));
        // Nothing is consumed yet: the next step reads the record.
        self.step(input, accept)
    }

    /// Consumes a page header: magic (2 bytes), flags (2), timeline (4), page address (8), remaining record length (4).
    fn page_header(&mut self, input: &[u8]) -> Result<usize, StopReason> {
        let size = if self.lsn.is_multiple_of(self.segment_size) { LONG_HEADER_LEN } else { SHORT_HEADER_LEN };
        let size = usize::try_from(size).unwrap_or(0);
        if input.len() < size {
            return Ok(0);
        }
        let number =
            |at: usize, bytes: usize| input[at..at + bytes].iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        // A wrong page address ends the WAL, because a recycled segment has old pages after the new ones.
        if number(8, 8) != self.lsn {
            return Err(StopReason::End);
        }
        let (flags, rest) = (u16::from_le_bytes([input[2], input[3]]), number(16, 4));
        if flags & OVERWRITE_CONTRECORD != 0 {
            (self.remaining, self.head) = (0, None);
        } else if flags & IS_CONTRECORD != 0 {
            if self.remaining != rest {
                // The scan started inside a record, or the record was abandoned.
                (self.remaining, self.head) = (rest, None);
            }
        } else {
            (self.remaining, self.head) = (0, None);
        }
        Ok(size)
    }

    fn finish_record(&mut self, count: usize, accept: &mut Visitor<'_>) -> Result<usize, StopReason> {
        let end = self.lsn + count as u64;
        if let Some((from, head)) = self.head.take() {
            if !accept(from, &head) {
                return Err(StopReason::End);
            }
            if is_switch(&head) {
                // Nothing follows in this segment.
                self.skip_until = end.next_multiple_of(self.segment_size);
                self.end_lsn = self.skip_until;
                return Ok(count);
            }
        }
        self.end_lsn = end.next_multiple_of(8);
        Ok(count)
    }
}

/// The offset of the main data in a record without block references.
pub(crate) fn main_data_offset(head: &[u8]) -> Option<usize> {
    let mut data = 24;
    loop {
        match head.get(data)? {
            // Skip the replication origin (253) and the top-level transaction ID (252).
            253 => data += 3,
            252 => data += 5,
            255 => return Some(data + 2),
            254 => return Some(data + 5),
            _ => return None,
        }
    }
}

/// Where the bytes of a record lie between the page headers: LSN and length of each fragment.
pub(crate) fn fragments(segment_size: u64, mut lsn: u64, mut length: u64) -> Vec<(u64, usize)> {
    let mut all = Vec::new();
    while length > 0 {
        if lsn.is_multiple_of(PAGE_SIZE) {
            lsn += if lsn.is_multiple_of(segment_size) { LONG_HEADER_LEN } else { SHORT_HEADER_LEN };
        }
        let count = length.min(PAGE_SIZE - lsn % PAGE_SIZE);
        all.push((lsn, usize::try_from(count).unwrap_or(0)));
        (lsn, length) = (lsn + count, length - count);
    }
    all
}

/// `XLOG_SWITCH` (resource manager 0): the rest of the segment stays empty.
fn is_switch(head: &[u8]) -> bool {
    head.len() >= 18 && head[17] == 0 && head[16] & 0xf0 == 0x40
}

/// Decodes a commit or abort (resource manager 1), also of a prepared transaction. The main data starts with the time.
pub(crate) fn txn_end(lsn: u64, head: &[u8]) -> Option<TxnEnd> {
    if head.len() < 24 || head[17] != 1 {
        return None;
    }
    let is_commit = match head[16] & 0x70 {
        0x00 | 0x30 => true,
        0x20 | 0x40 => false,
        _ => return None,
    };
    let data = main_data_offset(head)?;
    let micros = i64::from_le_bytes(head.get(data..data + 8)?.try_into().ok()?);
    let at = Timestamp::from_microsecond(micros.checked_add(PG_EPOCH_S * 1_000_000)?).ok()?;
    let prepared = TxnLists::parse(head).and_then(|lists| lists.prepared_xid);
    Some(TxnEnd { xid: prepared.or_else(|| Fields(&head[4..]).u32())?, timestamp: at, is_commit, lsn })
}

/// What follows the time in a commit or abort record.
#[derive(Default)]
pub(crate) struct TxnLists<'a> {
    /// Four bytes each.
    pub(crate) subtransactions: &'a [u8],
    /// Twelve bytes each.
    pub(crate) dropped_files: &'a [u8],
    /// The header of `COMMIT PREPARED` lacks the transaction's ID.
    prepared_xid: Option<u32>,
}

impl<'a> TxnLists<'a> {
    pub(crate) fn parse(record: &'a [u8]) -> Option<Self> {
        const HAS_FLAGS: u8 = 0x80;
        let mut data = Fields(record.get(main_data_offset(record)? + 8..).filter(|_| record[16] & HAS_FLAGS != 0)?);
        let flags = data.u32()?;
        let has = |bit: u32| flags >> bit & 1 == 1;
        let list = |data: &mut Fields<'a>, bit, size| if has(bit) { data.array(size) } else { Some(&[][..]) };
        data.bytes(if has(0) { 8 } else { 0 })?;
        let (subtransactions, dropped_files) = (list(&mut data, 1, 4)?, list(&mut data, 2, 12)?);
        // A dropped statistics entry grew in PostgreSQL 18. With the right size, only the name and the origin remain.
        let prepared_xid = [12, 16].into_iter().filter(|_| has(4)).find_map(|statistics_size| {
            let mut data = data;
            let (_statistics, _invalidations) = (list(&mut data, 8, statistics_size)?, list(&mut data, 3, 16)?);
            let xid = data.u32()?;
            let name_len = if has(7) { data.0.iter().position(|byte| *byte == 0)? + 1 } else { 0 };
            (data.0.len() == name_len + if has(5) { 16 } else { 0 }).then_some(xid)
        });
        Some(Self { subtransactions, dropped_files, prepared_xid })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const SEGMENT: u64 = 1 << 20;

    /// A segment with commits of `ids`, each after a record of `size` bytes.
    pub(crate) fn sample_wal(ids: std::ops::Range<u32>, size: u32) -> Vec<u8> {
        let mut records = Vec::new();
        let mut put = |record: Vec<u8>| {
            records.push(record);
        };
        for id in ids {
            let record = |kind: u8, info: u8, body: &[u8]| {
                let mut record = u32::try_from(24 + body.len()).expect("fits in u32").to_le_bytes().to_vec();
                record.extend(id.to_le_bytes());
                record.extend([0; 8]);
                record.extend([info, kind, 0, 0, 0, 0, 0, 0]);
                record.extend(body);
                record
            };
            put(record(10, 0, &vec![255; usize::try_from(size).expect("in range")]));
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
            header[16..20].copy_from_slice(&u32::try_from(rest).expect("in range").to_le_bytes());
            log.extend(header);
        };
        for record in records {
            while !log.len().is_multiple_of(8) {
                log.push(0);
            }
            let mut rest = record.as_slice();
            while !rest.is_empty() {
                if (log.len() as u64).is_multiple_of(PAGE_SIZE) {
                    page(&mut log, if rest.len() == record.len() { 0 } else { rest.len() });
                }
                let space =
                    usize::try_from(PAGE_SIZE).expect("in range") - log.len() % usize::try_from(PAGE_SIZE).expect("in range");
                let (fragment, left) = rest.split_at(space.min(rest.len()));
                log.extend(fragment);
                rest = left;
            }
        }
        log
    }

    #[test]
    fn scan_is_independent_of_buffer_size_and_page_boundaries() {
        for size in [0, 100, 8100, 20_000] {
            let log = sample_wal(700..720, size);
            for buffer in [1, 100, 8192, 10_000, log.len()] {
                let (mut scanner, mut xids) = (Scanner::new(SEGMENT, 0), Vec::new());
                for bytes in log.chunks(buffer) {
                    assert_eq!(
                        scanner.scan(bytes, &mut |txn| {
                            xids.push(txn.xid);
                            true
                        }),
                        StopReason::EndOfInput
                    );
                }
                assert_eq!(xids, (700..720).collect::<Vec<u32>>(), "records of {size}, buffers of {buffer}");
                assert_eq!(scanner.end_lsn(), (log.len() as u64).next_multiple_of(8));
            }
        }
    }

    #[test]
    fn commit_of_a_prepared_transaction_has_its_id() {
        let numbers = |numbers: &[u32]| numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<u8>>();
        for statistics in [&[1, 7, 7, 7][..], &[1, 7, 7, 7, 7]] {
            let data = [vec![0; 8], numbers(&[0x193, 5, 1663, 1, 706]), numbers(statistics), numbers(&[705]), b"name\0".to_vec()];
            let record = [&[0; 16][..], &[0xb0, 1, 0, 0, 0, 0, 0, 0, 255, 0], &data.concat()].concat();
            assert_eq!(txn_end(0, &record).map(|end| end.xid), Some(705));
        }
    }

    #[test]
    fn scan_stops_before_a_commit_that_the_callback_rejects() {
        let log = sample_wal(700..720, 500);
        let (mut scanner, mut from) = (Scanner::new(SEGMENT, 0), 0);
        let limit = Timestamp::from_second(PG_EPOCH_S + 710).expect("a valid timestamp");
        let stop = scanner.scan(&log, &mut |txn| {
            from = txn.lsn;
            txn.timestamp < limit
        });
        assert_eq!((stop, scanner.end_lsn()), (StopReason::End, from));
    }
}
