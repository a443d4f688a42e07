//! The file in which the agent gives the archiver the final position of a primary that was shut down. The agent may exit before
//! the archiver could ask it.

use std::io;
use std::path::Path;

use regent_core::{Epoch, Position};
use regent_sys::fs;
use serde::{Deserialize, Serialize};

use super::exchange;

const FILE: &str = "final-position.json";

/// The end of one epoch's WAL or binlog.
#[derive(Debug, Serialize, Deserialize)]
pub struct FinalPosition {
    pub cluster_id: String,
    /// Identifies the version of the cluster's data. It changes with each in-place restore.
    #[serde(rename = "life")]
    pub incarnation: u64,
    pub epoch: Epoch,
    pub position: Position,
    /// Everything that was acknowledged before this Unix time is in `position`.
    pub at_ms: u64,
}

/// Blocking I/O.
pub fn write(directory: &Path, end: &FinalPosition) -> io::Result<()> {
    regent_sys::file::write_shared(&directory.join(FILE), serde_json::to_vec(end)?)
}

/// Blocking I/O.
pub fn read(directory: &Path) -> Option<FinalPosition> {
    serde_json::from_slice(&exchange::read(&directory.join(FILE)).ok()?).ok()
}

/// Blocking I/O.
pub fn remove(directory: &Path) -> io::Result<()> {
    fs::remove_file(directory.join(FILE))
}
