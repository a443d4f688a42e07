//! What `/proc` says about processes.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use regent_sys::fs;
use rustix::process::Pid;

/// A directory by device and inode: the same in every mount namespace and below every root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DirectoryId {
    dev: u64,
    ino: u64,
}

/// A process as it was seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ObservedProcess {
    pub(crate) pid: Pid,
    pub(crate) parent: i32,
    /// Ended, waits for its parent.
    pub(crate) zombie: bool,
}

// === impl DirectoryId ===

impl DirectoryId {
    /// `None` where there is no such directory, or we may not look.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let meta = fs::metadata(path).ok()?;
        Some(Self { dev: meta.dev(), ino: meta.ino() })
    }

    pub(crate) fn text(self) -> String {
        format!("{}:{}", self.dev, self.ino)
    }
}

// === functions ===

/// The file of a process.
pub(crate) fn path(pid: Pid, file: &str) -> PathBuf {
    PathBuf::from(format!("/proc/{}/{file}", pid.as_raw_nonzero()))
}

/// A value in the text of a `status` file.
pub(crate) fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// Whether the numbers in `/proc` are those that system calls of this process use: not so in a PID namespace that may not
/// mount its own.
pub(crate) fn is_ours() -> bool {
    fs::read_link("/proc/self").is_ok_and(|me| me.to_str().and_then(|me| me.parse().ok()) == Some(std::process::id()))
}

/// All processes that can be seen.
pub(crate) fn all() -> Vec<ObservedProcess> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).filter_map(see).collect()
}

/// One process; `None` when it is gone.
pub(crate) fn see(number: i32) -> Option<ObservedProcess> {
    let stat = fs::read_to_string(format!("/proc/{number}/stat")).ok()?;
    // The name may hold blanks and brackets: what follows it starts after the last ')'.
    let mut rest = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let zombie = matches!(rest.next()?, "Z" | "X");
    Some(ObservedProcess { pid: Pid::from_raw(number)?, parent: rest.next()?.parse().ok()?, zombie })
}

/// Everything below `root`, nearest first.
pub(crate) fn descendants(root: Pid) -> Vec<ObservedProcess> {
    let all = all();
    let mut found: Vec<ObservedProcess> = Vec::new();
    let mut parents = vec![root.as_raw_nonzero().get()];
    while let Some(parent) = parents.pop() {
        for seen in all.iter().filter(|seen| seen.parent == parent) {
            parents.push(seen.pid.as_raw_nonzero().get());
            found.push(*seen);
        }
    }
    found
}

/// Whether a process descends from `root`. One that is gone while it is looked for is taken for one that does.
pub(crate) fn is_below(number: i32, root: u32) -> bool {
    let mut next = Some(number);
    // A loop cannot be, but parents change while they are looked at.
    for _ in 0..1000 {
        match next.map(see) {
            Some(Some(seen)) if u32::try_from(seen.parent) == Ok(root) => return true,
            Some(Some(seen)) => next = Some(seen.parent).filter(|parent| *parent > 0),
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
