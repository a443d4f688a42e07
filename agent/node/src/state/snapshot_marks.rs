//! Marker files written to a data volume during a snapshot. They identify the source of a copy and show whether it was atomic.
//!
//! ```text
//!   .regent-cut   1   2   3   4 …      written alternately, each durable before the next:
//!   regent.cut      1   2   3 …        the first always equals the second, or is one ahead
//! ```
//!
//! A file-by-file copy reaches the second marker long after the first, because the server's files lie between them. Otherwise the
//! server's files are newer than both markers.

use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use regent_core::Position;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

/// In the data directory, in the order in which they are written. Empty while no snapshot is taken.
pub const FILES: [&str; 2] = [".regent-cut", "regent.cut"];

/// A disk that is busy may keep the next mark waiting for so long.
const SLACK: Duration = Duration::from_secs(10);
/// Logs lie in the data directory or in a folder of it.
const DEPTH: u32 = 1;

const TORN: &str = "the storage did not copy the volume atomically: no snapshot of this class can be trusted; choose another \
                    VolumeSnapshotClass, or back up to a repository";
const LATE: &str = "the snapshot is newer than its markers: the agent restarted just then, or the storage copies file by file \
                    instead of atomically; take another snapshot, and if that fails too, choose another VolumeSnapshotClass";

/// One mark.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mark {
    /// The snapshot's identity.
    pub id: String,
    /// Counted from 1.
    pub count: u64,
    /// When it was written, ms since 1970 by the primary's clock.
    pub at_ms: u64,
    /// The cluster's name.
    pub cluster: String,
    /// Whose history it is ([`regent_archive::founding_id`]).
    pub founding: String,
    /// Version of the server.
    pub version: String,
    /// What was applied before the first mark, and lies on the disk; `None` on a primary that cannot tell.
    pub held: Option<Position>,
}

/// Whether the data are a copy by this snapshot, with which nothing was done yet.
pub fn is_of(data: &Path, id: &str) -> bool {
    read(&data.join(FILES[0])).is_some_and(|mark| mark.id == id)
}

/// The data are a cluster's own from now on.
pub fn end(data: &Path) -> anyhow::Result<()> {
    // The one that counts goes last.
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

/// Refuses a copy of a volume that was not made at one instant, or by another snapshot than `id`. Blocks.
pub fn judge(data: &Path, id: &str) -> anyhow::Result<Mark> {
    let paths = FILES.map(|name| data.join(name));
    let [Some(first), Some(second)] = paths.each_ref().map(|path| read(path).filter(|mark| mark.id == id)) else {
        anyhow::bail!(
            "the volume lacks the markers of this snapshot: the storage took longer than five minutes to start it, or {TORN}"
        );
    };
    ensure!(first.count == second.count || first.count == second.count + 1, "{TORN}");
    let mut marked = SystemTime::UNIX_EPOCH;
    for path in &paths {
        marked = marked.max(changed(path)?);
    }
    let last = newest(data, DEPTH)?;
    ensure!(last <= marked + SLACK, "{LATE}");
    Ok(second)
}

fn changed(path: &Path) -> anyhow::Result<SystemTime> {
    fs::metadata(path).and_then(|about| about.modified()).with_context(|| format!("cannot inspect {}", path.display()))
}

/// When the file that was written last was.
fn newest(folder: &Path, depth: u32) -> anyhow::Result<SystemTime> {
    let mut last = SystemTime::UNIX_EPOCH;
    for entry in fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_file() {
            last = last.max(changed(&entry.path())?);
        } else if kind.is_dir() && depth > 0 {
            last = last.max(newest(&entry.path(), depth - 1)?);
        }
    }
    Ok(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges a volume whose marks have these counts, and whose server wrote its log so long after them, s.
    fn judged(counts: [u64; 2], later: u64) -> anyhow::Result<Mark> {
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
            fs::write(data.join(name), serde_json::to_vec(&mark).expect("a mark")).expect("written");
        }
        fs::create_dir(data.join("pg_wal")).expect("made");
        let log = fs::File::create(data.join("pg_wal/1")).expect("made");
        log.set_modified(SystemTime::now() + Duration::from_secs(later)).expect("dated");
        assert!(is_of(data, "a") && !is_of(data, "b"));
        assert!(judge(data, "b").is_err(), "another snapshot's");
        let judged = judge(data, "a");
        end(data).expect("ended");
        assert!(!is_of(data, "a"));
        judged
    }

    #[test]
    fn only_a_copy_of_one_instant_is_taken() {
        for (counts, later, good) in
            [([7, 7], 0, true), ([8, 7], 0, true), ([7, 8], 0, false), ([9, 7], 0, false), ([7, 7], 60, false)]
        {
            assert_eq!(judged(counts, later).is_ok(), good, "{counts:?} {later}");
        }
    }

    #[test]
    fn a_volume_without_marks_is_none_of_a_snapshot() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join(FILES[0]), "").expect("written");
        assert!(!is_of(dir.path(), ""));
        assert!(judge(dir.path(), "a").is_err());
    }
}
