//! Runs the archiver as a child of `regent run`. It is restarted when it exits, and stops with the agent.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RESTART_DELAY: Duration = Duration::from_secs(5);
/// Time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = super::shutdown::UPLOAD_TIMEOUT.saturating_add(Duration::from_secs(3));

/// Dropping it stops the archiver.
pub struct ArchiverProcess {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl ArchiverProcess {
    pub fn start(config: &Path) -> Self {
        let (config, stop) = (config.to_owned(), Arc::new(AtomicBool::new(false)));
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                match spawn(&config) {
                    Ok(child) => watch(child, &stopped),
                    Err(error) => eprintln!("regent: cannot start `regent archive`: {error}"),
                }
                let restart_at = Instant::now() + RESTART_DELAY;
                while !stopped.load(Ordering::Relaxed) && Instant::now() < restart_at {
                    thread::sleep(POLL_INTERVAL);
                }
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for ArchiverProcess {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ended = thread.join();
        }
    }
}

fn spawn(config: &PathBuf) -> std::io::Result<Child> {
    Command::new(regent_node::own_binary::path()).arg("archive").arg("--beside").arg("--config").arg(config).spawn()
}

fn watch(mut child: Child, stopped: &AtomicBool) {
    let mut deadline = None;
    loop {
        if !matches!(child.try_wait(), Ok(None)) {
            return;
        }
        if stopped.load(Ordering::Relaxed) {
            let deadline = *deadline.get_or_insert_with(|| {
                super::base_backups::terminate(&child);
                Instant::now() + STOP_TIMEOUT
            });
            if Instant::now() > deadline {
                let _killed = child.kill();
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}
