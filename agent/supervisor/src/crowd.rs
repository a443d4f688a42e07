//! Whether the server's threads stand in line for the processors. One that hangs has none that could run.

use std::fs;

use crate::proc_fs;

/// So many threads for each processor are a crowd.
const EACH: usize = 4;
/// Fewer are none, however few the processors: a server that hangs may have some that spin.
const LEAST: usize = 8;
/// No more are looked at: the main loop waits meanwhile.
const LOOKED_AT: usize = 10_000;

/// Of everything below this process, at this instant. Processors are those that its affinity and its quota give it.
pub(crate) fn is_there() -> bool {
    if !proc_fs::is_ours() {
        return false;
    }
    let crowd = (EACH * std::thread::available_parallelism().map_or(1, usize::from)).max(LEAST);
    let processes = proc_fs::descendants(rustix::process::getpid());
    let threads = processes.iter().filter_map(|seen| fs::read_dir(proc_fs::path(seen.pid, "task")).ok()).flatten().flatten();
    let states = threads.take(LOOKED_AT).filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    // The name may hold blanks and brackets.
    let could_run = |stat: &String| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('R'));
    states.filter(could_run).take(crowd).count() == crowd
}
