//! Wakes the archiver when the agent has left it a request.

use std::path::Path;
use std::time::Duration;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::net::unix::pipe;
use tokio::time::{sleep, timeout};

/// Polling interval for volumes that deliver no inotify events.
const FALLBACK_POLL: Duration = Duration::from_secs(10);

/// An inotify watch for files that are renamed into a directory.
pub(super) struct DirectoryWatch(Option<pipe::Receiver>);

impl DirectoryWatch {
    pub(super) fn of(dir: &Path) -> Self {
        let watch = || -> std::io::Result<pipe::Receiver> {
            let watch = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
            inotify::add_watch(&watch, dir, WatchFlags::MOVED_TO)?;
            // An inotify descriptor can be read like a pipe.
            pipe::Receiver::from_owned_fd_unchecked(watch)
        };
        Self(watch().inspect_err(|error| tracing::debug!(%error, "Falling back to polling for the agent's requests")).ok())
    }

    /// Returns when a file may have been written.
    pub(super) async fn changed(&self) {
        let Some(watch) = &self.0 else { return sleep(FALLBACK_POLL / 10).await };
        if let Ok(Ok(())) = timeout(FALLBACK_POLL, watch.readable()).await {
            while watch.try_read(&mut [0; 4096]).is_ok_and(|read| read > 0) {}
        }
    }
}
