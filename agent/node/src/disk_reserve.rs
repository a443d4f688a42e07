//! Disk space reserved for the agent on its volume, which the database server may fill.
//!
//! Without free space, the agent cannot write its Raft log or state file, and exits. It then stops reporting the disk usage that
//! triggers volume expansion. An agent that starts on a full volume therefore releases the reserve, and delays the start of the
//! server, which would fill the freed space.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

pub use crate::compat::disk_reserve::*;
use regent_core::view::VolumeView;
use regent_engine::{EngineError, Fault};
use regent_sys::fs;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tokio::time::sleep;

const FILE: &str = "reserve";
/// Enough for a few hours of writes to the Raft log and the agent's state file.
const RESERVE_BYTES: u64 = 16 << 20;
/// The reserve is released below this many free bytes, because the next write may fail.
const MIN_FREE: u64 = 4 << 20;
/// The reserve is allocated only if this many bytes are free.
const MIN_FREE_TO_ALLOCATE: u64 = 8 * RESERVE_BYTES;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long the server's start waits for the volume to be expanded.
const EXPANSION_TIMEOUT: Duration = Duration::from_secs(300);

static RELEASED_AT: OnceLock<Instant> = OnceLock::new();

/// Deletes the reserve file if the volume is full. Call this before the agent's first write.
pub fn release_if_full(directory: &Path) {
    if !free(directory).is_ok_and(|free| free < MIN_FREE) || fs::remove_file(directory.join(FILE)).is_err() {
        return;
    }
    RELEASED_AT.get_or_init(Instant::now);
    tracing::error!(directory = %directory.display(), "The volume is full, so the agent released its disk reserve. Expand the volume");
}

/// Allocates the reserve whenever it is missing and enough space is free.
pub async fn maintain(directory: PathBuf) {
    loop {
        let dir = directory.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || allocate(&dir)).await {
            tracing::debug!(%error, "Cannot reserve disk space on the agent's volume");
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Delays the start of a server that would consume the released reserve. `volume` is its data volume.
///
/// # Errors
/// The volume is still full.
pub fn check_start(volume: Option<VolumeView>) -> Result<(), EngineError> {
    let is_full = volume.is_none_or(|volume| volume.free_bytes < 2 * RESERVE_BYTES);
    if !is_full || RELEASED_AT.get().is_none_or(|at| at.elapsed() > EXPANSION_TIMEOUT) {
        return Ok(());
    }
    let free = volume.map_or(0, |volume| volume.free_bytes >> 20);
    let detail = format!("{free} MiB are free on the data volume, and the agent needs them to work");
    Err(EngineError::new("start", Fault::DiskFull, detail))
}

fn allocate(directory: &Path) -> io::Result<()> {
    let path = directory.join(FILE);
    // Check the size too, because an interrupted allocation leaves a file that reserves nothing.
    let exists = fs::metadata(&path).is_ok_and(|reserve| reserve.len() == RESERVE_BYTES);
    if exists || free(directory)? < MIN_FREE_TO_ALLOCATE {
        return Ok(());
    }
    let reserve = fs::create(&path).and_then(|file| Ok(fallocate(&file, FallocateFlags::empty(), 0, RESERVE_BYTES)?));
    if reserve.is_err() {
        fs::remove_file(&path)?;
    }
    reserve
}

/// Free bytes on the volume of a directory.
pub fn free(directory: &Path) -> io::Result<u64> {
    let volume = statvfs(directory)?;
    Ok(volume.f_bavail.saturating_mul(volume.f_frsize))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn disk_reserve_is_allocated_and_kept_while_the_disk_has_free_space() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(FILE);
        allocate(directory.path()).unwrap();
        if free(directory.path()).unwrap() < MIN_FREE_TO_ALLOCATE {
            assert!(!file.exists());
            return;
        }
        let allocated = fs::metadata(&file).unwrap().blocks() * 512;
        assert!(allocated >= RESERVE_BYTES, "{allocated}");
        release_if_full(directory.path());
        assert!(file.exists() && RELEASED_AT.get().is_none());
    }

    #[test]
    fn start_is_allowed_if_the_disk_reserve_was_not_released() {
        assert_eq!(check_start(None), Ok(()));
    }
}
