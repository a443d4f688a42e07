//! Restarts a process when it exits, as the kubelet restarts a container. Fault injection can pause the restarts.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

#[derive(Clone, Debug)]
pub(crate) struct ProcessSpec {
    /// Program and arguments.
    pub(crate) command: Vec<OsString>,
    /// Added to the environment.
    pub(crate) env: Vec<(String, String)>,
    /// Standard output and error are appended here.
    pub(crate) log: PathBuf,
    /// Delay before a restart.
    pub(crate) restart_delay: Duration,
    /// Do not start the process until [`Restarter::resume_restarts`] is called.
    pub(crate) manual_start: bool,
}

/// Keeps one process running.
pub(crate) struct Restarter {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

struct Shared {
    name: String,
    spec: ProcessSpec,
    /// Replacements for binaries and other paths in the command.
    overrides: Mutex<BTreeMap<PathBuf, PathBuf>>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    pause: RestartPause,
    stopped: bool,
    running: Option<RunningProcess>,
    start_count: u32,
}

/// Identifies one run of the process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunId(u32);

struct RunningProcess {
    pid: i32,
    pidfd: OwnedFd,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum RestartPause {
    #[default]
    Off,
    Until(Instant),
    Indefinite,
}

impl Restarter {
    /// Starts the thread that runs the process.
    pub(crate) fn start(name: String, spec: ProcessSpec) -> Result<Self> {
        let state =
            State { pause: if spec.manual_start { RestartPause::Indefinite } else { RestartPause::Off }, ..State::default() };
        let shared =
            Arc::new(Shared { name, spec, overrides: Mutex::default(), state: Mutex::new(state), changed: Condvar::new() });
        let worker = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name(format!("keep {}", shared.name))
            .spawn(move || worker.restart_loop())
            .context("start a restarter thread")?;
        Ok(Self { shared, thread: Mutex::new(Some(thread)) })
    }

    pub(crate) fn name(&self) -> &str {
        &self.shared.name
    }

    pub(crate) fn pid(&self) -> Option<i32> {
        self.shared.lock().running.as_ref().map(|running| running.pid)
    }

    pub(crate) fn start_count(&self) -> u32 {
        self.shared.lock().start_count
    }

    /// Sends a signal. Returns `false` if the process is not running.
    pub(crate) fn signal(&self, signal: Signal) -> Result<bool> {
        match &self.shared.lock().running {
            Some(running) => send_signal(&running.pidfd, signal).with_context(|| format!("signal {}", self.shared.name)),
            None => Ok(false),
        }
    }

    /// Pauses restarts for `duration`, or until resumed. A running process continues. Returns the ID of its run, for
    /// [`Self::wait_exited`].
    pub(crate) fn pause_restarts(&self, duration: Option<Duration>) -> RunId {
        let mut state = self.shared.lock();
        state.pause = duration.map_or(RestartPause::Indefinite, |duration| RestartPause::Until(Instant::now() + duration));
        self.shared.changed.notify_all();
        RunId(state.start_count)
    }

    pub(crate) fn resume_restarts(&self) {
        self.shared.lock().pause = RestartPause::Off;
        self.shared.changed.notify_all();
    }

    /// Replaces `old` by `new` in the command from the next start on. `old` may itself be a replacement.
    pub(crate) fn override_path(&self, old: &Path, new: &Path) {
        let mut overrides = self.overrides();
        overrides.values_mut().filter(|path| *path == old).for_each(|path| new.clone_into(path));
        overrides.insert(old.to_owned(), new.to_owned());
    }

    /// Returns the replacement of `path`, or `path` itself.
    pub(crate) fn resolve_path(&self, path: &Path) -> PathBuf {
        self.overrides().get(path).cloned().unwrap_or_else(|| path.to_owned())
    }

    fn overrides(&self) -> MutexGuard<'_, BTreeMap<PathBuf, PathBuf>> {
        self.shared.overrides.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until this run has exited. The next one may already have started.
    pub(crate) fn wait_exited(&self, run: RunId, max_wait: Duration) -> Result<()> {
        let (state, timeout) = self
            .shared
            .changed
            .wait_timeout_while(self.shared.lock(), max_wait, |state| state.running.is_some() && state.start_count == run.0)
            .unwrap_or_else(PoisonError::into_inner);
        drop(state);
        if timeout.timed_out() {
            bail!("{} still runs after {max_wait:?}", self.shared.name);
        }
        Ok(())
    }

