//! Whether the server's threads stand in line for the processors. One that hangs has none that could run.
//!
//! The supervisor stands in the same line, and the lease's renewals wait meanwhile: where there is a crowd, a few small files tell it.

use std::fs;
use std::path::PathBuf;

use rustix::process::Pid;

use crate::proc_fs;

/// So many threads for each processor are a crowd.
const EACH: usize = 4;
/// Fewer are none, however few the processors: a server that hangs may have some that spin.
const LEAST: usize = 8;
/// No more are looked at.
const LOOKED_AT: usize = 10_000;

/// Of the children of `server`, the newest first, and its threads, at this instant. Processors are those that affinity and quota give.
pub(crate) fn is_there(server: Pid) -> bool {
    if !proc_fs::is_ours() {
        return false;
    }
    let crowd = (EACH * std::thread::available_parallelism().map_or(1, usize::from)).max(LEAST);
    let children = fs::read_to_string(proc_fs::path(server, &format!("task/{}/children", server.as_raw_nonzero())));
    let children = children.unwrap_or_default();
    let children = children.split_ascii_whitespace().rev().map(|child| PathBuf::from(format!("/proc/{child}")));
    let threads = fs::read_dir(proc_fs::path(server, "task")).into_iter().flatten().flatten().map(|thread| thread.path());
    let states = children.chain(threads).take(LOOKED_AT).filter_map(|one| fs::read_to_string(one.join("stat")).ok());
    // The name may hold blanks and brackets.
    let could_run = |stat: &String| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('R'));
    states.filter(could_run).take(crowd).count() == crowd
}
