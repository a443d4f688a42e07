//! Exposes the WAL and binlog parsers for tests with arbitrary input. Their results do not depend on buffer boundaries.

use regent_core::EngineKind;
use regent_core::position::Position;

use crate::{binlog, wal};

/// What is held by whoever has all whole transactions of a binary log, read by `buffer` bytes (1 and more).
///
/// # Errors
/// It is damaged, or cannot be archived: in words.
pub fn binary_log(engine: EngineKind, log: &[u8], buffer: usize) -> Result<Position, String> {
    let mut walk = binlog::Walk::new(engine, Position::empty(engine));
    let (mut from, mut to) = (0, 0);
    while to < log.len() {
        to = (to + buffer).min(log.len());
        from += walk.pass(&log[from..to], &mut |_| true)?.0;
    }
    Ok(walk.held().clone())
}

/// Where the last whole record of the first segment of the WAL ends, read by `buffer` bytes (1 and more).
#[must_use]
pub fn segment(log: &[u8], buffer: usize) -> u64 {
    let mut walk = wal::Walk::new(1 << 20, 0);
    for bytes in log.chunks(buffer) {
        if walk.pass(bytes, &mut |_| true) == wal::Stop::End {
            break;
        }
    }
    walk.whole()
}
