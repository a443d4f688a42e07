//! The file by which the agent tells the archiver of a transaction that its applier could not replay. It outlives the reclone
//! that usually follows, and the archiver stores it in the backup repository. Blocking I/O.

use std::io;
use std::path::Path;

use regent_archive::Unreplayable;
use regent_sys::file::write_shared;
use regent_sys::fs;

use super::exchange;

const FILE: &str = "unreplayable.json";

/// Reports a transaction of the backup history `history`. An earlier report of that history stays until the archiver has taken
/// it: the gap begins at the first transaction.
pub fn report(directory: &Path, history: &str, record: &Unreplayable) -> io::Result<()> {
    if pending(directory).is_some_and(|(earlier, _)| earlier == history) {
        return Ok(());
    }
    write_shared(&directory.join(FILE), serde_json::to_vec(&(history, record))?)
}

/// The report that the archiver has not taken yet, with its backup history ID.
pub fn pending(directory: &Path) -> Option<(String, Unreplayable)> {
    serde_json::from_slice(&exchange::read(&directory.join(FILE)).ok()?).ok()
}

/// Removes the report once the repository has it.
pub fn clear(directory: &Path) -> io::Result<()> {
    fs::remove_file(directory.join(FILE))
}
