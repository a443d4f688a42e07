//! Marker files written to a data volume during a snapshot. They identify the source of a copy and show whether it was atomic.
//!
//! ```text
//!   .regent-cut   1   2   3   4 …      written alternately, each durable before the next:
//!   regent.cut      1   2   3 …        the first always equals the second, or is one ahead
//! ```
//!
//! A file-by-file copy is detected in one of two ways. If it copies the server's files between the two markers, the counters
//! disagree. Otherwise the server's files are newer than both markers.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, SystemTime};

pub use crate::compat::state_snapshot_marks::*;
use anyhow::{Context as _, ensure};
use regent_core::Position;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

/// The marker files in the data directory, in the order in which they are written. They are empty except during a snapshot.
pub const FILES: [&str; 2] = [".regent-cut", "regent.cut"];

/// How long a busy disk may delay the next marker.
const MAX_MARKER_DELAY: Duration = Duration::from_secs(10);
/// How many levels of subdirectories are searched for the newest write. The server's logs are in the data directory or one level
/// below.
const SCAN_DEPTH: u32 = 1;

const NOT_ATOMIC: &str = "the storage did not copy the volume atomically: no snapshot of this class can be trusted; choose another \
                    VolumeSnapshotClass, or back up to a repository";
const STALE_MARKERS: &str = "the snapshot is newer than its markers: the agent restarted just then, or the storage copies file by file \
                    instead of atomically; take another snapshot, and if that fails too, choose another VolumeSnapshotClass";

/// The content of a marker file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mark {
    /// The snapshot ID.
    pub id: String,
    /// The sequence number of this write, from 1.
    pub count: u64,
    /// Unix time of the write, by the primary's clock.
    pub at_ms: u64,
    /// The cluster's name.
    pub cluster: String,
    /// The backup history ID ([`regent_archive::history_id`]).
    pub founding: String,
    /// Version of the server.
    pub version: String,
    /// The position that was applied and durable before the first marker. `None` if a primary cannot report it.
    pub held: Option<Position>,
}

/// Whether `data` was copied from snapshot `id` and still has its markers, which [`remove`] deletes.
pub fn is_from_snapshot(data: &Path, id: &str) -> bool {
    read(&data.join(FILES[0])).is_some_and(|mark| mark.id == id)
}

/// Removes the markers once the data belong to a cluster.
pub fn remove(data: &Path) -> anyhow::Result<()> {
    // The marker that identifies the copy is removed last.
    for name in FILES.iter().rev() {
        let mark = data.join(name);
        match fs::remove_file(&mark) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("cannot remove {}", mark.display()));
            }
            _ => {}
        }
    }
    Ok(())
}

fn read(path: &Path) -> Option<Mark> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Refuses a volume copy that was not atomic, or is not from snapshot `id`. Blocking I/O.
pub fn verify(data: &Path, id: &str) -> anyhow::Result<Mark> {
    let paths = FILES.map(|name| data.join(name));
    let [Some(first), Some(second)] = paths.each_ref().map(|path| read(path).filter(|mark| mark.id == id)) else {
        anyhow::bail!(
            "the volume lacks the markers of this snapshot: the storage took longer than five minutes to start it, or {NOT_ATOMIC}"
        );
    };
    ensure!(first.count == second.count || first.count == second.count + 1, "{NOT_ATOMIC}");
    let mut marked_at = SystemTime::UNIX_EPOCH;
    for path in &paths {
        marked_at = marked_at.max(mtime(path)?);
    }
    let last = newest_mtime(data, SCAN_DEPTH)?;
    ensure!(last <= marked_at + MAX_MARKER_DELAY, "{STALE_MARKERS}");
    Ok(second)
}

fn mtime(path: &Path) -> anyhow::Result<SystemTime> {
    fs::metadata(path).and_then(|meta| meta.modified()).with_context(|| format!("cannot inspect {}", path.display()))
}

fn newest_mtime(dir: &Path, depth: u32) -> anyhow::Result<SystemTime> {
    let mut last = SystemTime::UNIX_EPOCH;
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_file() {
            last = last.max(mtime(&entry.path())?);
        } else if kind.is_dir() && depth > 0 {
            last = last.max(newest_mtime(&entry.path(), depth - 1)?);
        }
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Verifies a volume whose markers have `counts`, and whose WAL was written `delay_s` after them.
    fn verify_volume(counts: [u64; 2], delay_s: u64) -> anyhow::Result<Mark> {
        let dir = tempfile::tempdir().expect("a directory");
        let data = dir.path();
        for (name, count) in FILES.into_iter().zip(counts) {
            let mark = Mark {
                id: "a".to_owned(),
                count,
                at_ms: 0,
                cluster: "shop".to_owned(),
                founding: "f".to_owned(),
                version: String::new(),
                held: None,
            };
            fs::write(data.join(name), serde_json::to_vec(&mark).expect("serialize the marker")).expect("written");
        }
        fs::create_dir(data.join("pg_wal")).expect("create pg_wal");
        let log = fs::File::create(data.join("pg_wal/1")).expect("create a WAL file");
        log.set_modified(SystemTime::now() + Duration::from_secs(delay_s)).expect("set the mtime");
        assert!(is_from_snapshot(data, "a") && !is_from_snapshot(data, "b"));
        assert!(verify(data, "b").is_err(), "a volume from another snapshot is rejected");
        let result = verify(data, "a");
        remove(data).expect("remove the markers");
        assert!(!is_from_snapshot(data, "a"));
        result
    }

    #[test]
    fn volume_snapshot_is_accepted_only_if_its_markers_show_it_was_atomic() {
        for (counts, delay_s, is_valid) in
            [([7, 7], 0, true), ([8, 7], 0, true), ([7, 8], 0, false), ([9, 7], 0, false), ([7, 7], 60, false)]
        {
            assert_eq!(verify_volume(counts, delay_s).is_ok(), is_valid, "{counts:?} {delay_s}");
        }
    }

    #[test]
    fn volume_without_markers_is_not_a_snapshot() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join(FILES[0]), "").expect("written");
        assert!(!is_from_snapshot(dir.path(), ""));
        assert!(verify(dir.path(), "a").is_err());
    }
}
