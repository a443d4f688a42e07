//! The process tree of server and jobs: how it is killed, how it is seen to be empty.
//!
//! ```text
//!   PID 1 of a namespace or container     kill(-1): one atomic call, nothing escapes it
//!   child subreaper (all else failed)     the server's process group, then pass after pass over /proc
//! ```
//!
//! Every process of the tree that loses its parent becomes our child, in both cases: the tree is empty when `wait` says that
//! we have no child.

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions, WaitStatus};

use crate::proc_fs;

/// How far our signals reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// We are PID 1: one call kills everything else.
    Namespace,
    /// Descendants must be looked for.
    Descendants,
}

/// What one look at the children showed.
#[derive(Debug)]
pub(crate) enum Reaped {
    /// This one has ended and is gone now.
    Child(Pid, WaitStatus),
    /// A stopped child has received SIGCONT.
    Continued,
    /// Children are left, none has ended.
    Alive,
    /// No child is left: the tree is empty.
    Empty,
}

// === impl Reach ===

impl Reach {
    /// SIGKILL for everything that can be killed without a look at `/proc`: allocates nothing. `group` is the server's process
    /// group, if it runs.
    pub(crate) fn kill_first(self, group: Option<Pid>) {
        // A failure means that there was nobody to kill; who is left is found by `wait`, not by this.
        let _ = match (self, group) {
            // The group of PID 1 is spelt -1, and that means "all but PID 1 and the caller".
            (Self::Namespace, _) => rustix::process::kill_process_group(Pid::INIT, Signal::KILL),
            (Self::Descendants, Some(group)) => rustix::process::kill_process_group(group, Signal::KILL),
            (Self::Descendants, None) => Ok(()),
        };
    }

    /// One more pass of SIGKILL. Returns how many processes it found that had not ended.
    pub(crate) fn kill_pass(self, group: Option<Pid>) -> usize {
        self.kill_first(group);
        match self {
            Self::Namespace => 0,
            Self::Descendants => {
                let own = rustix::process::getpid();
                proc_fs::descendants(own).into_iter().filter(|seen| !seen.zombie && kill_seen(*seen)).count()
            }
        }
    }

    /// Walks the path of [`Reach::kill_first`] without effect, so that its pages are in memory.
    pub(crate) fn rehearse(self) {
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

/// SIGKILL for a tool beside a running server: its process group, and those that left the group but carry its mark in their
/// environment. Returns whether somebody was left to kill.
pub(crate) fn kill_marked(group: Pid, mark: &str) -> bool {
    let in_group = rustix::process::kill_process_group(group, Signal::KILL).is_ok();
    if !proc_fs::is_ours() {
        return in_group;
    }
    let own = rustix::process::getpid();
    let seen = proc_fs::descendants(own).into_iter().filter(|seen| !seen.zombie && proc_fs::has_env(seen.pid, mark));
    let escaped = seen.filter(|seen| kill_seen(*seen)).count();
    in_group || escaped > 0
}

/// SIGKILL for a process that was seen in `/proc`, unless its number belongs to another one by now.
pub(crate) fn kill_seen(seen: proc_fs::ObservedProcess) -> bool {
    let Ok(pidfd) = rustix::process::pidfd_open(seen.pid, PidfdFlags::empty()) else { return false };
    let again = proc_fs::see(seen.pid.as_raw_nonzero().get());
    let own = rustix::process::getpid().as_raw_nonzero().get();
    // An orphan has become our child meanwhile.
    let same = again.is_some_and(|now| now.parent == seen.parent || now.parent == own);
    same && rustix::process::pidfd_send_signal(&pidfd, Signal::KILL).is_ok()
}

/// Takes one child that has ended.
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
