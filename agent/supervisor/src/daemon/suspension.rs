//! Verifies that a suspended server has really stopped. Otherwise the dead-man's switch kills it.

use regent_sys::fs;
use rustix::process::{Pid, getpid};

use super::Daemon;
use crate::proc_fs;
use crate::process_tree::KillScope;

impl Daemon {
    /// Whether the supervisor can suspend the server. It must be PID 1, to stop all processes atomically. It also needs the
    /// `/proc` of its own PID namespace, to verify that they have stopped.
    pub(super) fn can_suspend(&self) -> bool {
        self.setup.kill_scope == KillScope::Namespace && proc_fs::is_own_namespace()
    }

    pub(super) fn is_suspending(&self) -> bool {
        self.switch.state().suspension.is_some_and(|suspension| !suspension.confirmed)
    }

    pub(super) fn confirm_suspension(&self) {
        if self.is_suspending() && proc_fs::descendants(getpid()).iter().all(|process| has_stopped(process.pid)) {
            self.switch.confirm_suspension();
            self.log.info("suspended the server until its lease is renewed");
        }
    }
}

/// Whether a process that was sent SIGSTOP can run no more user code.
///
/// The kernel gives the signal to one thread, which then stops the other threads. They keep running while that thread waits for a
/// disk, so the process must show the stopped state. A single-threaded process needs no such check, because it stops as soon as
/// its wait ends.
fn has_stopped(pid: Pid) -> bool {
    let Ok(status) = fs::read_to_string(proc_fs::path(pid, "status")) else { return false };
    let field = |name| proc_fs::field(&status, name);
    field("Threads:") == Some("1") || field("State:").is_some_and(|state| state.starts_with('T'))
}
