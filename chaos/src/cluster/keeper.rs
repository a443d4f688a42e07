//! Keeps one process alive, as the kubelet keeps a container: starts it again when it ended, unless a fault holds it down.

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

/// What to run.
#[derive(Clone, Debug)]
pub(crate) struct Recipe {
    /// Program and arguments.
    pub(crate) command: Vec<OsString>,
    /// Added to the environment.
    pub(crate) env: Vec<(String, String)>,
    /// Standard output and error are appended here.
    pub(crate) log: PathBuf,
    /// Pause before it is started again.
    pub(crate) backoff: Duration,
    /// It is started only when it is released.
    pub(crate) idle: bool,
}

/// One process that is kept alive.
pub(crate) struct Keeper {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

struct Shared {
    name: String,
    recipe: Recipe,
    /// What stands in the command for programs of the recipe, and for paths that it names.
    others: Mutex<BTreeMap<PathBuf, PathBuf>>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    held: Held,
    over: bool,
    running: Option<Running>,
    starts: u32,
}

/// One run of the process, by its number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run(u32);

struct Running {
    pid: i32,
    fd: OwnedFd,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Held {
    #[default]
    No,
    Until(Instant),
    ForGood,
}

// === impl Keeper ===

impl Keeper {
    /// Starts the process and its keeper.
    pub(crate) fn start(name: String, recipe: Recipe) -> Result<Self> {
        let state = State { held: if recipe.idle { Held::ForGood } else { Held::No }, ..State::default() };
        let shared =
            Arc::new(Shared { name, recipe, others: Mutex::default(), state: Mutex::new(state), changed: Condvar::new() });
        let mine = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name(format!("keep {}", shared.name))
            .spawn(move || mine.keep())
            .context("start a keeper's thread")?;
        Ok(Self { shared, thread: Mutex::new(Some(thread)) })
    }

    pub(crate) fn name(&self) -> &str {
        &self.shared.name
    }

    /// The running process.
    pub(crate) fn pid(&self) -> Option<i32> {
        self.shared.lock().running.as_ref().map(|running| running.pid)
    }

    /// How often it was started.
    pub(crate) fn starts(&self) -> u32 {
        self.shared.lock().starts
    }

    /// Sends a signal; false when nothing runs.
    pub(crate) fn signal(&self, signal: Signal) -> Result<bool> {
        match &self.shared.lock().running {
            Some(running) => send(&running.fd, signal).with_context(|| format!("signal {}", self.shared.name)),
            None => Ok(false),
        }
    }

    /// Does not start it again, before `time` is over if one is given; what runs goes on. Returns the run, for [`Self::wait_ended`].
    pub(crate) fn hold(&self, time: Option<Duration>) -> Run {
        let mut state = self.shared.lock();
        state.held = time.map_or(Held::ForGood, |time| Held::Until(Instant::now() + time));
        self.shared.changed.notify_all();
        Run(state.starts)
    }

    /// Starts it again.
    pub(crate) fn release(&self) {
        self.shared.lock().held = Held::No;
        self.shared.changed.notify_all();
    }

    /// From the next start on, `other` stands wherever the command names `program`, or has it by now.
    pub(crate) fn replace(&self, program: &Path, other: &Path) {
        let mut others = self.others();
        others.values_mut().filter(|one| *one == program).for_each(|one| other.clone_into(one));
        others.insert(program.to_owned(), other.to_owned());
    }

    /// What runs where the command names `program`.
    pub(crate) fn in_place_of(&self, program: &Path) -> PathBuf {
        self.others().get(program).cloned().unwrap_or_else(|| program.to_owned())
    }

    fn others(&self) -> MutexGuard<'_, BTreeMap<PathBuf, PathBuf>> {
        self.shared.others.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until this run has ended. By then the next one may have begun.
    pub(crate) fn wait_ended(&self, run: Run, deadline: Duration) -> Result<()> {
        let (state, timeout) = self
            .shared
            .changed
            .wait_timeout_while(self.shared.lock(), deadline, |state| state.running.is_some() && state.starts == run.0)
            .unwrap_or_else(PoisonError::into_inner);
        drop(state);
        if timeout.timed_out() {
            bail!("{} still runs after {deadline:?}", self.shared.name);
        }
        Ok(())
    }

    /// Ends it for good. What it started itself is the caller's to find.
    pub(crate) fn finish(&self) {
        {
            let mut state = self.shared.lock();
            state.over = true;
            if let Some(running) = &state.running {
                let _already_gone = send(&running.fd, Signal::KILL);
            }
        }
        self.shared.changed.notify_all();
        let thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(thread) = thread {
            let _it_has_logged = thread.join();
        }
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.finish();
    }
}

// === impl Shared ===

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The keeper's thread. The child's parent-death signal hangs on this thread: it lives as long as the child.
    fn keep(&self) {
        while self.wait_for_turn() {
            match self.spawn() {
                Ok(mut child) => {
                    let status = child.wait();
                    self.lock().running = None;
                    self.changed.notify_all();
                    match status {
                        Ok(status) => self.note(&format!("ended: {status}")),
                        Err(error) => self.note(&format!("cannot be waited for: {error}")),
                    }
                }
                Err(error) => self.note(&format!("cannot be started: {error:#}")),
            }
            let state = self.lock();
            drop(self.changed.wait_timeout_while(state, self.recipe.backoff, |state| !state.over));
        }
    }

