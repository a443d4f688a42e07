//! Where transactions begin and end in the binary log of MySQL and MariaDB. No I/O.
//!
//! ```text
//!   magic | format | previous GTIDs │ GTID 7 | BEGIN | rows | COMMIT │ GTID 8 | CREATE TABLE │ rotate
//!                                   └ a transaction ends at the first event that is not part of it
//! ```
//!
//! An event: time (4 bytes), type (1), server ID (4), size (4), position (4), flags (2), then the body.

mod directories;
mod events;
mod gtid;
mod origin;
mod rotate;
mod scheduled;
mod statements;
#[cfg(test)]
mod tests;

use jiff::Timestamp;
use regent_core::EngineKind;
use regent_core::position::Position;
use regent_logformat::binlog::{HEADER, Header, MAGIC};

#[cfg(test)]
pub(crate) use events::tests as fixtures;
use events::{add_gtid_list, ends_txn, mariadb_gtid, previous_gtids, tagged_gtid, uint_at, untagged_gtid};
pub(crate) use gtid::Gtid;
use gtid::merge;
pub(crate) use origin::{mariadb_origins, writer_id};
pub(crate) use rotate::append_rotate;
pub(crate) use scheduled::ScheduledEvents;
pub(crate) use statements::prepare_replay;

static CRC: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISO_HDLC);

/// A longer query event cannot be the statement that ends a MariaDB transaction.
const MAX_END_QUERY_LEN: usize = 1024;

/// Binlog event type codes.
pub(crate) mod kind {
    pub(crate) const QUERY: u8 = 2;
    pub(crate) const STOP: u8 = 3;
    pub(crate) const ROTATE: u8 = 4;
    pub(crate) const FORMAT: u8 = regent_logformat::binlog::FORMAT;
    pub(crate) const XID: u8 = 16;
    pub(crate) const LOAD: u8 = 18;
    pub(crate) const TABLE_MAP: u8 = 19;
    pub(crate) const INCIDENT: u8 = 26;
    pub(crate) const GTID: u8 = 33;
    pub(crate) const ANONYMOUS: u8 = 34;
    pub(crate) const PREVIOUS_GTIDS: u8 = 35;
    pub(crate) const XA_PREPARE: u8 = 38;
    pub(crate) const PAYLOAD: u8 = 40;
    pub(crate) const TAGGED_GTID: u8 = 42;
    pub(crate) const MARIADB_CHECKPOINT: u8 = 161;
    pub(crate) const MARIADB_GTID: u8 = 162;
    pub(crate) const MARIADB_GTID_LIST: u8 = 163;
    pub(crate) const MARIADB_ENCRYPTION: u8 = 164;
    pub(crate) const MARIADB_QUERY_COMPRESSED: u8 = 165;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TxnStart {
    pub(crate) gtid: Gtid,
    /// The timestamp in the GTID event. A session can override it; see [`crate::write_times`].
    pub(crate) timestamp: Timestamp,
    /// The transaction's offset in its binlog file.
    pub(crate) offset: u64,
}

/// Why a scan stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// There are no more bytes, or only the beginning of an event.
    EndOfInput,
    /// The `accept` callback of [`Scanner::scan`] rejected the next transaction.
    Rejected,
}

/// The position at which the binlog with these first events begins.
#[must_use]
pub fn binlog_start(engine: EngineKind, head: &[u8]) -> Option<Position> {
    let mut scanner = Scanner::new(engine, Position::empty(engine));
    scanner.scan(head, &mut |_| false).ok().map(|_| scanner.position)
}

/// Decodes any kind of GTID event. The offset is left at 0.
pub(crate) fn txn_start(event: &[u8]) -> Option<TxnStart> {
    let (gtid, micros) = match *event.get(4)? {
        kind::GTID => untagged_gtid(event)?,
        kind::TAGGED_GTID => tagged_gtid(event)?,
        kind::MARIADB_GTID => (mariadb_gtid(event)?.0, uint_at(event, 0, 4)? * 1_000_000),
        _ => return None,
    };
    Some(TxnStart { gtid, timestamp: Timestamp::from_microsecond(micros.try_into().ok()?).ok()?, offset: 0 })
}

/// Scans binlog files incrementally. Buffer boundaries do not affect the result.
#[derive(Clone, Debug)]
pub(crate) struct Scanner {
    engine: EngineKind,
    /// Offset in the current file.
    offset: u64,
    /// Unread bytes of the current event.
    remaining: u64,
    /// Checksum bytes at the end of each event.
    checksum_len: usize,
    /// All complete transactions so far.
    position: Position,
    /// The newest complete transaction that was scanned.
    last_txn: Option<TxnStart>,
    open_txn: Option<OpenTxn>,
}

#[derive(Clone, Debug)]
struct OpenTxn {
    start: TxnStart,

    /// A single autocommitted statement (MariaDB).
    is_standalone: bool,
    /// The scan has reached the transaction's last event.
    has_ended: bool,
}

impl Scanner {
    /// Starts at the beginning of a file, with `position` already applied.
    pub(crate) fn new(engine: EngineKind, position: Position) -> Self {
        Self { engine, offset: 0, remaining: 0, checksum_len: 4, position, last_txn: None, open_txn: None }
    }

    /// Offset of the next byte in the current file.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// The initial position plus all complete transactions so far.
    pub(crate) fn position(&self) -> &Position {
        &self.position
    }

    /// The newest complete transaction since the previous call.
    pub(crate) fn take_last_txn(&mut self) -> Option<TxnStart> {
        self.last_txn.take()
    }

