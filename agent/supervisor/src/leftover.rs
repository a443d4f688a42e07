//! At the start: nothing of a dead predecessor may still run on the data directory.
//!
//! A process is a leftover when it was started by a supervisor of this directory (a mark in its environment says so), or when
//! it works in the data directory and is a database server or the program that we are to supervise. A shell that somebody left
//! standing there is not touched.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

use regent_sys::fs;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal};

use crate::clock::to_timespec;
use crate::error::Error;
use crate::options::Options;
use crate::proc_fs::{self, DirectoryId};

/// The name of the mark.
pub(crate) const MARK: &str = "REGENT_TREE";

/// Longest wait until all leftovers are gone.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Programs that count as servers wherever they lie.
const SERVERS: [&str; 4] = ["mysqld", "mariadbd", "postgres", "postmaster"];

/// The value of the mark: the parent directory, whatever it is called where the reader stands, and the name in it.
pub(crate) fn mark(options: &Options) -> String {
    let parent = DirectoryId::of(options.parent()).map(DirectoryId::text).unwrap_or_default();
    format!("{parent}:{}", options.data_dir.file_name().unwrap_or_default().to_string_lossy())
}

/// Kills all leftovers and waits until they are gone. Returns how many there were.
pub(crate) fn kill_all(options: &Options) -> Result<usize, Error> {
    let mark = format!("{MARK}={}", mark(options));
    let places: Vec<DirectoryId> =
        ["", ".new", ".old"].iter().filter_map(|suffix| DirectoryId::of(&options.beside(suffix))).collect();
    let until = Instant::now() + WAIT_MAX;
    let mut killed = Vec::new();
    loop {
        let found: Vec<Pid> = proc_fs::all()
            .into_iter()
            .filter(|seen| !seen.zombie && seen.pid != rustix::process::getpid())
            .map(|seen| seen.pid)
            .filter(|pid| is_leftover(*pid, options, &mark, &places))
            .collect();
        if found.is_empty() {
            return Ok(killed.len());
        }
        for pid in found {
            kill_and_wait(pid, until, |pid| is_leftover(pid, options, &mark, &places))?;
            killed.push(pid);
        }
    }
}

fn is_leftover(pid: Pid, options: &Options, mark: &str, places: &[DirectoryId]) -> bool {
    if proc_fs::has_env(pid, mark) {
        return true;
    }
    let works_here = DirectoryId::of(&proc_fs::path(pid, "cwd")).is_some_and(|cwd| places.contains(&cwd));
    works_here && is_server(pid, options)
}

/// By its executable, or, for a script, by its first two arguments.
fn is_server(pid: Pid, options: &Options) -> bool {
    let program = options.command.first().map(Path::new).and_then(Path::file_name).unwrap_or_default().as_bytes();
    let is_known = |name: &[u8]| name == program || SERVERS.iter().any(|server| server.as_bytes() == name);
    let exe = fs::read_link(proc_fs::path(pid, "exe")).ok();
    // The program may have been replaced by an upgrade while it ran.
    let exe_name = exe.as_deref().and_then(Path::file_name).map(|name| name.as_bytes()).unwrap_or_default();
    if is_known(exe_name.strip_suffix(b" (deleted)").unwrap_or(exe_name)) {
        return true;
    }
    let command = fs::read(proc_fs::path(pid, "cmdline")).unwrap_or_default();
    command
        .split(|byte| *byte == 0)
        .take(2)
        .any(|argument| is_known(argument.rsplit(|byte| *byte == b'/').next().unwrap_or_default()))
}

/// `check` is asked again after the process is held by a descriptor: its number may have changed hands.
fn kill_and_wait(pid: Pid, until: Instant, check: impl Fn(Pid) -> bool) -> Result<(), Error> {
    let Ok(pidfd) = rustix::process::pidfd_open(pid, PidfdFlags::empty()) else { return Ok(()) };
    if !check(pid) {
        return Ok(());
    }
    match rustix::process::pidfd_send_signal(&pidfd, Signal::KILL) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => {}
        Err(error) => {
            let pid = pid.as_raw_nonzero();
            return Err(Error::Refused(format!("process {pid} runs on the data directory and may not be killed: {error}")));
        }
    }
    let left = to_timespec(until.saturating_duration_since(Instant::now()));
    match poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&left)) {
        Ok(1..) => Ok(()),
        _ => Err(Error::Refused(format!("process {} runs on the data directory and does not die", pid.as_raw_nonzero()))),
    }
}
