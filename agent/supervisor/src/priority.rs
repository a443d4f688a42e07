//! Lets the supervisor's main loop, which takes the lease deadlines, run before a busy server.

use rustix::process::{getpriority_process, setpriority_process};

const MAIN_LOOP_NICE: i32 = -10;

/// How far the server steps back where the supervisor may not step forward.
const CONTAINER_STEP: i32 = 5;

/// Raises the priority of the calling thread, and returns the nice value for the programs that it starts. Threads that are already
/// running keep theirs.
pub(crate) fn raise(in_container: bool) -> Option<i32> {
    let before = getpriority_process(None).ok()?;
    match setpriority_process(None, before.min(MAIN_LOOP_NICE)) {
        Ok(()) => Some(before),
        // A container lacks CAP_SYS_NICE. Nice values count only within its cgroup, so the server loses nothing to other pods.
        Err(_) => in_container.then_some(before + CONTAINER_STEP),
    }
}
