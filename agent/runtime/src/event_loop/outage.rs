//! Remembers across agent restarts when the cluster last accepted writes, and adds write stalls to the metrics.
//!
//! That time is stored as the mtime of an empty file. Setting it needs no free space and cannot be torn. It is not synced, so
//! after a power loss an outage may look longer than it was.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use regent_core::member::Member;
use regent_node::clock;
use regent_sys::fs;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::frontend::metrics::Metrics;

const FILE: &str = "last-writable";
/// If all agents restart at once, an outage is measured with an error of up to this interval.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct OutageLog {
    path: PathBuf,
    last_save: Option<(Instant, JoinHandle<()>)>,
    /// How much of [`Member::stalled`] is in the metrics.
    reported_stall_time: Duration,
}

impl OutageLog {
    /// Reads from the file when the cluster last accepted writes, and passes that time to `member`.
    pub(crate) fn open(directory: &Path, member: &mut Member) -> Self {
        let path = directory.join(FILE);
        if let Some(ago_ms) = load_age_ms(&path) {
            member.learn_last_writable(clock::now(), ago_ms);
        }
        Self { path, last_save: None, reported_stall_time: Duration::ZERO }
    }

    pub(crate) fn update(&mut self, member: &Member, metrics: &Metrics) {
        let counted = std::mem::replace(&mut self.reported_stall_time, member.stalled());
        metrics.exported.failover.outage(self.reported_stall_time.saturating_sub(counted));
        // Wait for the previous save to finish, so that blocked threads do not pile up on a hung disk.
        let is_due = self.last_save.as_ref().is_none_or(|(at, task)| at.elapsed() >= SAVE_INTERVAL && task.is_finished());
        let last = member.last_writable(clock::now()).filter(|_| is_due);
        if let Some(moment) = last.and_then(|last| SystemTime::now().checked_sub(Duration::from_millis(last.ago_ms))) {
            let path = self.path.clone();
            self.last_save = Some((Instant::now(), spawn_blocking(move || save(&path, moment))));
        }
    }
}

/// Milliseconds since the cluster last accepted writes, according to the file's mtime.
fn load_age_ms(path: &Path) -> Option<u64> {
    fs::metadata(path).ok()?.modified().ok()?.elapsed().ok()?.as_millis().try_into().ok()
}

fn save(path: &Path, moment: SystemTime) {
    if let Err(error) = fs::OpenOptions::new().create(true).append(true).open(path).and_then(|file| file.set_modified(moment)) {
        tracing::debug!(%error, "Cannot save when the cluster last took writes");
        // Only the file's owner may set its mtime, and the agent's user can change. Remove the file, so that the next save
        // recreates it.
        let _absent = fs::remove_file(path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_writable_moment_survives_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        assert_eq!(load_age_ms(&path), None);
        save(&path, SystemTime::now() - Duration::from_secs(42));
        assert!((42_000..100_000).contains(&load_age_ms(&path).unwrap()));
    }
}
