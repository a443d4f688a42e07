//! The files by which the agent passes journal entries to the archiver, which may not read the agent's directory.

use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use regent_journal::Entry;
use regent_sys::file::{PRIVATE, replace, write_shared};
use regent_sys::fs::Permissions;

use super::exchange;

const OUTBOX_FILE: &str = "journal-outbox.json";
const ARCHIVED_SEQ_FILE: &str = "journal-archived";

/// Replaces the entries that wait for the archiver.
pub fn offer(directory: &Path, entries: &[Entry]) -> io::Result<()> {
    replace(&directory.join(OUTBOX_FILE), PRIVATE, |file| {
        file.set_permissions(Permissions::from_mode(0o660))?;
        file.write_all(&serde_json::to_vec(entries)?)
    })
}

/// The offered entries that are not archived yet.
pub fn pending(directory: &Path) -> io::Result<Vec<Entry>> {
    let mut entries: Vec<Entry> = match exchange::read(&directory.join(OUTBOX_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        text => serde_json::from_slice(&text?)?,
    };
    let archived = archived(directory);
    entries.retain(|entry| entry.seq > archived);
    Ok(entries)
}

/// Notes that everything up to `seq` is in the repository.
pub fn confirm(directory: &Path, seq: u64) -> io::Result<()> {
    write_shared(&directory.join(ARCHIVED_SEQ_FILE), seq.to_string())
}

/// The last confirmed `seq`. If the file is lost, entries are archived twice.
pub fn archived(directory: &Path) -> u64 {
    exchange::read(&directory.join(ARCHIVED_SEQ_FILE)).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or(0)
}
