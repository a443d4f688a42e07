//! Where transactions begin and end in the binary log of MySQL and MariaDB. Pure.
//!
//! ```text
//!   magic | format | previous GTIDs │ GTID 7 | BEGIN | rows | COMMIT │ GTID 8 | CREATE TABLE │ rotate
//!                                   └ a transaction ends where something begins that is not its own
//! ```
//!
//! An event: time (4 bytes), kind (1), server (4), size (4), position (4), flags (2), then what depends on its kind.

mod directories;
mod events;
mod gtid;
mod scheduled;
mod statements;
#[cfg(test)]
mod tests;

use jiff::Timestamp;
use regent_core::EngineKind;
use regent_core::position::Position;
use regent_logformat::binlog::{HEADER, Header, MAGIC};

use events::{ends, list, mariadb, number, previous, tagged, untagged};
pub(crate) use gtid::Gtid;
use gtid::join;
pub(crate) use statements::prepare_replay;

/// Statements that end a transaction of MariaDB are short.
const SHORT: usize = 1024;

/// Kinds of events.
mod kind {
    pub(super) const QUERY: u8 = 2;
    pub(super) const STOP: u8 = 3;
    pub(super) const ROTATE: u8 = 4;
    pub(super) const FORMAT: u8 = regent_logformat::binlog::FORMAT;
    pub(super) const XID: u8 = 16;
    pub(super) const LOAD: u8 = 18;
    pub(super) const INCIDENT: u8 = 26;
    pub(super) const GTID: u8 = 33;
    pub(super) const ANONYMOUS: u8 = 34;
    pub(super) const PREVIOUS: u8 = 35;
    pub(super) const XA_PREPARE: u8 = 38;
    pub(super) const TAGGED: u8 = 42;
    pub(super) const MARIADB_CHECKPOINT: u8 = 161;
    pub(super) const MARIADB_GTID: u8 = 162;
    pub(super) const MARIADB_LIST: u8 = 163;
    pub(super) const MARIADB_ENCRYPTION: u8 = 164;
    pub(super) const MARIADB_QUERY_COMPRESSED: u8 = 165;
}

/// The beginning of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Begins {
    pub(crate) gtid: Gtid,
    /// The time that the event states. A session can set it; see [`crate::write_times`].
    pub(crate) at: Timestamp,
    /// Where it begins in its file.
    pub(crate) offset: u64,
}

/// Why a walk has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// There are no more bytes, or only the beginning of an event.
    Bytes,
    /// Before a transaction that is not wanted.
    Unwanted,
}

/// Goes through the files of a log, however they are cut into buffers.
#[derive(Clone, Debug)]
pub(crate) struct Walk {
    engine: EngineKind,
    /// In the present file.
    offset: u64,
    /// Left of the event that is being passed.
    rest: u64,
    /// Bytes at the end of each event.
    checksum: usize,
    /// All whole transactions so far.
    held: Position,
    /// The newest of them that was passed.
    last: Option<Begins>,
    open: Option<Open>,
}

#[derive(Clone, Debug)]
struct Open {
    begins: Begins,

    /// One statement that commits by itself (MariaDB).
    alone: bool,
    /// Its last event is passed, or is being passed.
    ends: bool,
}

// === impl Walk ===

impl Walk {
    /// At the beginning of a file, by somebody who holds `held`.
    pub(crate) fn new(engine: EngineKind, held: Position) -> Self {
        Self { engine, offset: 0, rest: 0, checksum: 4, held, last: None, open: None }
    }

    /// Offset of the next byte in the present file.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// All whole transactions so far, and what was held before.
    pub(crate) fn held(&self) -> &Position {
        &self.held
    }

    /// The newest whole transaction that was passed since this was asked last.
    pub(crate) fn take_last(&mut self) -> Option<Begins> {
        self.last.take()
    }

    /// The transaction that has begun and not ended, and its offset.
    pub(crate) fn open(&self) -> Option<(&Gtid, u64)> {
        self.open.as_ref().map(|open| (&open.begins.gtid, open.begins.offset))
    }

    pub(crate) fn is_between_transactions(&self) -> bool {
        self.rest == 0 && self.open.is_none()
    }

    /// Goes on with the next file.
    pub(crate) fn next_file(&mut self) {
        (self.offset, self.rest, self.open) = (0, 0, None);
    }

    /// The server has written everything of the transaction that is passed, and nothing more of it will come.
    pub(crate) fn settle(&mut self) {
        // MariaDB tells of a transaction while it still writes it.
        let whole = |open: &Open| open.ends || self.engine != EngineKind::Mariadb;
        if self.rest == 0 && self.open.as_ref().is_some_and(whole) {
            self.close();
        }
    }

