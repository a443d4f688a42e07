//! Early detection of a server crash.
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

/// `PIDFD_THREAD` of `pidfd_open(2)`, Linux 6.9: the number is that of a thread.
const THREAD: PidfdFlags = PidfdFlags::from_bits_retain(0o200);
/// `PF_EXITING` among the flags in `/proc/PID/stat`.
const EXITING: u64 = 0x4;
/// SIGKILL in the signal masks of `/proc/PID/status`.
const KILL_PENDING: u64 = 1 << 8;

/// Two threads of the server, watched.
#[derive(Debug)]
pub(super) struct Canary(pub(super) [OwnedFd; 2]);

// === impl Canary ===

impl Canary {
    /// The oldest threads beside the first. `None` where there are none (PostgreSQL, whose end is told at once), on a kernel before
    /// 6.9, and where `/proc` is not ours.
    pub(super) fn of(process: Pid) -> Option<Self> {
        if !proc_fs::is_ours() {
            return None;
        }
        let threads = fs::read_dir(proc_fs::path(process, "task")).ok()?;
        let numbers = threads.filter_map(|thread| thread.ok()?.file_name().to_str()?.parse::<i32>().ok());
        let mut others: Vec<i32> = numbers.filter(|number| *number != process.as_raw_nonzero().get()).collect();
        others.sort_unstable();
        Self::on(*others.first()?, *others.get(1)?)
    }

    fn on(one: i32, other: i32) -> Option<Self> {
        let watch = |thread: i32| rustix::process::pidfd_open(Pid::from_raw(thread)?, THREAD).ok();
        Some(Self([watch(one)?, watch(other)?]))
    }

    /// Whether one of them has ended.
    pub(super) fn is_dead(&self) -> bool {
        let [one, other] = &self.0;
        let mut fds = [PollFd::new(one, PollFlags::IN), PollFd::new(other, PollFlags::IN)];
        let now = Timespec { tv_sec: 0, tv_nsec: 0 };
        matches!(poll(&mut fds, Some(&now)), Ok(1..))
    }
}

/// Whether the process can do nothing any more but end. For an instant it shows neither sign, between taking the signal and
/// acting on it: so it is looked at again.
pub(super) fn is_dying(process: Pid) -> bool {
    has_ended(process) || is_kill_pending(process) || has_ended(process)
}

fn has_ended(process: Pid) -> bool {
    let stat = fs::read_to_string(proc_fs::path(process, "stat")).unwrap_or_default();
    // State, then five numbers, then the flags; what precedes them may hold blanks and brackets.
    let mut fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_ascii_whitespace();
    let ended = fields.next().is_none_or(|state| matches!(state, "Z" | "X"));
    let flags = fields.nth(5).and_then(|flags| flags.parse::<u64>().ok()).unwrap_or(0);
    ended || flags & EXITING != 0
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

    fn until(what: impl Fn() -> bool) -> bool {
        let end = Instant::now() + Duration::from_secs(5);
        while Instant::now() < end {
            if what() {
                return true;
            }
            std::thread::yield_now();
        }
        false
    }

    #[test]
    fn a_thread_that_ends_alone_does_not_make_its_process_a_dying_one() {
        let (mine, told) = std::sync::mpsc::channel();
        let sleeper = |gate: std::sync::mpsc::Receiver<()>| {
            let mine = mine.clone();
            std::thread::spawn(move || {
                mine.send(rustix::thread::gettid().as_raw_nonzero().get()).unwrap();
                let _opened = gate.recv();
            })
        };
        let ((keep, stays), (go, waits)) = (std::sync::mpsc::channel(), std::sync::mpsc::channel());
        let (staying, leaving) = (sleeper(stays), sleeper(waits));
        let Some(canary) = Canary::on(told.recv().unwrap(), told.recv().unwrap()) else {
            regent_testkit::skip("this kernel cannot watch a thread (Linux 6.9 can)");
            return;
        };
        assert!(!canary.is_dead());
        drop(go);
        leaving.join().unwrap();
        assert!(until(|| canary.is_dead()));
        assert!(!is_dying(rustix::process::getpid()));
        drop(keep);
        staying.join().unwrap();
    }

    #[test]
    fn a_killed_process_is_dying() {
        let mut child = Command::new("sleep").arg("100").spawn().unwrap();
        let process = Pid::from_child(&child);
        assert!(Canary::of(process).is_none(), "it has one thread");
        assert!(!is_dying(process));
        child.kill().unwrap();
        assert!(until(|| is_dying(process)));
        child.wait().unwrap();
    }
}
