//! The files by which the archiver reports to the agent.

use std::path::Path;

use regent_core::backup::{BackupStatus, Rehearsal};

use super::exchange;

/// The status that the archiver writes.
pub const FILE: &str = "backup.json";
/// Whoever wants a backup now makes this file.
pub const WANTED: &str = "backup.wanted";
/// A command that has changed the repository makes this file, so that the archiver reads it again.
pub const RESCAN: &str = "backup.rescan";
/// Left for the agent ([`super::exchange`]): how the last rehearsal went.
pub const REHEARSAL: &str = "upgrade.json";

/// How the backups are, as this member's archive process has told last. Blocks.
pub fn read(directory: &Path) -> Option<BackupStatus> {
    serde_json::from_slice(&exchange::read(&directory.join(FILE)).ok()?).ok()
}

/// Of the last rehearsal, if there was one. Blocks.
pub fn rehearsal(folder: &Path) -> Option<Rehearsal> {
    serde_json::from_slice(&exchange::read(&folder.join(REHEARSAL)).ok()?).ok()
}
