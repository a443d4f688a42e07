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
use regent_node::config::source::Source;
use regent_node::state::restore_request::{RestoreRequest, RestoreResult, SAID, WANTED};
use regent_sys::file::{create_shared, write_shared};
use regent_sys::fs;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::net::unix::pipe;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const BEGUN: &str = "restore-begun.json";
/// Each time everything is copied: a process that had too little memory so often has too little.
const BEGINS_MAX: u32 = 3;
/// Between two looks at one that runs.
const LOOK: Duration = Duration::from_millis(100);
/// Lets the temporary server of a killed restore exit.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A wish is seen at once, and after this where the volume tells nothing of its files.
const LOOK_ANYWAY: Duration = Duration::from_secs(10);

/// How often a wish was begun. Not in its own file: the agent may write another wish there in the same moment.
#[derive(Serialize, Deserialize)]
struct RestoreAttempts {
    /// Of the wish.
    id: u64,
    times: u32,
}

/// Ends with this.
pub(super) struct Serving(JoinHandle<()>);

/// A restore that runs; dropped, it ends.
struct Running {
    id: u64,
    child: Child,
}

/// Files of a folder that were written.
struct DirectoryWatch(Option<pipe::Receiver>);

/// Whether one is wanted that has not ended.
pub(super) fn is_under_way(home: &Path) -> bool {
    home.join(WANTED).exists()
}

// === impl RestoreAttempts ===

impl RestoreAttempts {
    /// Counts one more beginning, unless there were enough. Blocks.
    fn again(id: u64, home: &Path) -> anyhow::Result<()> {
        let path = home.join(BEGUN);
        let known = fs::read(&path).ok().and_then(|text| serde_json::from_slice::<Self>(&text).ok());
        let times = known.filter(|known| known.id == id).map_or(0, |known| known.times);
        ensure!(times < BEGINS_MAX, "`regent archive` was killed in each of {times} attempts: give it more memory, and retry");
        let text = serde_json::to_vec(&Self { id, times: times + 1 })?;
        write_shared(&path, &text).with_context(|| format!("cannot write {}", path.display()))
    }
}

// === impl Serving ===

impl Serving {
    pub(super) fn start(source: &Source, home: &Path) -> Self {
        Self(tokio::spawn(serve(source.words(), home.to_owned())))
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn serve(words: Vec<OsString>, home: PathBuf) {
    let news = DirectoryWatch::of(&home);
    let mut running: Option<Running> = None;
    loop {
        let wanted = RestoreRequest::read(&home);
        if let Some(wanted) = wanted.filter(|wanted| running.as_ref().is_none_or(|running| running.id != wanted.id)) {
            drop(running.take());
            match Running::start(&wanted, &words, &home) {
                Ok(begun) => running = Some(begun),
                Err(error) => {
                    tracing::error!(error = format!("{error:#}"), "Cannot start the restore");
                    let _unsaid = create_shared(&home.join(SAID)).and_then(|mut said| write!(said, "{error:#}"));
                    end(wanted.id, false, &home);
                }
            }
        }
        let Some(run) = &mut running else {
            news.comes().await;
            continue;
        };
        match run.child.try_wait() {
            Ok(None) => sleep(LOOK).await,
            // Its last line of output is no error message, and the archiver may be killed next.
            Ok(Some(status)) if status.signal() == Some(Signal::KILL.as_raw()) => {
                tracing::warn!("The restore was killed");
                running = None;
                sleep(RETRY_PAUSE).await;
            }
            ended => {
                let good = ended.ok().flatten().is_some_and(|status| status.success());
                tracing::info!(good, "Restore ended");
                end(run.id, good, &home);
                running = None;
            }
        }
    }
}

/// The wish goes last: without the answer it is done again.
fn end(id: u64, good: bool, home: &Path) {
    RestoreResult::write(id, good, home);
    if RestoreRequest::read(home).is_some_and(|wanted| wanted.id == id) {
        let _gone = fs::remove_file(home.join(WANTED));
    }
}

// === impl Running ===

impl Running {
    fn start(wanted: &RestoreRequest, words: &[OsString], home: &Path) -> anyhow::Result<Self> {
        RestoreAttempts::again(wanted.id, home)?;
        let args = wanted.args();
        tracing::info!(?args, "Starting a restore");
        let said = create_shared(&home.join(SAID)).with_context(|| format!("cannot write in {}", home.display()))?;
        let mut command = Command::new(regent_node::own_binary::path());
        command.arg("restore").args(words).arg("--beside").arg("--bound-to").arg(std::process::id().to_string());
        command.args(args).stdin(Stdio::null()).stdout(said.try_clone()?).stderr(said);
        Ok(Self { id: wanted.id, child: command.spawn().context("cannot start `regent restore`")? })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Its server is bound to it.
        let _ended = self.child.kill();
        let _reaped = self.child.wait();
    }
}

// === impl DirectoryWatch ===

impl DirectoryWatch {
    fn of(folder: &Path) -> Self {
        let watch = || -> std::io::Result<pipe::Receiver> {
            let watch = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
            inotify::add_watch(&watch, folder, WatchFlags::MOVED_TO)?;
            // It is read as a pipe is.
            pipe::Receiver::from_owned_fd_unchecked(watch)
        };
        Self(watch().inspect_err(|error| tracing::debug!(%error, "Falling back to polling for restore requests")).ok())
    }

    /// Something was written, or it may have been.
    async fn comes(&self) {
        let Some(watch) = &self.0 else { return sleep(LOOK_ANYWAY / 10).await };
        if let Ok(Ok(())) = timeout(LOOK_ANYWAY, watch.readable()).await {
            while watch.try_read(&mut [0; 4096]).is_ok_and(|read| read > 0) {}
        }
    }
}

#[cfg(test)]
mod tests {
    use regent_core::backup::RestoreWish;

    use super::*;

    #[test]
    fn a_wish_whose_process_is_killed_each_time_is_given_up() {
        let home = tempfile::tempdir().expect("a directory");
        let begins = [7, 7, 7, 7, 8].map(|id| RestoreAttempts::again(id, home.path()).is_ok());
        assert_eq!(begins, [true, true, true, false, true]);
    }

    #[tokio::test]
    async fn a_wish_is_seen_at_once() {
        let home = tempfile::tempdir().expect("a directory");
        let news = DirectoryWatch::of(home.path());
        let to = Some(RestoreWish::Before("x --into-file=y".to_owned()));
        let wanted = RestoreRequest {
            id: 7,
            to,
            founding: Some("a --done".to_owned()),
            options: Default::default(),
            dry_run: true,
            system_id: String::new(),
        };
        assert_eq!(wanted.args(), ["--before=x --into-file=y", "--founding=a --done", "--dry-run"]);
        wanted.ask(home.path()).expect("written");
        timeout(LOOK_ANYWAY / 2, news.comes()).await.expect("told");
        assert_eq!(RestoreRequest::read(home.path()), Some(wanted));
        end(7, true, home.path());
        assert_eq!(
            (RestoreResult::of(home.path(), 7), RestoreResult::of(home.path(), 8), is_under_way(home.path())),
            (Some(true), None, false)
        );
    }

    #[test]
    fn a_new_request_does_not_show_the_output_of_the_last() {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join(SAID), "Nothing was changed: this was a dry run.").unwrap();
        let wanted = RestoreRequest {
            id: 2,
            to: Some(RestoreWish::Latest),
            founding: None,
            options: Default::default(),
            dry_run: false,
            system_id: String::new(),
        };
        wanted.ask(home.path()).unwrap();
        assert_eq!(RestoreResult::said(home.path()), "");
    }
}