    fn close(&mut self) {
        if let Some(open) = self.open.take() {
            open.begins.gtid.add_to(&mut self.held);
            self.last = Some(open.begins);
        }
    }

    /// Passes `bytes`, which follow what was passed. How many were passed: only whole transactions, and the beginning of a last one,
    /// all of which `wanted` has agreed to.
    pub(crate) fn pass(&mut self, bytes: &[u8], wanted: &mut dyn FnMut(&Begins) -> bool) -> Result<(usize, Stop), String> {
        let mut passed = 0;
        loop {
            let left = &bytes[passed..];
            if self.rest > 0 {
                let some = usize::try_from(self.rest).unwrap_or(usize::MAX).min(left.len());
                passed += some;
                self.offset += some as u64;
                self.rest -= some as u64;
                if self.rest > 0 {
                    return Ok((passed, Stop::Bytes));
                }
                continue;
            }
            if self.offset == 0 {
                if left.len() < MAGIC.len() {
                    return Ok((passed, Stop::Bytes));
                }
                if left[..4] != *MAGIC {
                    return Err(
                        "it is not a binary log, or it is encrypted: Regent archives only unencrypted binary logs".to_owned()
                    );
                }
                self.rest = 4;
                continue;
            }
            let Some(Header { kind, length: size, .. }) = left.first_chunk().map(Header::parse) else {
                return Ok((passed, Stop::Bytes));
            };
            let length = usize::try_from(size).unwrap_or(usize::MAX);
            if length < HEADER {
                return Err(format!("it is damaged at offset {}", self.offset));
            }
            if self.is_read(kind, length) && left.len() < length {
                return Ok((passed, Stop::Bytes));
            }
            let begins = self.see(kind, &left[..length.min(left.len())])?;
            if let Some((begins, alone)) = begins {
                if !wanted(&begins) {
                    return Ok((passed, Stop::Unwanted));
                }
                self.open = Some(Open { begins, alone, ends: false });
            }
            self.rest = size;
        }
    }

    /// Whether the event must be there as a whole.
    fn is_read(&self, kind: u8, size: usize) -> bool {
        let short_query = self.engine == EngineKind::Mariadb && kind == kind::QUERY && size <= SHORT;
        let read = [kind::FORMAT, kind::GTID, kind::PREVIOUS, kind::TAGGED, kind::MARIADB_GTID, kind::MARIADB_LIST];
        short_query || read.contains(&kind)
    }

    /// What an event means; the beginning of a transaction, and whether that is one statement, is returned.
    fn see(&mut self, kind: u8, event: &[u8]) -> Result<Option<(Begins, bool)>, String> {
        let offset = self.offset;
        let damaged = || format!("an event at offset {offset} is damaged");
        match kind {
            kind::GTID | kind::TAGGED => {
                self.close();
                let (gtid, micros) = if kind == kind::GTID { untagged(event) } else { tagged(event) }.ok_or_else(damaged)?;
                let at = i64::try_from(micros).ok().and_then(|micros| Timestamp::from_microsecond(micros).ok());
                return Ok(Some((Begins { gtid, at: at.ok_or_else(damaged)?, offset }, false)));
            }
            kind::MARIADB_GTID => {
                self.close();
                let (gtid, flags) = mariadb(event).ok_or_else(damaged)?;
                let at = Timestamp::from_second(number(event, 0, 4).unwrap_or(0).cast_signed()).map_err(|_| damaged())?;
                return Ok(Some((Begins { gtid, at, offset }, flags & 1 == 1)));
            }
            kind::PREVIOUS => self.held = join(&self.held, &Position::Mysql(previous(event).ok_or_else(damaged)?)),
            kind::MARIADB_LIST => {
                self.close();
                list(event, &mut self.held).ok_or_else(damaged)?;
            }
            kind::FORMAT => {
                self.close();
                self.checksum = if event[event.len() - 5] == 1 { 4 } else { 0 };
            }
            kind::STOP | kind::ROTATE | kind::INCIDENT | kind::MARIADB_CHECKPOINT => self.close(),
            kind::ANONYMOUS => return Err("it has transactions without GTIDs".to_owned()),
            kind::MARIADB_ENCRYPTION => {
                return Err("it is encrypted: Regent archives only unencrypted binary logs".to_owned());
            }
            _ => {
                let ends = match kind {
                    kind::XID | kind::XA_PREPARE => true,
                    kind::QUERY => self.open.as_ref().is_some_and(|open| open.alone) || ends(event, self.checksum),
                    kind::LOAD | kind::MARIADB_QUERY_COMPRESSED => self.open.as_ref().is_some_and(|open| open.alone),
                    _ => false,
                };
                if let Some(open) = &mut self.open {
                    open.ends |= ends;
                }
            }
        }
        Ok(None)
    }
}
