//! Retention of WAL or binlog that is not archived yet. Pure.
//!
//! Replicas retain it too, because a new primary archives from its own log. A log that would take more than a third of the
//! available disk space is released: the archive then has a gap, but the database keeps running.

use std::time::Duration;

use regent_core::Position;

/// What the backups have of the log.
#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    /// All of this.
    pub position: Position,
    /// Everything that was acknowledged so long ago.
    pub age: Duration,
    /// Free on the volume of the log, bytes.
    pub room: Option<u64>,
}

// === impl Stored ===

impl Stored {
    /// Whether the server can afford to keep `bytes`: a third of what would be free without them.
    pub(crate) fn affords(&self, bytes: u64) -> bool {
        self.room.is_none_or(|room| bytes.saturating_mul(2) <= room)
    }
}

#[cfg(test)]
mod tests {
    use regent_core::EngineKind;

    use super::*;

    #[test]
    fn a_third_of_the_room_is_the_most() {
        let stored = |room| Stored { position: Position::empty(EngineKind::Mysql), age: Duration::ZERO, room };
        assert!(stored(Some(200)).affords(100) && !stored(Some(200)).affords(101));
        assert!(stored(None).affords(u64::MAX), "nobody knows the room: the server's own limits count");
    }
}
