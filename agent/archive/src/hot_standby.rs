//! Tells from the WAL of a base backup whether a standby that replays it accepts connections. Pure.
//!
//! A standby needs a complete list of running transactions. The list is incomplete while one of them has more than 64
//! subtransactions. The standby then waits for a complete list, or until all transactions of the first one have ended.

use crate::wal::{self, Scanner};
use crate::wal_edit::{record_type, u32_at};

const SHUTDOWN_CHECKPOINT: (u8, u8) = (0, 0x00);
const RUNNING_XACTS: (u8, u8) = (8, 0x10);
/// Offsets in `xl_running_xacts`.
const OVERFLOWED: usize = 8;
const NEXT_XID: usize = 12;
const OLDEST_XID: usize = 16;

/// Scans the WAL until the standby would accept connections.
#[derive(Clone, Debug)]
pub struct HotStandby {
    scanner: Scanner,
    start: u64,
    /// The first transaction that began after the first incomplete list.
    next_xid: Option<u32>,
    is_open: bool,
}

impl HotStandby {
    /// For a recovery from the LSN `start`.
    #[must_use]
    pub fn new(segment_size: u64, start: u64) -> Self {
        Self { scanner: Scanner::new(segment_size, start - start % segment_size), start, next_xid: None, is_open: false }
    }

    /// Takes the next bytes, beginning with the segment that holds the start. Returns whether the standby is open after them.
    pub fn replay(&mut self, bytes: &[u8]) -> bool {
        if !self.is_open {
            self.scanner.visit(bytes, &mut |lsn, head| {
                self.is_open = lsn >= self.start && opens_standby(head, &mut self.next_xid);
                !self.is_open
            });
        }
        self.is_open
    }
}

fn opens_standby(head: &[u8], next_xid: &mut Option<u32>) -> bool {
    match (record_type(head), wal::main_data(head).and_then(|at| head.get(at..at + OLDEST_XID + 4))) {
        (SHUTDOWN_CHECKPOINT, _) => true,
        (RUNNING_XACTS, Some(list)) => {
            let next = *next_xid.get_or_insert_with(|| u32_at(list, NEXT_XID));
            list[OVERFLOWED] == 0 || u32_at(list, OLDEST_XID).wrapping_sub(next).cast_signed() >= 0
        }
        _ => false,
    }
}
