//! Runs in-place restores for the local agent, because the archiver has the repository credentials and the server binaries.
//!
//! ```text
//!   agent ── restore-wish.json ──► this process ── `regent restore --beside …` ──► <data>.restored
//!     ▲                                               │ its output
//!     └───── restore-told.json, restore.log ◄─────────┘
//! ```
//!
//! A newer request cancels an older one. If the restore or the archiver is killed, the restore starts again, up to a limited number
//! of attempts.

use std::ffi::OsString;
use std::io::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use regent_node::config::source::ConfigSource;
use regent_node::state::restore_request::{OUTPUT_FILE, REQUEST_FILE, RestoreRequest, RestoreResult};
use regent_sys::file::{create_shared, write_shared};
use regent_sys::fs;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::directory_watch::DirectoryWatch;
use crate::backup::heartbeat::{HeartbeatMonitor, STALL_TIMEOUT};

const ATTEMPTS_FILE: &str = "restore-begun.json";
/// Maximum attempts per restore request. The limit is low because each attempt copies everything again, and a restore that
/// repeatedly ran out of memory will keep doing so.
const MAX_ATTEMPTS: u32 = 3;
const CHILD_POLL: Duration = Duration::from_millis(100);
/// Delay before a killed restore is retried, so that its temporary server has time to exit.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Counts the attempts for one restore request. The count has its own file, because the agent may overwrite the request file at
/// any moment.
#[derive(Serialize, Deserialize)]
struct RestoreAttempts {
    /// The request's ID.
    id: u64,
    #[serde(rename = "times")]
    count: u32,
}

/// The task that handles restore requests. Dropping it aborts the task.
pub(super) struct RestoreWorker(JoinHandle<()>);

/// Dropping it kills the restore.
struct RunningRestore {
    id: u64,
    child: Child,
    /// Each line of output counts as progress.
    output: HeartbeatMonitor,
}

/// Whether a restore was requested and has not finished.
pub(super) fn is_pending(dir: &Path) -> bool {
    dir.join(REQUEST_FILE).exists()
}

impl RestoreAttempts {
    /// Counts an attempt, or fails if the limit is reached. Blocking I/O.
    fn increment(id: u64, dir: &Path) -> anyhow::Result<()> {
        let path = dir.join(ATTEMPTS_FILE);
        let stored = fs::read(&path).ok().and_then(|text| serde_json::from_slice::<Self>(&text).ok());
        let count = stored.filter(|stored| stored.id == id).map_or(0, |stored| stored.count);
        ensure!(count < MAX_ATTEMPTS, "`regent archive` was killed in each of {count} attempts: give it more memory, and retry");
        let text = serde_json::to_vec(&Self { id, count: count + 1 })?;
        write_shared(&path, &text).with_context(|| format!("cannot write {}", path.display()))
    }
}

impl RestoreWorker {
    pub(super) fn start(source: &ConfigSource, dir: &Path) -> Self {
        Self(tokio::spawn(serve(source.to_args(), dir.to_owned())))
    }
}

