//! Teardown: removes every process, file and mount of a cluster.
//!
//! It runs once, on drop, on a signal or on an aborting panic. After a SIGKILL, the next run that takes the same slot (a reserved
//! port range and directory) calls [`remove`] with the resources recorded there.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail};
use rustix::process::Signal;

use super::processes::{self, Process};
use super::restarter::Restarter;
use super::slot::{Resources, Slot};
use super::{disk, network};

/// Time for processes to exit after SIGKILL. It only guards against a hang, and is long because a killed process that waits for a
/// slow disk exits late.
const KILL_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Teardown {
    resources: Resources,
    /// `None` after the teardown.
    slot: Mutex<Option<Slot>>,
    restarters: OnceLock<Vec<Restarter>>,
    keep_files: AtomicBool,
}

impl Teardown {
    /// Records the resources before any is created, and installs the cleanup on signals.
    pub(crate) fn prepare(mut slot: Slot, resources: Resources, keep: bool) -> Result<Arc<Self>> {
        slot.write_resources(Some(&resources))?;
        let teardown = Arc::new(Self {
            resources,
            slot: Mutex::new(Some(slot)),
            restarters: OnceLock::new(),
            keep_files: AtomicBool::new(keep),
        });
        install_exit_hooks();
        lock_teardown_registry().push(Arc::downgrade(&teardown));
        Ok(teardown)
    }

    /// Registers the restarters that the teardown must shut down. Only the first call has an effect.
    pub(crate) fn set_restarters(&self, restarters: Vec<Restarter>) {
        let _already_set = self.restarters.set(restarters);
    }

    pub(crate) fn restarters(&self) -> &[Restarter] {
        self.restarters.get().map_or(&[], Vec::as_slice)
    }

    pub(crate) fn keep_files(&self) {
        self.keep_files.store(true, Ordering::Relaxed);
    }

    /// Kills the processes and removes the resources. A second call does nothing.
    pub(crate) fn run(&self) -> Result<()> {
        // The lock is held throughout, so a second caller returns only after the cleanup.
        let mut slot = self.slot.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(mut owned) = slot.take() else { return Ok(()) };
        for restarter in self.restarters() {
            restarter.shut_down();
        }
        save_logs(&self.resources.base);
        let kept = self.keep_files.load(Ordering::Relaxed).then(|| kept_dir(&self.resources.base));
        if let Some(kept) = &kept {
            kill_all(&self.resources)?;
            disk::unmount_below(&self.resources.base)?;
            fs::rename(&self.resources.base, kept).with_context(|| format!("keep the files as {}", kept.display()))?;
            eprintln!("regent-chaos: files are in {}", kept.display());
        }
        remove(&self.resources)?;
        owned.write_resources(None)
    }
}

impl Drop for Teardown {
    fn drop(&mut self) {
        if let Err(error) = self.run() {
            eprintln!("regent-chaos: {error:#}");
        }
    }
}

/// Removes the recorded processes, network and files. Idempotent.
pub(crate) fn remove(resources: &Resources) -> Result<()> {
    kill_all(resources)?;
    network::remove(resources);
    disk::unmount_below(&resources.base)?;
    if resources.base.exists() {
        fs::remove_dir_all(&resources.base).with_context(|| format!("remove {}", resources.base.display()))?;
    }
    Ok(())
}

/// Kills every process of the cluster, including reparented ones.
fn kill_all(resources: &Resources) -> Result<()> {
    if resources.env_marker.is_empty() || resources.base.as_os_str().is_empty() {
        bail!("refuse to clean up with an empty resource list");
    }
    let own_pid = i32::try_from(std::process::id()).unwrap_or_default();
    let deadline = Instant::now() + KILL_TIMEOUT;
    loop {
        let alive: Vec<Process> = processes::all()
            .into_iter()
            .filter(|process| process.pid != own_pid && !process.zombie)
            .filter(|process| process.has_env(&resources.env_marker) || process.has_cwd_in(&resources.base))
            .collect();
        if alive.is_empty() {
            return Ok(());
        }
        for process in &alive {
            process.signal(Signal::KILL)?;
        }
        if Instant::now() > deadline {
            bail!("{} processes of {} survive SIGKILL: {alive:?}", alive.len(), resources.base.display());
        }
        // Poll, because these processes are not our children and cannot be waited for.
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Copies the logs to `REGENT_LOG_DIR`, for CI.
fn save_logs(base: &Path) {
    let Some(target) = std::env::var_os("REGENT_LOG_DIR").map(PathBuf::from) else { return };
    let name = kept_dir(base);
    let target = target.join(name.file_name().unwrap_or_default());
    let Ok(entries) = fs::read_dir(base.join("logs")) else { return };
    if fs::create_dir_all(&target).is_ok() {
        for entry in entries.flatten() {
            let _best_effort = fs::copy(entry.path(), target.join(entry.file_name()));
        }
    }
}

/// A unique path next to the base directory, for files that are kept after the run.
fn kept_dir(base: &Path) -> PathBuf {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let slot = base.file_name().unwrap_or_default().to_string_lossy();
    base.with_file_name(format!("kept-{slot}-{}", now.as_millis()))
}

fn lock_teardown_registry() -> std::sync::MutexGuard<'static, Vec<Weak<Teardown>>> {
    static REGISTRY: Mutex<Vec<Weak<Teardown>>> = Mutex::new(Vec::new());
    REGISTRY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Tears down all clusters of this process.
fn tear_down_all() {
    let all: Vec<Arc<Teardown>> = lock_teardown_registry().drain(..).filter_map(|weak| weak.upgrade()).collect();
    for teardown in all {
        if let Err(error) = teardown.run() {
            eprintln!("regent-chaos: {error:#}");
        }
    }
}

/// Cleans up on SIGINT, SIGTERM and SIGHUP, and on an aborting panic, which runs no destructors.
fn install_exit_hooks() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if cfg!(panic = "abort") {
            let previous_hook = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                previous_hook(panic);
                tear_down_all();
            }));
        }
        let watcher = std::thread::Builder::new().name("signals".into()).spawn(|| {
            if let Err(error) = wait_for_signal() {
                tracing::warn!(%error, "signals will not clean up");
                return;
            }
            eprintln!("\nregent-chaos: interrupted, cleaning up");
            tear_down_all();
            std::process::exit(130);
        });
        if let Err(error) = watcher {
            tracing::warn!(%error, "signals will not clean up");
        }
    });
}

fn wait_for_signal() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("create a runtime")?;
    runtime.block_on(wait_for_interrupt())
}

/// Waits for SIGINT, SIGTERM or SIGHUP.
pub(crate) async fn wait_for_interrupt() -> Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt()).context("watch SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("watch SIGTERM")?;
    // Do not watch SIGHUP if it is ignored: under `nohup`, closing the terminal must not stop the run.
    let mut hangup = if ignores_hangup() { None } else { Some(signal(SignalKind::hangup()).context("watch SIGHUP")?) };
    let hung_up = async {
        match &mut hangup {
            Some(hangup) => hangup.recv().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        _ = hung_up => {}
    }
    Ok(())
}

fn ignores_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // Bit 0 stands for signal 1, SIGHUP.
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 == 1)
}
