//! Tells from the WAL of a base backup whether a standby that replays it accepts connections. No I/O.
//!
//! A standby needs a complete list of running transactions. The list is incomplete while a transaction has more than 64
//! subtransactions. The standby then waits for a complete list, or until all transactions that were running at the first list
//! have ended.

use crate::wal::{self, Scanner};
use crate::wal_edit::{record_type, u32_at};

const SHUTDOWN_CHECKPOINT: (u8, u8) = (0, 0x00);
const RUNNING_XACTS: (u8, u8) = (8, 0x10);
/// Offsets in `xl_running_xacts`.
const OVERFLOWED_OFFSET: usize = 8;
const NEXT_XID_OFFSET: usize = 12;
const OLDEST_XID_OFFSET: usize = 16;

/// Scans the WAL until the standby would accept connections.
#[derive(Clone, Debug)]
pub struct HotStandby {
    scanner: Scanner,
    start_lsn: u64,
    /// The first transaction that began after the first incomplete list.
    next_xid: Option<u32>,
    accepts_connections: bool,
}

impl HotStandby {
    /// Creates a scanner for a standby whose recovery begins at the LSN `start`.
    #[must_use]
    pub fn new(segment_size: u64, start: u64) -> Self {
        Self {
            scanner: Scanner::new(segment_size, start - start % segment_size),
            start_lsn: start,
            next_xid: None,
            accepts_connections: false,
        }
    }

    /// Scans the next WAL bytes, beginning with the segment of the start LSN. Returns whether the standby then accepts connections.
    pub fn replay(&mut self, bytes: &[u8]) -> bool {
        if !self.accepts_connections {
            self.scanner.visit(bytes, &mut |lsn, head| {
                self.accepts_connections = lsn >= self.start_lsn && enables_connections(head, &mut self.next_xid);
                !self.accepts_connections
            });
        }
        self.accepts_connections
    }
}

/// Whether a standby accepts connections after replaying the record that begins with `head`.
fn enables_connections(head: &[u8], next_xid: &mut Option<u32>) -> bool {
    match (record_type(head), wal::main_data_offset(head).and_then(|at| head.get(at..at + OLDEST_XID_OFFSET + 4))) {
        (SHUTDOWN_CHECKPOINT, _) => true,
        (RUNNING_XACTS, Some(list)) => {
            let next = *next_xid.get_or_insert_with(|| u32_at(list, NEXT_XID_OFFSET));
            list[OVERFLOWED_OFFSET] == 0 || u32_at(list, OLDEST_XID_OFFSET).wrapping_sub(next).cast_signed() >= 0
        }
        _ => false,
    }
}