    /// Waits until the process may be started; false when it is over.
    fn wait_for_turn(&self) -> bool {
        let mut state = self.lock();
        loop {
            if state.over {
                return false;
            }
            let left = match state.held {
                Held::No => return true,
                Held::ForGood => Duration::from_secs(3600),
                Held::Until(at) => at.saturating_duration_since(Instant::now()),
            };
            if left.is_zero() {
                state.held = Held::No;
                return true;
            }
            state = self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn command(&self) -> Vec<OsString> {
        let mut command = self.recipe.command.clone();
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        for word in &mut command {
            if let Some(other) = others.get(Path::new(word)) {
                *word = other.into();
            }
        }
        command
    }

    fn spawn(&self) -> Result<Child> {
        let log = OpenOptions::new().create(true).append(true).open(&self.recipe.log).context("open its log")?;
        let command = self.command();
        let (program, args) = command.split_first().context("it has no command")?;
        let mut command = Command::new(program);
        command.args(args).envs(self.recipe.env.iter().map(|(key, value)| (key, value)));
        command.stdin(Stdio::null()).stdout(log.try_clone().context("share its log")?).stderr(log);
        // Under the lock, so that `finish` either sees the child or keeps it from being started.
        let mut state = self.lock();
        if state.over {
            bail!("the cluster ends");
        }
        let mut child = command.spawn().with_context(|| format!("run {}", program.to_string_lossy()))?;
        let pid = Pid::from_child(&child);
        match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(fd) => state.running = Some(Running { pid: pid.as_raw_nonzero().get(), fd }),
            Err(error) => {
                child.kill().context("kill a child without a handle")?;
                child.wait().context("reap a child without a handle")?;
                return Err(error).context("open a handle of the child");
            }
        }
        state.starts += 1;
        drop(state);
        self.changed.notify_all();
        self.note(&format!("started as {}", pid.as_raw_nonzero()));
        Ok(child)
    }

    /// A line of the keeper's own in the process's log.
    fn note(&self, text: &str) {
        let line = format!("{} ==== {} {text}\n", jiff::Timestamp::now(), self.name);
        if let Ok(mut file) = OpenOptions::new().create(true).append(true).open(&self.recipe.log) {
            let _a_note_only = file.write_all(line.as_bytes());
        }
    }
}

/// Sends a signal to exactly this process; false when it is gone.
pub(crate) fn send(fd: &OwnedFd, signal: Signal) -> Result<bool> {
    match pidfd_send_signal(fd, signal) {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::SRCH) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sleeper(dir: &std::path::Path) -> Keeper {
        let recipe = Recipe {
            command: vec!["sleep".into(), "600".into()],
            env: Vec::new(),
            log: dir.join("sleep.log"),
            backoff: Duration::from_millis(20),
            idle: false,
        };
        Keeper::start("sleeper".into(), recipe).expect("start")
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
        let keeper = sleeper(dir.path());
        wait_for("first start", || keeper.pid().is_some());
        assert!(keeper.signal(Signal::KILL).expect("signal"));
        wait_for("second start", || keeper.starts() == 2 && keeper.pid().is_some());
        keeper.finish();
        assert_eq!(keeper.pid(), None);
    }

    #[test]
    fn a_held_process_stays_down_until_it_is_released() {
        let dir = tempfile::tempdir().expect("directory");
        let keeper = sleeper(dir.path());
        wait_for("first start", || keeper.pid().is_some());
        let run = keeper.hold(None);
        keeper.signal(Signal::KILL).expect("signal");
        keeper.wait_ended(run, Duration::from_secs(10)).expect("down");
        std::thread::sleep(Duration::from_millis(100));
        assert_eq!(keeper.starts(), 1);
        keeper.release();
        wait_for("second start", || keeper.starts() == 2);
        keeper.finish();
    }

    #[test]
    fn a_hold_ends_by_itself_when_its_time_is_over() {
        let dir = tempfile::tempdir().expect("directory");
        let keeper = sleeper(dir.path());
        wait_for("first start", || keeper.pid().is_some());
        keeper.hold(Some(Duration::from_millis(200)));
        keeper.signal(Signal::KILL).expect("signal");
        wait_for("second start", || keeper.starts() == 2);
        keeper.finish();
    }

    #[test]
    fn a_run_has_ended_though_the_next_one_has_begun() {
        let dir = tempfile::tempdir().expect("directory");
        let keeper = sleeper(dir.path());
        wait_for("first start", || keeper.pid().is_some());
        let run = keeper.hold(Some(Duration::ZERO));
        keeper.signal(Signal::KILL).expect("signal");
        wait_for("second start", || keeper.starts() == 2 && keeper.pid().is_some());
        keeper.wait_ended(run, Duration::ZERO).expect("the first run is over");
        keeper.finish();
    }
}
