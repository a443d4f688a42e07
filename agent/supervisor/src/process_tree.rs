//! Kills the process tree of the server and its jobs, and detects when it is empty.
//!
//! ```text
//!   PID 1 of a namespace or container     kill(-1): one atomic call, nothing escapes it
//!   child subreaper (fallback)            the server's process group, then repeated passes over /proc
//! ```
//!
//! In both cases every orphan becomes the supervisor's child, so the tree is empty when `wait` reports no children.

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions, WaitStatus};

use crate::proc_fs;

/// Which processes the supervisor can kill with one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KillScope {
    /// The supervisor is PID 1, so one call kills all other processes.
    Namespace,
    /// Descendants must be found through `/proc`.
    Descendants,
}

/// The result of one non-blocking `wait`.
#[derive(Debug)]
pub(crate) enum Reaped {
    /// This child has exited and was reaped.
    Child(Pid, WaitStatus),
    /// A stopped child has received SIGCONT.
    Continued,
    /// Children remain, and none has exited.
    Alive,
    /// No child is left: the tree is empty.
    Empty,
}

impl KillScope {
    /// Sends SIGKILL to all processes that need no scan of `/proc`, without allocating. `group` is the running server's process
    /// group.
    pub(crate) fn kill_fast(self, group: Option<Pid>) {
        // A failure means that there was no process to kill. `wait` detects any survivors.
        let _ = match (self, group) {
            // Process group 1 is passed as -1, which means "all but PID 1 and the caller".
            (Self::Namespace, _) => rustix::process::kill_process_group(Pid::INIT, Signal::KILL),
            (Self::Descendants, Some(group)) => rustix::process::kill_process_group(group, Signal::KILL),
            (Self::Descendants, None) => Ok(()),
        };
    }

    /// Runs one pass of SIGKILL. Returns the number of live processes found.
    pub(crate) fn kill_pass(self, group: Option<Pid>) -> usize {
        self.kill_fast(group);
        match self {
            Self::Namespace => 0,
            Self::Descendants => {
                let own = rustix::process::getpid();
                proc_fs::descendants(own).into_iter().filter(|found| !found.zombie && kill_observed(*found)).count()
            }
        }
    }

    /// Runs the code path of [`KillScope::kill_fast`] without effect, so that its pages are in memory.
    pub(crate) fn prefault(self) {
        let _ = rustix::process::test_kill_process_group(Pid::INIT);
    }
}

/// Signals every other process of the PID namespace in one atomic call. Does nothing unless the supervisor is its PID 1.
pub(crate) fn signal_namespace(signal: Signal) {
    if rustix::process::getpid().is_init() {
        // It fails only if there is no other process.
        let _ = rustix::process::kill_process_group(Pid::INIT, signal);
    }
}

/// Kills a tool while the server runs: its process group, and processes that left the group but have its marker in their
/// environment. Returns whether any process remained.
pub(crate) fn kill_marked(group: Pid, marker: &str) -> bool {
    let in_group = rustix::process::kill_process_group(group, Signal::KILL).is_ok();
    if !proc_fs::is_own_namespace() {
        return in_group;
    }
    let own = rustix::process::getpid();
    let found = proc_fs::descendants(own).into_iter().filter(|found| !found.zombie && proc_fs::has_env(found.pid, marker));
    let escaped = found.filter(|found| kill_observed(*found)).count();
    in_group || escaped > 0
}

/// Kills a process that was found in `/proc`, unless its pid has been reused.
pub(crate) fn kill_observed(process: proc_fs::ObservedProcess) -> bool {
    let Ok(pidfd) = rustix::process::pidfd_open(process.pid, PidfdFlags::empty()) else { return false };
    let current = proc_fs::observe(process.pid.as_raw_nonzero().get());
    let own = rustix::process::getpid().as_raw_nonzero().get();
    // It is the same process if its parent is unchanged, or if it was orphaned and reparented to the supervisor.
    let same = current.is_some_and(|now| now.parent == process.parent || now.parent == own);
    same && rustix::process::pidfd_send_signal(&pidfd, Signal::KILL).is_ok()
}

/// Reaps one exited child.
pub(crate) fn reap() -> Reaped {
    loop {
        match rustix::process::wait(WaitOptions::NOHANG | WaitOptions::CONTINUED) {
            Ok(Some((_, status))) if status.continued() => return Reaped::Continued,
            Ok(Some((pid, status))) => return Reaped::Child(pid, status),
            Err(Errno::CHILD) => return Reaped::Empty,
            Err(Errno::INTR) => {}
            Ok(None) | Err(_) => return Reaped::Alive,
        }
    }
}
