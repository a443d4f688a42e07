//! CPU saturation check: whether the server's threads are waiting for a CPU. A hung server has no runnable threads.
//!
//! The supervisor competes for the same CPUs, and lease renewals wait during the check. So under saturation it reads only a few
//! small files.

use std::path::{Path, PathBuf};

use regent_sys::fs;
use rustix::process::Pid;

use crate::proc_fs;

/// So many threads for each processor are a crowd.
const EACH: usize = 4;
/// Fewer are none, however few the processors: a server that hangs may have some that spin.
const LEAST: usize = 8;
/// No more are looked at.
const LOOKED_AT: usize = 10_000;

/// At this instant. Processors are those that affinity and quota give.
pub(crate) fn is_there(server: Pid) -> bool {
    if !proc_fs::is_ours() {
        return false;
    }
    let crowd = (EACH * std::thread::available_parallelism().map_or(1, usize::from)).max(LEAST);
    let states = tasks(server).filter_map(|one| fs::read_to_string(one.join("stat")).ok());
    // The name may hold blanks and brackets.
    let could_run = |stat: &String| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('R'));
    states.filter(could_run).take(crowd).count() == crowd
}

/// The server's context switches so far, if none of its tasks runs or waits for a processor or a disk. The same number twice means that
/// the server did nothing in between.
pub(crate) fn idle_mark(server: Pid) -> Option<u64> {
    if !proc_fs::is_ours() {
        return None;
    }
    let (state, switches) = activity(proc_fs::path(server, "status"))?;
    // The children of a stopped postmaster run on, but nobody can log in.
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
    children.into_iter().chain(threads).take(LOOKED_AT)
}
