//! CPU saturation check: whether the server's threads are waiting for a CPU. A hung server has no runnable threads.
//!
//! The supervisor competes for the same CPUs, and lease renewals wait during the check. So the check stops reading `/proc` as
//! soon as it has found enough runnable threads.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use regent_sys::fs;
use rustix::process::Pid;

use crate::proc_fs;

/// Runnable threads per CPU that count as saturation.
const RUNNABLE_PER_CPU: usize = 4;
/// The lowest threshold on any number of CPUs, because a hung server may have a few spinning threads.
const MIN_RUNNABLE: usize = 8;
/// The maximum number of tasks to inspect.
const MAX_TASKS: usize = 10_000;

/// The most tasks whose wait for a CPU is measured.
const TIMED_TASKS: usize = 128;

/// Measures how long the server's tasks wait for a CPU. That shows busy neighbours, which few runnable threads do not.
#[derive(Debug, Default)]
pub(crate) struct CpuWait {
    /// Each task's total wait in nanoseconds, at the last call.
    before: Option<(Instant, BTreeMap<PathBuf, u64>)>,
}

impl CpuWait {
    /// Whether the waits since the last call add up to half of that time.
    pub(crate) fn is_long(&mut self, server: Pid) -> bool {
        let read = |task: PathBuf| {
            let waited = fs::read_to_string(task.join("schedstat")).ok()?.split(' ').nth(1)?.parse().ok()?;
            Some((task, waited))
        };
        let waits: BTreeMap<PathBuf, u64> = tasks(server).take(TIMED_TASKS).filter_map(read).collect();
        let is_long = self.before.take().is_some_and(|(at, before)| {
            let added = waits.iter().filter_map(|(task, waited)| waited.checked_sub(*before.get(task)?));
            Duration::from_nanos(added.sum()) > at.elapsed() / 2
        });
        self.before = Some((Instant::now(), waits));
        is_long && proc_fs::is_own_namespace()
    }
}

/// Whether the server has too many runnable threads right now. The CPU count respects affinity and quota.
pub(crate) fn is_saturated(server: Pid) -> bool {
    if !proc_fs::is_own_namespace() {
        return false;
    }
    let threshold = (RUNNABLE_PER_CPU * std::thread::available_parallelism().map_or(1, usize::from)).max(MIN_RUNNABLE);
    let states = tasks(server).filter_map(|task| fs::read_to_string(task.join("stat")).ok());
    // The task's state follows the command name. That name may contain spaces and parentheses, so split at the last ") ".
    let is_runnable = |stat: &String| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('R'));
    states.filter(is_runnable).take(threshold).count() == threshold
}

/// The server's context switches so far, if none of its tasks runs or waits for a processor or a disk. The same number twice
/// means that the server did nothing in between.
pub(crate) fn idle_context_switches(server: Pid) -> Option<u64> {
    if !proc_fs::is_own_namespace() {
        return None;
    }
    let (state, switches) = activity(proc_fs::path(server, "status"))?;
    // The children of a stopped postmaster keep running, but no client can log in, so ignore the children.
    if matches!(state, 'T' | 't') {
        return Some(switches);
    }
    let all = tasks(server).filter_map(|task| activity(task.join("status")));
    all.map(|(state, switches)| (!matches!(state, 'R' | 'D')).then_some(switches)).sum()
}

/// The state letter and the context switches in a task's `status` file.
fn activity(status: impl AsRef<Path>) -> Option<(char, u64)> {
    let status = fs::read_to_string(status).ok()?;
    let field = |name| proc_fs::field(&status, name);
    let switches = field("voluntary_ctxt_switches:")?.parse().ok()?;
    Some((field("State:")?.chars().next()?, switches))
}

/// The children of `server`, the newest first, and its threads.
fn tasks(server: Pid) -> impl Iterator<Item = PathBuf> {
    let children = fs::read_to_string(proc_fs::path(server, &format!("task/{}/children", server.as_raw_nonzero())));
    let children = children.unwrap_or_default();
    let children: Vec<_> = children.split_ascii_whitespace().rev().map(|child| PathBuf::from(format!("/proc/{child}"))).collect();
    let threads = fs::read_dir(proc_fs::path(server, "task")).into_iter().flatten().flatten().map(|thread| thread.path());
    children.into_iter().chain(threads).take(MAX_TASKS)
}
