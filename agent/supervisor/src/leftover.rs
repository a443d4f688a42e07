//! Kills the processes that a previous supervisor left running on the data directory.
//!
//! A process is a leftover if a marker in its environment shows that a supervisor of this directory started it. So is a database
//! server or the supervised binary whose working directory is the data directory. An operator's shell in that directory is not
//! touched.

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

pub(crate) const MARKER_VAR: &str = "REGENT_TREE";

/// Longest wait until all leftovers are gone.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Binary names that count as database servers at any path.
const SERVER_BINARIES: [&str; 4] = ["mysqld", "mariadbd", "postgres", "postmaster"];

/// The marker's value: the parent directory's device and inode, which are the same in every namespace, and the data directory's
/// name.
pub(crate) fn marker(options: &Options) -> String {
    let parent = DirectoryId::of(options.data_parent()).map(DirectoryId::text).unwrap_or_default();
    format!("{parent}:{}", options.data_dir.file_name().unwrap_or_default().to_string_lossy())
}

/// Kills all leftovers and waits until they are gone. Returns how many there were.
pub(crate) fn kill_all(options: &Options) -> Result<usize, Error> {
    let marker = format!("{MARKER_VAR}={}", marker(options));
    let dirs: Vec<DirectoryId> =
        ["", ".new", ".old"].iter().filter_map(|suffix| DirectoryId::of(&options.sibling(suffix))).collect();
    let deadline = Instant::now() + WAIT_MAX;
    let mut killed = Vec::new();
    loop {
        let found: Vec<Pid> = proc_fs::all_processes()
            .into_iter()
            .filter(|process| !process.zombie && process.pid != rustix::process::getpid())
            .map(|process| process.pid)
            .filter(|pid| is_leftover(*pid, options, &marker, &dirs))
            .collect();
        if found.is_empty() {
            return Ok(killed.len());
        }
        for pid in found {
            kill_and_wait(pid, deadline, |pid| is_leftover(pid, options, &marker, &dirs))?;
            killed.push(pid);
        }
    }
}

fn is_leftover(pid: Pid, options: &Options, marker: &str, dirs: &[DirectoryId]) -> bool {
    if proc_fs::has_env(pid, marker) {
        return true;
    }
    let in_data_dir = DirectoryId::of(&proc_fs::path(pid, "cwd")).is_some_and(|cwd| dirs.contains(&cwd));
    in_data_dir && is_server(pid, options)
}

/// Whether the process runs a database server or the supervised program. Checks the name of its executable. Also checks the first
/// two words of its command line, because the program may be a script.
fn is_server(pid: Pid, options: &Options) -> bool {
    let program = options.command.first().map(Path::new).and_then(Path::file_name).unwrap_or_default().as_bytes();
    let is_known = |name: &[u8]| name == program || SERVER_BINARIES.iter().any(|server| server.as_bytes() == name);
    let exe = fs::read_link(proc_fs::path(pid, "exe")).ok();
    // An upgrade may have replaced the running binary, so ignore the kernel's " (deleted)" suffix.
    let exe_name = exe.as_deref().and_then(Path::file_name).map(|name| name.as_bytes()).unwrap_or_default();
    if is_known(exe_name.strip_suffix(b" (deleted)").unwrap_or(exe_name)) {
        return true;
    }
    let command = fs::read(proc_fs::path(pid, "cmdline")).unwrap_or_default();
    program_names(&command).any(is_known)
}

/// The file names of the program in a `cmdline`, and of the script that it may interpret.
fn program_names(command: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut arguments = command.split(|byte| *byte == 0);
    let program = arguments.next();
    // The kernel passes a script as a path. A bare word or a URL names a user or a database, as in `psql postgres`.
    let script = arguments.next().filter(|word| word.contains(&b'/') && !word.windows(3).any(|part| part == b"://"));
    program.into_iter().chain(script).filter_map(|path| path.rsplit(|byte| *byte == b'/').next())
}

/// Kills the process and waits until `deadline` for it to exit. The pid may have been reused, so `check` must confirm that the
/// process is still a leftover after its pidfd is opened.
fn kill_and_wait(pid: Pid, deadline: Instant, check: impl Fn(Pid) -> bool) -> Result<(), Error> {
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
    let left = to_timespec(deadline.saturating_duration_since(Instant::now()));
    match poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], Some(&left)) {
        Ok(1..) => Ok(()),
        _ => Err(Error::Refused(format!("process {} runs on the data directory and does not die", pid.as_raw_nonzero()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_or_database_named_postgres_is_not_taken_for_the_server() {
        let is_postgres = |command: &str| program_names(command.replace(' ', "\0").as_bytes()).any(|name| name == b"postgres");
        assert_eq!(["postgres -D .", "/usr/bin/postgres", "/bin/sh bin/postgres"].map(is_postgres), [true; 3]);
        assert_eq!(["psql postgres", "su postgres", "psql postgresql:///postgres"].map(is_postgres), [false; 3]);
    }
}