    /// The transaction that has begun and not ended, and its offset.
    pub(crate) fn open_txn(&self) -> Option<(&Gtid, u64)> {
        self.open_txn.as_ref().map(|open| (&open.start.gtid, open.start.offset))
    }

    pub(crate) fn is_between_transactions(&self) -> bool {
        self.remaining == 0 && self.open_txn.is_none()
    }

    pub(crate) fn next_file(&mut self) {
        (self.offset, self.remaining, self.open_txn) = (0, 0, None);
    }

    /// Closes the open transaction. Call it when the server will write no more of that transaction.
    pub(crate) fn finish_txn(&mut self) {
        // MariaDB reports a transaction in its position while still writing it, so close it only after its last event.
        let is_complete = |open: &OpenTxn| open.has_ended || self.engine != EngineKind::Mariadb;
        if self.remaining == 0 && self.open_txn.as_ref().is_some_and(is_complete) {
            self.close_txn();
        }
    }

    fn close_txn(&mut self) {
        if let Some(open) = self.open_txn.take() {
            open.start.gtid.add_to(&mut self.position);
            self.last_txn = Some(open.start);
        }
    }

    /// Scans the next `bytes` and returns how many were consumed. These hold only transactions that passed `accept`, the last of
    /// which may be incomplete.
    pub(crate) fn scan(
        &mut self,
        bytes: &[u8],
        accept: &mut dyn FnMut(&TxnStart) -> bool,
    ) -> Result<(usize, StopReason), String> {
        let mut consumed = 0;
        loop {
            let input = &bytes[consumed..];
            if self.remaining > 0 {
                let count = usize::try_from(self.remaining).unwrap_or(usize::MAX).min(input.len());
                consumed += count;
                self.offset += count as u64;
                self.remaining -= count as u64;
                if self.remaining > 0 {
                    return Ok((consumed, StopReason::EndOfInput));
                }
                continue;
            }
            if self.offset == 0 {
                if input.len() < MAGIC.len() {
                    return Ok((consumed, StopReason::EndOfInput));
                }
                if input[..4] != *MAGIC {
                    return Err(
                        "it is not a binary log, or it is encrypted: Regent archives only unencrypted binary logs".to_owned()
                    );
                }
                self.remaining = 4;
                continue;
            }
            let Some(Header { kind, length: size, .. }) = input.first_chunk().map(Header::parse) else {
                return Ok((consumed, StopReason::EndOfInput));
            };
            let length = usize::try_from(size).unwrap_or(usize::MAX);
            if length < HEADER {
                return Err(format!("it is damaged at offset {}", self.offset));
            }
            if self.is_decoded(kind, length) && input.len() < length {
                return Ok((consumed, StopReason::EndOfInput));
            }
            let start = self.on_event(kind, &input[..length.min(input.len())])?;
            if let Some((start, is_standalone)) = start {
                if !accept(&start) {
                    return Ok((consumed, StopReason::Rejected));
                }
                self.open_txn = Some(OpenTxn { start, is_standalone, has_ended: false });
            }
            self.remaining = size;
        }
    }

    /// Whether the event is decoded, and must therefore be in the buffer completely.
    fn is_decoded(&self, kind: u8, size: usize) -> bool {
        let short_query = self.engine == EngineKind::Mariadb && kind == kind::QUERY && size <= MAX_END_QUERY_LEN;
        let decoded =
            [kind::FORMAT, kind::GTID, kind::PREVIOUS_GTIDS, kind::TAGGED_GTID, kind::MARIADB_GTID, kind::MARIADB_GTID_LIST];
        short_query || decoded.contains(&kind)
    }

    /// Processes an event. If it starts a transaction, returns the start and whether the transaction is a single statement.
    fn on_event(&mut self, kind: u8, event: &[u8]) -> Result<Option<(TxnStart, bool)>, String> {
        let offset = self.offset;
        let damaged = || format!("an event at offset {offset} is damaged");
        match kind {
            kind::GTID | kind::TAGGED_GTID | kind::MARIADB_GTID => {
                self.close_txn();
                let is_standalone = kind == kind::MARIADB_GTID && mariadb_gtid(event).is_some_and(|(_, flags)| flags & 1 == 1);
                return Ok(Some((TxnStart { offset, ..txn_start(event).ok_or_else(damaged)? }, is_standalone)));
            }
            kind::PREVIOUS_GTIDS => {
                self.position = merge(&self.position, &Position::Mysql(previous_gtids(event).ok_or_else(damaged)?))
            }
            kind::MARIADB_GTID_LIST => {
                self.close_txn();
                add_gtid_list(event, &mut self.position).ok_or_else(damaged)?;
            }
            kind::FORMAT => {
                self.close_txn();
                self.checksum_len = if event[event.len() - 5] == 1 { 4 } else { 0 };
            }
            kind::STOP | kind::ROTATE | kind::INCIDENT | kind::MARIADB_CHECKPOINT => self.close_txn(),
            kind::ANONYMOUS => return Err("it has transactions without GTIDs".to_owned()),
            kind::MARIADB_ENCRYPTION => {
                return Err("it is encrypted: Regent archives only unencrypted binary logs".to_owned());
            }
            _ => {
                let is_last = match kind {
                    kind::XID | kind::XA_PREPARE => true,
                    kind::QUERY => {
                        self.open_txn.as_ref().is_some_and(|open| open.is_standalone) || ends_txn(event, self.checksum_len)
                    }
                    kind::LOAD | kind::MARIADB_QUERY_COMPRESSED => self.open_txn.as_ref().is_some_and(|open| open.is_standalone),
                    _ => false,
                };
                if let Some(open) = &mut self.open_txn {
                    open.has_ended |= is_last;
                }
            }
        }
        Ok(None)
    }
}
