//! The record of a running base backup. It outlives an archiver that is killed, as by the OOM killer or a power failure.

use std::path::Path;

use jiff::Timestamp;
use regent_node::state::backup_request::{self, ATTEMPT_FILE as FILE};
use regent_node::state::configuration::{read_json, write_json};
use regent_sys::fs;
use serde::{Deserialize, Serialize};

/// This many attempts are repeated at once. A backup that ran out of memory so often will do it again.
const QUICK_ATTEMPTS: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BackupAttempt {
    /// A user has asked for this backup.
    pub(super) is_requested: bool,
    /// The key of that request.
    #[serde(default)]
    pub(super) key: u64,
    pub(super) started: Timestamp,
    /// Counts this attempt and the interrupted ones just before it.
    pub(super) number: u32,
    /// Its failure is known. Reporting it again would outdate a backup that another member has taken since.
    pub(super) is_reported: bool,
}

impl BackupAttempt {
    /// Records the next attempt.
    pub(super) fn begin(dir: &Path, request: Option<u64>, started: Timestamp) -> Self {
        let number = Self::read(dir).map_or(1, |last| last.number.saturating_add(1));
        let attempt = Self { is_requested: request.is_some(), key: request.unwrap_or(0), started, number, is_reported: false };
        attempt.write(dir);
        attempt
    }

    pub(super) fn write(self, dir: &Path) {
        if let Err(error) = write_json(&dir.join(FILE), &self) {
            tracing::warn!(%error, "Cannot record the backup attempt, so it will not resume after a crash");
        }
    }

    /// The attempt that has begun and not ended.
    pub(super) fn read(dir: &Path) -> Option<Self> {
        read_json(&dir.join(FILE)).ok().flatten()
    }

    /// Tells the agent how a requested backup has ended.
    pub(super) fn report(self, dir: &Path, error: Option<String>) {
        if self.is_requested {
            backup_request::finish(dir, self.key, error);
        }
    }

    pub(super) fn is_cancelled(self, dir: &Path) -> bool {
        self.is_requested && backup_request::is_cancelled(dir, self.key)
    }

    pub(super) fn end(dir: &Path) {
        let _absent = fs::remove_file(dir.join(FILE));
    }

    /// How many failures this attempt counts as, if it was interrupted.
    pub(super) fn failures(self) -> u32 {
        self.number.saturating_sub(QUICK_ATTEMPTS - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn third_interruption_in_a_row_is_a_failure() {
        let dir = tempfile::tempdir().expect("a directory");
        let interrupt = || {
            BackupAttempt::begin(dir.path(), Some(7), Timestamp::UNIX_EPOCH);
            BackupAttempt::read(dir.path()).map(BackupAttempt::failures)
        };
        assert_eq!([(); 4].map(|()| interrupt()), [0, 0, 1, 2].map(Some));
        BackupAttempt::end(dir.path());
        assert_eq!((BackupAttempt::read(dir.path()), interrupt()), (None, Some(0)));
    }
}
