//! The backup heartbeat. The backup process touches a file as it makes progress, and its parent ends it only after a long stall.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use regent_supervisor::used_bytes;
use regent_sys::fs;
use tokio::time::{Instant, sleep};

/// Where words are left ([`regent_node::state::exchange`]).
const FILE: &str = "backup.alive";
/// At most so often.
const EACH: Duration = Duration::from_secs(10);
/// Between two looks at the size of the copy.
const LOOK: Duration = Duration::from_secs(60);

/// In the process that makes the backup.
pub(crate) struct Heartbeat {
    file: PathBuf,
    last: Mutex<Option<Instant>>,
}

/// What the one that has started it sees.
pub(crate) struct HeartbeatMonitor {
    file: PathBuf,
    seen: Option<SystemTime>,
    since: Instant,
}

// === impl Heartbeat ===

impl Heartbeat {
    pub(crate) fn of(directory: &Path) -> Self {
        Self { file: directory.join(FILE), last: Mutex::default() }
    }

    /// It has come further.
    pub(crate) fn beat(&self) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_some_and(|at| at.elapsed() < EACH) {
            return;
        }
        *last = Some(Instant::now());
        // Without it the backup has less time.
        if let Err(error) = regent_sys::file::write_shared(&self.file, std::process::id().to_string()) {
            tracing::debug!(%error, "Cannot write the backup heartbeat");
        }
    }

    /// Does the work; while the files of the copy grow, it comes further.
    pub(crate) async fn during<T>(&self, copies: &[PathBuf], work: impl Future<Output = T>) -> T {
        tokio::select! {
            done = work => done,
            never = self.watch(copies) => match never {},
        }
    }

    async fn watch(&self, copies: &[PathBuf]) -> Infallible {
        let mut before = 0;
        loop {
            sleep(LOOK).await;
            let copies = copies.to_owned();
            let size = move || copies.iter().filter_map(|copy| used_bytes(copy).ok()).sum::<u64>();
            let size = tokio::task::spawn_blocking(size).await.unwrap_or(before);
            if size != before {
                before = size;
                self.beat();
            }
        }
    }
}

// === impl HeartbeatMonitor ===

impl HeartbeatMonitor {
    pub(crate) fn of(directory: &Path) -> Self {
        let file = directory.join(FILE);
        Self { seen: touched(&file), file, since: Instant::now() }
    }

    /// How long it has not come further. By this machine's own count: its clock may be set meanwhile.
    pub(crate) fn silence(&mut self) -> Duration {
        let now = touched(&self.file);
        if now != self.seen {
            (self.seen, self.since) = (now, Instant::now());
        }
        self.since.elapsed()
    }
}

fn touched(file: &Path) -> Option<SystemTime> {
    fs::metadata(file).and_then(|meta| meta.modified()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_goes_on_is_not_silent() {
        let dir = tempfile::tempdir().expect("a directory");
        let (heart, mut pulse) = (Heartbeat::of(dir.path()), HeartbeatMonitor::of(dir.path()));
        let second = Duration::from_secs(1);
        pulse.since -= second;
        assert!(pulse.silence() >= second);
        heart.beat();
        assert!(pulse.silence() < second);
    }
}