    /// Kills the process and stops restarting it. The caller must kill its descendants.
    pub(crate) fn shut_down(&self) {
        {
            let mut state = self.shared.lock();
            state.stopped = true;
            if let Some(running) = &state.running {
                let _already_gone = send_signal(&running.pidfd, Signal::KILL);
            }
        }
        self.shared.changed.notify_all();
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread {
            let _joined = thread.join();
        }
    }
}

impl Drop for Restarter {
    fn drop(&mut self) {
        self.shut_down();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the process, and restarts it after each exit until shutdown. The kernel sends the parent-death signal when the
    /// thread that spawned the child exits, so this thread must outlive the child.
    fn restart_loop(&self) {
        while self.wait_until_unpaused() {
            match self.spawn() {
                Ok(mut child) => {
                    let status = child.wait();
                    self.lock().running = None;
                    self.changed.notify_all();
                    match status {
                        Ok(status) => self.log(&format!("ended: {status}")),
                        Err(error) => self.log(&format!("cannot be waited for: {error}")),
                    }
                }
                Err(error) => self.log(&format!("cannot be started: {error:#}")),
            }
            let state = self.lock();
            drop(self.changed.wait_timeout_while(state, self.spec.restart_delay, |state| !state.stopped));
        }
    }

    /// Waits until the process may be started. Returns `false` after shutdown.
    fn wait_until_unpaused(&self) -> bool {
        let mut state = self.lock();
        loop {
            if state.stopped {
                return false;
            }
            let remaining = match state.pause {
                RestartPause::Off => return true,
                RestartPause::Indefinite => Duration::from_secs(3600),
                RestartPause::Until(at) => at.saturating_duration_since(Instant::now()),
            };
            if remaining.is_zero() {
                state.pause = RestartPause::Off;
                return true;
            }
            state = self.changed.wait_timeout(state, remaining).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn command(&self) -> Vec<OsString> {
        let mut command = self.spec.command.clone();
        let overrides = self.overrides.lock().unwrap_or_else(PoisonError::into_inner);
        for arg in &mut command {
            if let Some(replacement) = overrides.get(Path::new(arg)) {
                *arg = replacement.into();
            }
        }
        command
    }

    fn spawn(&self) -> Result<Child> {
        let log = OpenOptions::new().create(true).append(true).open(&self.spec.log).context("open its log")?;
        let command = self.command();
        let (program, args) = command.split_first().context("it has no command")?;
        let mut command = Command::new(program);
        command.args(args).envs(self.spec.env.iter().map(|(key, value)| (key, value)));
        command.stdin(Stdio::null()).stdout(log.try_clone().context("share its log")?).stderr(log);
        // Spawn while holding the lock, so that `shut_down` either sees the child or prevents its start.
        let mut state = self.lock();
        if state.stopped {
            bail!("the cluster ends");
        }
        let mut child = command.spawn().with_context(|| format!("run {}", program.to_string_lossy()))?;
        let pid = Pid::from_child(&child);
        match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(fd) => state.running = Some(RunningProcess { pid: pid.as_raw_nonzero().get(), pidfd: fd }),
            Err(error) => {
                child.kill().context("kill a child without a handle")?;
                child.wait().context("reap a child without a handle")?;
                return Err(error).context("open a handle of the child");
            }
        }
        state.start_count += 1;
        drop(state);
        self.changed.notify_all();
        self.log(&format!("started as {}", pid.as_raw_nonzero()));
        Ok(child)
    }

    /// Appends a line to the process's log.
    fn log(&self, text: &str) {
        let line = format!("{} ==== {} {text}\n", jiff::Timestamp::now(), self.name);
        if let Ok(mut file) = OpenOptions::new().create(true).append(true).open(&self.spec.log) {
            let _best_effort = file.write_all(line.as_bytes());
        }
    }
}

/// Signals a process through its pidfd. Returns `false` if it has exited.
pub(crate) fn send_signal(fd: &OwnedFd, signal: Signal) -> Result<bool> {
    match pidfd_send_signal(fd, signal) {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::SRCH) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_sleep_process(dir: &std::path::Path) -> Restarter {
        let spec = ProcessSpec {
            command: vec!["sleep".into(), "600".into()],
            env: Vec::new(),
            log: dir.join("sleep.log"),
            restart_delay: Duration::from_millis(20),
            manual_start: false,
        };
        Restarter::start("sleeper".into(), spec).expect("start")
    }

    fn wait_for(what: &str, mut accept: impl FnMut() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(10);
        while !accept() {
            regent_testkit::assert_in_time!(Instant::now() < deadline, "no {what} within 10 s");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn a_killed_process_is_started_again() {
        let dir = tempfile::tempdir().expect("directory");
        let restarter = start_sleep_process(dir.path());
        wait_for("first start", || restarter.pid().is_some());
        assert!(restarter.signal(Signal::KILL).expect("signal"));
        wait_for("second start", || restarter.start_count() == 2 && restarter.pid().is_some());
        restarter.shut_down();
        assert_eq!(restarter.pid(), None);
    }

    #[test]
    fn killed_process_stays_down_while_restarts_are_paused() {
        let dir = tempfile::tempdir().expect("directory");
        let restarter = start_sleep_process(dir.path());
        wait_for("first start", || restarter.pid().is_some());
        let run = restarter.pause_restarts(None);
        restarter.signal(Signal::KILL).expect("signal");
        restarter.wait_exited(run, Duration::from_secs(10)).expect("down");
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(restarter.start_count(), 1);
        restarter.resume_restarts();
        wait_for("second start", || restarter.start_count() == 2);
        restarter.shut_down();
    }

    #[test]
    fn process_restarts_when_a_timed_pause_expires() {
        let dir = tempfile::tempdir().expect("directory");
        let restarter = start_sleep_process(dir.path());
        wait_for("first start", || restarter.pid().is_some());
        restarter.pause_restarts(Some(Duration::from_millis(200)));
        restarter.signal(Signal::KILL).expect("signal");
        wait_for("second start", || restarter.start_count() == 2);
        restarter.shut_down();
    }

    #[test]
    fn wait_exited_returns_even_if_the_process_has_already_restarted() {
        let dir = tempfile::tempdir().expect("directory");
        let restarter = start_sleep_process(dir.path());
        wait_for("first start", || restarter.pid().is_some());
        let run = restarter.pause_restarts(Some(Duration::ZERO));
        restarter.signal(Signal::KILL).expect("signal");
        wait_for("second start", || restarter.start_count() == 2 && restarter.pid().is_some());
        restarter.wait_exited(run, Duration::ZERO).expect("the first run is over");
        restarter.shut_down();
    }
}
