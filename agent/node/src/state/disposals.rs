//! The file by which the archiver passes its newest disposal records (deletions of backups past the maximum age) to the agent's
//! journal.

use std::io;
use std::path::Path;

use regent_journal::Entry;
use regent_sys::file::write_shared;

use super::exchange;

const FILE: &str = "disposals.json";

/// Replaces the records.
pub fn write(directory: &Path, entries: &[Entry]) -> io::Result<()> {
    write_shared(&directory.join(FILE), serde_json::to_vec(entries)?)
}

/// The records, oldest first.
pub fn read(directory: &Path) -> Vec<Entry> {
    exchange::read(&directory.join(FILE)).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}