impl Drop for RestoreWorker {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn serve(config_args: Vec<OsString>, dir: PathBuf) {
    let watcher = DirectoryWatch::of(&dir);
    let mut running: Option<RunningRestore> = None;
    loop {
        let request = RestoreRequest::read(&dir);
        if let Some(request) = request.filter(|request| running.as_ref().is_none_or(|running| running.id != request.id)) {
            drop(running.take());
            match RunningRestore::start(&request, &config_args, &dir) {
                Ok(started) => running = Some(started),
                Err(error) => fail(request.id, &format!("{error:#}"), &dir),
            }
        }
        let Some(run) = &mut running else {
            watcher.changed().await;
            continue;
        };
        match run.child.try_wait() {
            Ok(None) if !run.output.is_stalled() => sleep(CHILD_POLL).await,
            Ok(None) => {
                let id = run.id;
                running = None;
                fail(id, &format!("the restore has made no progress for {} hours", STALL_TIMEOUT.as_secs() / 3600), &dir);
            }
            // Retry after SIGKILL instead of reporting a failure. A killed restore leaves no error message to report, and the
            // archiver itself may be killed next.
            Ok(Some(status)) if status.signal() == Some(Signal::KILL.as_raw()) => {
                tracing::warn!("The restore was killed");
                running = None;
                sleep(RETRY_PAUSE).await;
            }
            exit => {
                let good = exit.ok().flatten().is_some_and(|status| status.success());
                tracing::info!(good, "Restore ended");
                finish(run.id, good, &dir);
                running = None;
            }
        }
    }
}

fn fail(id: u64, error: &str, dir: &Path) {
    tracing::error!(error, "The restore failed");
    let _written = create_shared(&dir.join(OUTPUT_FILE)).and_then(|mut log| write!(log, "{error}"));
    finish(id, false, dir);
}

/// Writes the result before removing the request, so that a restore without a result is repeated.
fn finish(id: u64, success: bool, dir: &Path) {
    RestoreResult::write(id, success, dir);
    if RestoreRequest::read(dir).is_some_and(|request| request.id == id) {
        let _gone = fs::remove_file(dir.join(REQUEST_FILE));
    }
}

impl RunningRestore {
    fn start(request: &RestoreRequest, config_args: &[OsString], dir: &Path) -> anyhow::Result<Self> {
        RestoreAttempts::increment(request.id, dir)?;
        let args = request.args();
        tracing::info!(?args, "Starting a restore");
        let log = create_shared(&dir.join(OUTPUT_FILE)).with_context(|| format!("cannot write in {}", dir.display()))?;
        let mut command = Command::new(regent_node::own_binary::path());
        command.arg("restore").args(config_args).arg("--beside").arg("--bound-to").arg(std::process::id().to_string());
        command.args(args).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().context("cannot start `regent restore`")?;
        Ok(Self { id: request.id, child, output: HeartbeatMonitor::of(dir.join(OUTPUT_FILE)) })
    }
}

impl Drop for RunningRestore {
    fn drop(&mut self) {
        // The restore's temporary server exits when the restore process dies.
        let _ended = self.child.kill();
        let _reaped = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use regent_core::backup::RestoreAction;
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn restore_request_fails_after_max_attempts() {
        let dir = tempfile::tempdir().expect("a directory");
        let allowed = [7, 7, 7, 7, 8].map(|id| RestoreAttempts::increment(id, dir.path()).is_ok());
        assert_eq!(allowed, [true, true, true, false, true]);
    }

    #[tokio::test]
    async fn new_restore_request_wakes_the_directory_watcher() {
        let dir = tempfile::tempdir().expect("a directory");
        let watcher = DirectoryWatch::of(dir.path());
        let to = Some(RestoreAction::Before("x --into-file=y".to_owned()));
        let request = RestoreRequest {
            id: 7,
            to,
            founding: Some("a --done".to_owned()),
            options: Default::default(),
            dry_run: true,
            system_id: String::new(),
        };
        assert_eq!(request.args(), ["--before=x --into-file=y", "--founding=a --done", "--dry-run"]);
        request.submit(dir.path()).expect("written");
        timeout(Duration::from_secs(5), watcher.changed()).await.expect("the watcher is notified");
        assert_eq!(RestoreRequest::read(dir.path()), Some(request));
        finish(7, true, dir.path());
        assert_eq!(
            (RestoreResult::outcome(dir.path(), 7), RestoreResult::outcome(dir.path(), 8), is_pending(dir.path())),
            (Some(true), None, false)
        );
    }

    #[test]
    fn new_request_clears_the_output_of_the_previous_restore() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(OUTPUT_FILE), "Nothing was changed: this was a dry run.").unwrap();
        let request = RestoreRequest {
            id: 2,
            to: Some(RestoreAction::Latest),
            founding: None,
            options: Default::default(),
            dry_run: false,
            system_id: String::new(),
        };
        request.submit(dir.path()).unwrap();
        assert_eq!(RestoreResult::output(dir.path()), "");
    }
}
