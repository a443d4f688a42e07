//! Finds the cgroups (v1 or v2) whose limits apply to this process.

use std::path::{Path, PathBuf};

use crate::fs;

/// The directories of this process's cgroups and of their ancestors. In a container, some of them do not exist.
#[must_use]
pub fn of_this_process() -> Vec<PathBuf> {
    of_process("self")
}

/// The cgroups of PID 1, whose limits apply to the whole host or container.
#[must_use]
pub fn of_init() -> Vec<PathBuf> {
    of_process("1")
}

fn of_process(pid: &str) -> Vec<PathBuf> {
    with_ancestors(Path::new("/sys/fs/cgroup"), &fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default())
}

/// Like [`of_this_process`], for any mount point and contents of `/proc/PID/cgroup`.
#[must_use]
pub fn with_ancestors(mount: &Path, membership: &str) -> Vec<PathBuf> {
    let own = membership.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/"));
    own.flat_map(|(controllers, path)| Path::new(path).ancestors().map(move |each| mount.join(controllers).join(each))).collect()
}

/// The lowest hard memory limit of these cgroups, in bytes.
#[must_use]
pub fn memory_limit(cgroups: &[PathBuf]) -> Option<u64> {
    let files = cgroups.iter().flat_map(|cgroup| ["memory.max", "memory.limit_in_bytes"].map(|name| cgroup.join(name)));
    files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}
