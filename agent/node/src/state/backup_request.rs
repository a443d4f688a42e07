//! The files by which the agent requests a base backup from the archiver, follows it and cancels it. A request has a random key.
//! That of an older agent is 0.

use std::io;
use std::path::Path;

use regent_sys::file::write_shared;
use serde::{Deserialize, Serialize};

use super::backup_status::REQUEST_FILE;
use super::configuration::{read_json, write, write_json};
use super::exchange;

/// It exists while a backup runs, and outlives an archiver that is killed.
pub const ATTEMPT_FILE: &str = "backup-attempt.json";
/// The running backup rewrites it with its progress.
pub const HEARTBEAT_FILE: &str = "backup.alive";
const CANCEL_FILE: &str = "backup.cancelled";
const RESULT_FILE: &str = "backup-result.json";

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    Requested,
    Running(String),
    /// With the error, if it failed.
    Ended(Option<String>),
    /// An older archiver leaves no result.
    Unknown,
}

#[derive(Serialize, Deserialize)]
struct BackupResult {
    key: u64,
    error: Option<String>,
}

fn read_text(dir: &Path, file: &str) -> Option<String> {
    exchange::read(&dir.join(file)).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// The request survives a power failure.
pub fn submit(dir: &Path, key: u64) -> io::Result<()> {
    write(&dir.join(REQUEST_FILE), key.to_string().as_bytes())
}

/// The key of the request that the archiver has not taken up yet.
pub fn pending(dir: &Path) -> Option<u64> {
    read_text(dir, REQUEST_FILE).map(|text| text.parse().unwrap_or(0))
}

pub fn cancel(dir: &Path, key: u64) -> io::Result<()> {
    write_shared(&dir.join(CANCEL_FILE), key.to_string())
}

pub fn is_cancelled(dir: &Path, key: u64) -> bool {
    read_text(dir, CANCEL_FILE) == Some(key.to_string())
}

/// Call it before the attempt's file is removed.
pub fn finish(dir: &Path, key: u64, error: Option<String>) {
    if let Err(error) = write_json(&dir.join(RESULT_FILE), &BackupResult { key, error }) {
        tracing::warn!(%error, "Cannot report the outcome of the requested backup");
    }
}

/// Reads the files in the order in which the archiver writes them, so that no stage is missed.
pub fn stage(dir: &Path, key: u64) -> Stage {
    if pending(dir) == Some(key) {
        return Stage::Requested;
    }
    let is_running = dir.join(ATTEMPT_FILE).exists();
    match read_json::<BackupResult>(&dir.join(RESULT_FILE)).ok().flatten().filter(|result| result.key == key) {
        Some(result) => Stage::Ended(result.error),
        None if is_running => Stage::Running(read_text(dir, HEARTBEAT_FILE).unwrap_or_else(|| "starting".to_owned())),
        None => Stage::Unknown,
    }
}
