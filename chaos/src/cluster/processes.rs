//! Reads process trees from `/proc`, and identifies the processes of a cluster.

use std::collections::BTreeSet;
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::Result;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open};

use super::restarter::send_signal;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) pid: i32,
    pub(crate) parent_pid: i32,
    /// In clock ticks since boot. Together with the PID, it identifies the process uniquely.
    start_time: u64,
    /// Dead but not reaped.
    pub(crate) zombie: bool,
}

/// All visible processes.
pub(crate) fn all() -> Vec<Process> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter_map(Process::read).collect()
}

/// Lists parents before their children, and excludes `root` itself.
pub(crate) fn descendants(root: i32) -> Vec<Process> {
    let all = all();
    let mut found: Vec<Process> = Vec::new();
    let mut parents = BTreeSet::from([root]);
    while !parents.is_empty() {
        let children: Vec<Process> = all.iter().filter(|process| parents.contains(&process.parent_pid)).copied().collect();
        parents = children.iter().map(|process| process.pid).collect();
        found.extend(children);
    }
    found
}

impl Process {
    /// `None` if the process no longer exists.
    pub(crate) fn read(pid: i32) -> Option<Self> {
        parse_stat(pid, &fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }

    /// Sends a signal, safely against PID reuse. Returns `false` if the process has exited.
    pub(crate) fn signal(&self, signal: Signal) -> Result<bool> {
        match self.pidfd() {
            Some(fd) => send_signal(&fd, signal),
            None => Ok(false),
        }
    }

    pub(crate) fn runs_binary(&self, binary: &Path) -> bool {
        let same = |a: fs::Metadata, b: fs::Metadata| (a.dev(), a.ino()) == (b.dev(), b.ino());
        let exe = fs::metadata(format!("/proc/{}/exe", self.pid));
        exe.ok().zip(fs::metadata(binary).ok()).is_some_and(|(a, b)| same(a, b))
    }

    /// Whether its working directory is under `dir`, inside or outside a chroot.
    pub(crate) fn has_cwd_in(&self, dir: &Path) -> bool {
        let Ok(cwd) = fs::read_link(format!("/proc/{}/cwd", self.pid)) else { return false };
        let (cwd, dir) = (cwd.to_string_lossy().into_owned() + "/", dir.to_string_lossy().into_owned() + "/");
        cwd.contains(&dir)
    }

    /// `variable` has the form `NAME=value`.
    pub(crate) fn has_env(&self, variable: &str) -> bool {
        let environment = fs::read(format!("/proc/{}/environ", self.pid)).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|entry| entry == variable.as_bytes())
    }

    /// `None` if the process has exited or its PID was reused.
    fn pidfd(&self) -> Option<OwnedFd> {
        let fd = pidfd_open(Pid::from_raw(self.pid)?, PidfdFlags::empty()).ok()?;
        let current = Self::read(self.pid)?;
        (current.start_time == self.start_time).then_some(fd)
    }
}

fn parse_stat(pid: i32, stat: &str) -> Option<Process> {
    // Split after the last `)`, because the process name before it may contain anything, including parentheses.
    let fields: Vec<&str> = stat.get(stat.rfind(')')? + 1..)?.split_whitespace().collect();
    Some(Process {
        pid,
        zombie: *fields.first()? == "Z",
        parent_pid: fields.get(1)?.parse().ok()?,
        start_time: fields.get(19)?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_parentheses_does_not_confuse_the_parser() {
        let stat = "42 (a) b (c)) S 7 42 42 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 123456 0 0";
        assert_eq!(parse_stat(42, stat), Some(Process { pid: 42, parent_pid: 7, start_time: 123_456, zombie: false }));
    }

    #[test]
    fn current_process_is_listed_with_its_binary() {
        let current = Process::read(i32::try_from(std::process::id()).expect("pid")).expect("read this process");
        assert!(current.runs_binary(&std::env::current_exe().expect("exe")));
        assert!(all().iter().any(|process| process.pid == current.pid));
    }
}
