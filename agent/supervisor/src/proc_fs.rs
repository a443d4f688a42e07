//! Reads process information from `/proc`.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use regent_sys::fs;
use rustix::process::Pid;

/// Identifies a directory by device and inode, which are the same in every mount namespace and chroot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DirectoryId {
    dev: u64,
    ino: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ObservedProcess {
    pub(crate) pid: Pid,
    pub(crate) parent: i32,
    /// Exited, but not reaped yet.
    pub(crate) zombie: bool,
}

impl DirectoryId {
    /// `None` if the directory does not exist or is not accessible.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let meta = fs::metadata(path).ok()?;
        Some(Self { dev: meta.dev(), ino: meta.ino() })
    }

    pub(crate) fn text(self) -> String {
        format!("{}:{}", self.dev, self.ino)
    }
}

/// `/proc/<pid>/<file>`.
pub(crate) fn path(pid: Pid, file: &str) -> PathBuf {
    PathBuf::from(format!("/proc/{}/{file}", pid.as_raw_nonzero()))
}

/// A value in the text of a `status` file.
pub(crate) fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// Whether `/proc` belongs to this process's PID namespace. False if the namespace was not allowed to mount its own `/proc`.
pub(crate) fn is_own_namespace() -> bool {
    fs::read_link("/proc/self").is_ok_and(|me| me.to_str().and_then(|me| me.parse().ok()) == Some(std::process::id()))
}

/// All visible processes.
pub(crate) fn all_processes() -> Vec<ObservedProcess> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).filter_map(observe).collect()
}

/// `None` if the process no longer exists.
pub(crate) fn observe(pid: i32) -> Option<ObservedProcess> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command name may contain spaces and parentheses, so the fields start after the last ')'.
    let mut rest = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let zombie = matches!(rest.next()?, "Z" | "X");
    Some(ObservedProcess { pid: Pid::from_raw(pid)?, parent: rest.next()?.parse().ok()?, zombie })
}

/// All descendants of `root`, parents before their children.
pub(crate) fn descendants(root: Pid) -> Vec<ObservedProcess> {
    let all = all_processes();
    let mut found: Vec<ObservedProcess> = Vec::new();
    let mut parents = vec![root.as_raw_nonzero().get()];
    while let Some(parent) = parents.pop() {
        for process in all.iter().filter(|process| process.parent == parent) {
            parents.push(process.pid.as_raw_nonzero().get());
            found.push(*process);
        }
    }
    found
}

/// Whether a process descends from `root`. A process that exits during the check counts as a descendant.
pub(crate) fn is_descendant(pid: i32, root: u32) -> bool {
    let mut next = Some(pid);
    // Cycles are impossible, but parents can change during the walk, so limit the number of steps.
    for _ in 0..1000 {
        match next.map(observe) {
            Some(Some(process)) if u32::try_from(process.parent) == Ok(root) => return true,
            Some(Some(process)) => next = Some(process.parent).filter(|parent| *parent > 0),
            Some(None) => return true,
            None => return false,
        }
    }
    true
}

/// Whether the environment that the process was started with holds `NAME=value`.
pub(crate) fn has_env(pid: Pid, entry: &str) -> bool {
    fs::read(path(pid, "environ")).is_ok_and(|all| all.split(|byte| *byte == 0).any(|one| one == entry.as_bytes()))
}
