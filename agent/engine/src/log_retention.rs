//! Retention of WAL or binlog that is not archived yet.
//!
//! Replicas retain unarchived WAL or binlog too, because after a promotion they archive from their own files. A member stops
//! retaining it if it would take more than a third of the available disk space. The archive then has a gap, but the database
//! keeps running.

use std::time::Duration;

use regent_core::Position;

/// How much of the WAL or binlog is archived.
#[derive(Clone, Debug, PartialEq)]
pub struct ArchivedLog {
    /// The archive is complete up to this position.
    pub position: Position,
    /// The archive has every write that was acknowledged at least this long ago.
    pub age: Duration,
    /// Free space on the log's volume, in bytes.
    pub room: Option<u64>,
}

impl ArchivedLog {
    /// Whether `bytes` of log are at most a third of the space that would be free without them.
    pub(crate) fn can_retain(&self, bytes: u64) -> bool {
        self.room.is_none_or(|free| bytes.saturating_mul(2) <= free)
    }
}

#[cfg(test)]
mod tests {
    use regent_core::EngineKind;

    use super::*;

    #[test]
    fn retained_logs_are_limited_to_a_third_of_available_disk_space() {
        let archived = |free| ArchivedLog { position: Position::empty(EngineKind::Mysql), age: Duration::ZERO, room: free };
        assert!(archived(Some(200)).can_retain(100) && !archived(Some(200)).can_retain(101));
        assert!(archived(None).can_retain(u64::MAX), "with free space unknown, only the server's limits apply");
    }
}
