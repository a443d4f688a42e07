//! How much of its log a server keeps because it is in no backup yet. Pure.
//!
//! Primaries and replicas keep it alike: whoever takes over stores it out of its own log. What would take more than a third of the room is
//! let go: then the backups have a gap, and the database goes on.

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
