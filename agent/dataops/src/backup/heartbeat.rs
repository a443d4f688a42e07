//! The backup heartbeat. The backup process writes its progress to a file, and its parent ends it only after a long stall.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use regent_archive::Progress;
use regent_node::state::backup_request::HEARTBEAT_FILE as FILE;
use regent_supervisor::used_bytes;
use regent_sys::fs;
use tokio::time::{Instant, sleep};

/// A backup or restore without progress for this long is considered hung. Reading all tables may take a day.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(26 * 3600);
const MIN_INTERVAL: Duration = Duration::from_secs(2);
const SIZE_POLL: Duration = Duration::from_secs(60);

/// Written by the backup process.
pub(crate) struct Heartbeat {
    file: PathBuf,
    last_beat: Mutex<Option<Instant>>,
}

/// Used by the parent process to detect a stalled backup or restore, from the changes of a file.
pub(crate) struct HeartbeatMonitor {
    file: PathBuf,
    mtime: Option<SystemTime>,
    last_progress: Instant,
}

impl Heartbeat {
    pub(crate) fn of(directory: &Path) -> Self {
        Self { file: directory.join(FILE), last_beat: Mutex::default() }
    }

    /// Rate-limited.
    pub(crate) fn uploaded(&self, Progress { done, total }: Progress) {
        let last = *self.last_beat.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|at| at.elapsed() >= MIN_INTERVAL) {
            self.beat(&format!("uploaded {} of {} MiB", done >> 20, total.max(done) >> 20));
        }
    }

    /// The agent shows `step` as the progress of a requested backup.
    pub(crate) fn beat(&self, step: &str) {
        *self.last_beat.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        // Not fatal: the backup only reaches the stall timeout sooner.
        if let Err(error) = regent_sys::file::write_shared(&self.file, step) {
            tracing::debug!(%error, "Cannot write the backup heartbeat");
        }
    }

    /// Runs `work`, and signals progress whenever the size of `copies` changes.
    pub(crate) async fn beat_during<T>(&self, copies: &[PathBuf], work: impl Future<Output = T>) -> T {
        tokio::select! {
            done = work => done,
            never = self.watch_size(copies) => match never {},
        }
    }

    async fn watch_size(&self, copies: &[PathBuf]) -> Infallible {
        let mut before = 0;
        loop {
            sleep(SIZE_POLL).await;
            let copies = copies.to_owned();
            let size = move || copies.iter().filter_map(|copy| used_bytes(copy).ok()).sum::<u64>();
            let size = tokio::task::spawn_blocking(size).await.unwrap_or(before);
            if size != before {
                before = size;
                self.beat(&format!("working on a local copy of {} MiB", size >> 20));
            }
        }
    }
}

impl HeartbeatMonitor {
    pub(crate) fn of(file: PathBuf) -> Self {
        Self { mtime: modified_at(&file), file, last_progress: Instant::now() }
    }

    /// Uses the monotonic clock, because the wall clock may be adjusted.
    pub(crate) fn is_stalled(&mut self) -> bool {
        let now = modified_at(&self.file);
        if now != self.mtime {
            (self.mtime, self.last_progress) = (now, Instant::now());
        }
        self.last_progress.elapsed() >= STALL_TIMEOUT
    }
}

fn modified_at(file: &Path) -> Option<SystemTime> {
    fs::metadata(file).and_then(|meta| meta.modified()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_resets_the_stall_time() {
        let dir = tempfile::tempdir().expect("a directory");
        let (heartbeat, mut monitor) = (Heartbeat::of(dir.path()), HeartbeatMonitor::of(dir.path().join(FILE)));
        monitor.last_progress -= STALL_TIMEOUT;
        assert!(monitor.is_stalled());
        heartbeat.beat("copying");
        assert!(!monitor.is_stalled());
    }
}
