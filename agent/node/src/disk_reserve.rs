//! Disk space reserved for the agent on its volume, which the database server may fill.
//!
//! Without free space, the agent cannot write its Raft log or its record, and exits. It then stops reporting the disk usage that
//! triggers volume expansion. An agent that starts on a full volume releases the reserve and delays the server's start, because
//! the server would fill it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use regent_core::view::VolumeView;
use regent_engine::{EngineError, Fault};
use regent_sys::fs;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tokio::time::sleep;

const FILE: &str = "reserve";
/// What the log and the records of some hours take, bytes.
const SIZE: u64 = 16 << 20;
/// With less than this free, bytes, the next write may fail.
const LEAST: u64 = 4 << 20;
/// It is kept back only where this much is free, bytes.
const PLENTY: u64 = 8 * SIZE;
/// Between two looks.
const LOOK: Duration = Duration::from_secs(60);
/// For a volume to be enlarged before the server is started on it all the same.
const PATIENCE: Duration = Duration::from_secs(300);

/// When this process gave it back.
static GIVEN: OnceLock<Instant> = OnceLock::new();

/// Before anything is written: gives the room back where there is no other.
pub fn open(directory: &Path) {
    if !free(directory).is_ok_and(|free| free < LEAST) || fs::remove_file(directory.join(FILE)).is_err() {
        return;
    }
    GIVEN.get_or_init(Instant::now);
    tracing::error!(directory = %directory.display(), "The volume is full, so the agent released its disk reserve. Expand the volume");
}

/// Keeps the room from then on, as soon as there is enough.
pub async fn keep(directory: PathBuf) {
    loop {
        let place = directory.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || make(&place)).await {
            tracing::debug!(%error, "Cannot reserve disk space on the agent's volume");
        }
        sleep(LOOK).await;
    }
}

/// Refuses the start of a server that would take what was given back. `volume` is that of its data.
///
/// # Errors
/// Not yet: the volume is as full as it was.
pub fn spare(volume: Option<VolumeView>) -> Result<(), EngineError> {
    let is_full = volume.is_none_or(|volume| volume.free_bytes < 2 * SIZE);
    if !is_full || GIVEN.get().is_none_or(|given| given.elapsed() > PATIENCE) {
        return Ok(());
    }
    let free = volume.map_or(0, |volume| volume.free_bytes >> 20);
    let detail = format!("{free} MiB are free on the data volume, and the agent needs them to work");
    Err(EngineError::new("start", Fault::DiskFull, detail))
}

fn make(directory: &Path) -> io::Result<()> {
    let path = directory.join(FILE);
    // One that was interrupted holds nothing yet.
    let is_made = fs::metadata(&path).is_ok_and(|made| made.len() == SIZE);
    if is_made || free(directory)? < PLENTY {
        return Ok(());
    }
    let made = fs::create(&path).and_then(|file| Ok(fallocate(&file, FallocateFlags::empty(), 0, SIZE)?));
    if made.is_err() {
        fs::remove_file(&path)?;
    }
    made
}

/// What is free on the volume of a directory, bytes.
pub fn free(directory: &Path) -> io::Result<u64> {
    let volume = statvfs(directory)?;
    Ok(volume.f_bavail.saturating_mul(volume.f_frsize))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn the_room_is_taken_for_good_and_stays_while_there_is_more() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(FILE);
        make(directory.path()).unwrap();
        if free(directory.path()).unwrap() < PLENTY {
            assert!(!file.exists());
            return;
        }
        let taken = fs::metadata(&file).unwrap().blocks() * 512;
        assert!(taken >= SIZE, "{taken}");
        open(directory.path());
        assert!(file.exists() && GIVEN.get().is_none());
    }

    #[test]
    fn a_server_is_started_where_nothing_was_given_back() {
        assert_eq!(spare(None), Ok(()));
    }
}
