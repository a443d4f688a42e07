//! Exposes the WAL and binlog parsers for tests with arbitrary input. Their results do not depend on buffer boundaries.

use regent_core::EngineKind;
use regent_core::position::Position;

use crate::{binlog, wal};

/// The position after all complete transactions of a binlog, read in chunks of `buffer` bytes (at least 1).
///
/// # Errors
/// The binlog is damaged, or cannot be archived.
pub fn binary_log(engine: EngineKind, log: &[u8], buffer: usize) -> Result<Position, String> {
    let mut scanner = binlog::Scanner::new(engine, Position::empty(engine));
    let (mut from, mut to) = (0, 0);
    while to < log.len() {
        to = (to + buffer).min(log.len());
        from += scanner.scan(&log[from..to], &mut |_| true)?.0;
    }
    Ok(scanner.position().clone())
}

/// The end LSN of the last complete record in the first WAL segment, read in chunks of `buffer` bytes (at least 1).
#[must_use]
pub fn segment(log: &[u8], buffer: usize) -> u64 {
    let mut scanner = wal::Scanner::new(1 << 20, 0);
    for bytes in log.chunks(buffer) {
        if scanner.scan(bytes, &mut |_| true) == wal::StopReason::End {
            break;
        }
    }
    scanner.end_lsn()
}
