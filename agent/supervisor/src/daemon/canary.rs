//! Early detection of a server crash, by watching two of its threads (the canary).
//!
//! The kernel reports a process exit only after freeing its memory and cancelling its asynchronous I/O: 15 to 60 ms for a
//! database. All threads but the last, which cleans up, exit in the first millisecond. So two threads are watched. When one
//! exits, the process is checked, because a thread can also exit alone.
//!
//! This is only a hint that lets agents start early. It is never taken as proof that the server has exited.

use std::os::fd::OwnedFd;

use regent_sys::fs;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags};

use crate::proc_fs;

/// `PIDFD_THREAD` of `pidfd_open(2)`, Linux 6.9: the id refers to a thread.
const PIDFD_THREAD: PidfdFlags = PidfdFlags::from_bits_retain(0o200);
/// `PF_EXITING` among the flags in `/proc/PID/stat`.
const PF_EXITING: u64 = 0x4;
/// SIGKILL in the signal masks of `/proc/PID/status`.
const KILL_PENDING: u64 = 1 << 8;

/// The pidfds of two of the server's threads.
#[derive(Debug)]
pub(super) struct Canary(pub(super) [OwnedFd; 2]);

impl Canary {
    /// Watches the two oldest threads after the main one. `None` if there are none (PostgreSQL, whose exit is reported at once),
    /// before Linux 6.9, or if `/proc` belongs to another PID namespace.
    pub(super) fn of(process: Pid) -> Option<Self> {
        if !proc_fs::is_own_namespace() {
            return None;
        }
        let threads = fs::read_dir(proc_fs::path(process, "task")).ok()?;
        let tids = threads.filter_map(|thread| thread.ok()?.file_name().to_str()?.parse::<i32>().ok());
        let mut others: Vec<i32> = tids.filter(|tid| *tid != process.as_raw_nonzero().get()).collect();
        others.sort_unstable();
        Self::on_threads(*others.first()?, *others.get(1)?)
    }

    fn on_threads(one: i32, other: i32) -> Option<Self> {
        let watch = |thread: i32| rustix::process::pidfd_open(Pid::from_raw(thread)?, PIDFD_THREAD).ok();
        Some(Self([watch(one)?, watch(other)?]))
    }

    /// Whether either thread has exited.
    pub(super) fn is_dead(&self) -> bool {
        let [one, other] = &self.0;
        let mut fds = [PollFd::new(one, PollFlags::IN), PollFd::new(other, PollFlags::IN)];
        let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
        matches!(poll(&mut fds, Some(&no_wait)), Ok(1..))
    }
}

/// Whether the process is certain to exit. Between dequeuing SIGKILL and acting on it, a process shows neither the pending signal
/// nor the exiting flag, so the flag is checked twice.
pub(super) fn is_dying(process: Pid) -> bool {
    is_exiting(process) || is_kill_pending(process) || is_exiting(process)
}

fn is_exiting(process: Pid) -> bool {
    let stat = fs::read_to_string(proc_fs::path(process, "stat")).unwrap_or_default();
    // The state, five numbers, then the flags. The command name before them may contain spaces and parentheses.
    let mut fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_ascii_whitespace();
    let ended = fields.next().is_none_or(|state| matches!(state, "Z" | "X"));
    let flags = fields.nth(5).and_then(|flags| flags.parse::<u64>().ok()).unwrap_or(0);
    ended || flags & PF_EXITING != 0
}

fn is_kill_pending(process: Pid) -> bool {
    let status = fs::read_to_string(proc_fs::path(process, "status")).unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigPnd:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & KILL_PENDING != 0)
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::{Duration, Instant};

    use super::*;

    fn eventually(condition: impl Fn() -> bool) -> bool {
        let end = Instant::now() + Duration::from_secs(5);
        while Instant::now() < end {
            if condition() {
                return true;
            }
            std::thread::yield_now();
        }
        false
    }

    #[test]
    fn exit_of_a_single_thread_does_not_count_as_a_dying_process() {
        let (sender, tids) = std::sync::mpsc::channel();
        let sleeper = |gate: std::sync::mpsc::Receiver<()>| {
            let sender = sender.clone();
            std::thread::spawn(move || {
                sender.send(rustix::thread::gettid().as_raw_nonzero().get()).unwrap();
                let _opened = gate.recv();
            })
        };
        let ((keep, keep_gate), (go, go_gate)) = (std::sync::mpsc::channel(), std::sync::mpsc::channel());
        let (staying, leaving) = (sleeper(keep_gate), sleeper(go_gate));
        let Some(canary) = Canary::on_threads(tids.recv().unwrap(), tids.recv().unwrap()) else {
            regent_testkit::skip("this kernel cannot watch a thread (Linux 6.9 can)");
            return;
        };
        assert!(!canary.is_dead());
        drop(go);
        leaving.join().unwrap();
        assert!(eventually(|| canary.is_dead()));
        assert!(!is_dying(rustix::process::getpid()));
        drop(keep);
        staying.join().unwrap();
    }

    #[test]
    fn killed_process_is_detected_as_dying_before_it_is_reaped() {
        let mut child = Command::new("sleep").arg("100").spawn().unwrap();
        let process = Pid::from_child(&child);
        assert!(Canary::of(process).is_none(), "a single-threaded process has no canary");
        assert!(!is_dying(process));
        child.kill().unwrap();
        assert!(eventually(|| is_dying(process)));
        child.wait().unwrap();
    }
}
