//! The files by which the archiver reports to the agent.

use std::path::Path;

use regent_core::backup::{BackupStatus, Rehearsal, WithComparison};

use super::exchange;
pub use crate::compat::state_backup_status::*;

/// The status that the archiver writes.
pub const FILE: &str = "backup.json";
/// Creating this file requests an immediate backup.
pub const REQUEST_FILE: &str = "backup.wanted";
/// A command that has changed the repository creates this file, so that the archiver reads the repository again.
pub const RESCAN_FILE: &str = "backup.rescan";
/// Renaming a file to this name makes the archiver upload the new WAL or binlog at once.
pub const UPLOAD_FILE: &str = "backup.upload";
/// The file with the result of the last upgrade rehearsal: a trial PostgreSQL major upgrade on a copy of the data. It is in the
/// directory that the agent and the archiver share.
pub const REHEARSAL: &str = "upgrade.json";

/// The backup status that this member's archiver last reported. Blocking I/O.
pub fn read(directory: &Path) -> Option<BackupStatus> {
    read_with_comparison(directory).map(|status| status.inner)
}

pub fn read_with_comparison(directory: &Path) -> Option<WithComparison<BackupStatus>> {
    serde_json::from_slice(&exchange::read(&directory.join(FILE)).ok()?).ok()
}

/// The result of the last upgrade rehearsal, if any. Blocking I/O.
pub fn rehearsal(dir: &Path) -> Option<Rehearsal> {
    serde_json::from_slice(&exchange::read(&dir.join(REHEARSAL)).ok()?).ok()
}
