//! Runs a program of the HA product under comparison, and its children, in a separate root file system and namespaces.
//!
//! ```text
//!   regent-bench ── unshare ── sh (first process of the PID namespace) ── chroot ── the program ── what it starts
//! ```
//!
//! `unshare` and `sh` die with their parents, and the kernel ends the namespace with its first process. No process is left
//! behind, however the benchmark exits.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::cluster::ScratchDir;
use rustix::process::{Pid, Signal, kill_process};

/// User and group of the programs in the root file system.
const SERVER_UID: u32 = 999;
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Below the kernel's ephemeral ports, and above the ports of Regent's clusters.
const FIRST_PORT: u16 = 30_000;

/// Runs a command in the root file system `$1`. The namespace's first process stays root, because changing the user would clear
/// its parent-death signal. `$2` is mounted at `/regent`. The PostgreSQL binaries of `$3`, if given, replace those of the root
/// file system.
const CHROOT_SCRIPT: &str = r#"set -e
root=$1 dir=$2 programs=$3; shift 3
mount --bind "$dir" "$root/regent"
mkdir -p "$root/dev/shm"
mount -t tmpfs -o mode=1777 peer "$root/dev/shm"
mount -t proc proc "$root/proc"
[ -z "$programs" ] || for below in usr/lib/postgresql usr/share/postgresql; do mount --bind "$programs/$below" "$root/$below"; done
chroot --userspec=999:999 "$root" "$@" &
wait $!"#;

/// One program with its directory.
pub(super) struct Sandbox {
    name: String,
    root: PathBuf,
    pg_root: Option<PathBuf>,
    dir: PathBuf,
    env_marker: (String, String),
    command: Vec<String>,
    child: Option<Child>,
}

impl Sandbox {
    /// Creates the directory and starts nothing. `pg_root` is a root file system whose PostgreSQL is used.
    pub(super) fn new(scratch: &ScratchDir, name: &str, root: &Path, pg_root: Option<&Path>) -> Result<Self> {
        let (dir, env_marker) = (scratch.dir().join(name), scratch.marker_env());
        fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
        chown(&dir, Some(SERVER_UID), Some(SERVER_UID)).with_context(|| format!("give {} to the server", dir.display()))?;
        let (name, root, pg_root) = (name.to_owned(), root.to_owned(), pg_root.map(Path::to_owned));
        Ok(Self { name, root, pg_root, dir, env_marker, command: Vec::new(), child: None })
    }

    /// Its directory, which the program sees as `/regent`.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn set_command(&mut self, command: &[String]) {
        command.clone_into(&mut self.command);
    }

    /// Starts the program, with its output redirected to its log.
    pub(super) fn start(&mut self) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.dir.join("log")).context("open a log")?;
        let mut command = self.chroot_command(&self.command);
        command.stdin(Stdio::null()).stdout(log.try_clone().context("open a log")?).stderr(log);
        self.child = Some(command.spawn().with_context(|| format!("start {}", self.name))?);
        Ok(())
    }

    /// Runs a tool to completion in a new namespace with the same directory. Returns its standard output.
    pub(super) fn run(&self, command: &[String]) -> Result<String> {
        let output = self.chroot_command(command).stdin(Stdio::null()).output().context("start a tool")?;
        ensure!(output.status.success(), "{}: {}", command.join(" "), String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// The PID and name of each process inside, parents first, except the shell that holds the namespace.
    pub(super) fn processes(&self) -> Vec<(i32, String)> {
        let mut found = Vec::new();
        let mut parents = self.init_pid().into_iter().collect::<Vec<i32>>();
        while !parents.is_empty() {
            parents = parents.into_iter().flat_map(children).collect();
            found.extend(parents.iter().map(|pid| {
                let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
                (*pid, name.trim().to_owned())
            }));
        }
        found
    }

    /// Sends SIGKILL to all processes of this name, parents first. Returns the time just before the first signal.
    pub(super) fn kill_named(&self, name: &str) -> Result<Instant> {
        let found = self.processes().into_iter().filter(|(_, process)| process == name);
        let found: Vec<Pid> = found.filter_map(|(pid, _)| Pid::from_raw(pid)).collect();
        ensure!(!found.is_empty(), "no process '{name}' runs in {}", self.name);
        let at = Instant::now();
        for pid in found {
            // Ignore processes that no longer exist, because a child may have exited with its parent.
            if let Err(error) = kill_process(pid, Signal::KILL).or_else(ignore_exited) {
                return Err(error).with_context(|| format!("kill {name} of {}", self.name));
            }
        }
        Ok(at)
    }

    /// Kills all processes without waiting. Returns the time just before the signal.
    pub(super) fn kill(&self) -> Result<Instant> {
        let at = Instant::now();
        if let Some(pid) = self.init_pid().and_then(Pid::from_raw) {
            kill_process(pid, Signal::KILL).or_else(ignore_exited).with_context(|| format!("kill {}", self.name))?;
        }
        Ok(at)
    }

    /// Waits until the killed processes have exited.
    pub(super) fn reap(&mut self) -> Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while child.try_wait().context("wait for a killed program")?.is_none() {
            ensure!(Instant::now() < deadline, "{} is not gone after {EXIT_TIMEOUT:?}", self.name);
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    pub(super) fn log_tail(&self) -> String {
        let text = fs::read(self.dir.join("log")).unwrap_or_default();
        format!("---- {}\n{}", self.name, String::from_utf8_lossy(&text[text.len().saturating_sub(3000)..]))
    }

    /// The first process of the namespace: the only child of `unshare`.
    fn init_pid(&self) -> Option<i32> {
        let unshare = i32::try_from(self.child.as_ref()?.id()).ok()?;
        children(unshare).first().copied()
    }

    fn chroot_command(&self, program: &[String]) -> Command {
        let mut command = Command::new("setpriv");
        command.envs([self.env_marker.clone()]).args(["--pdeathsig", "KILL", "unshare"]);
        command.args(["--mount", "--propagation", "private", "--pid", "--fork", "--kill-child", "--ipc"]);
        command.args(["sh", "-c", CHROOT_SCRIPT, "enter"]).arg(&self.root).arg(&self.dir);
        command.arg(self.pg_root.as_deref().unwrap_or_else(|| Path::new(""))).args(program);
        command
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if let Err(error) = self.kill().and_then(|_| self.reap()) {
            eprintln!("regent-bench: {error:#}");
        }
    }
}

/// Finds free loopback ports below the ephemeral range, so that no outgoing connection takes one before it is used.
pub(crate) fn free_ports(count: usize) -> Result<Vec<u16>> {
    let mut bound = Vec::new();
    for port in FIRST_PORT..32_700 {
        // Keep each port bound until all are chosen.
        bound.extend(TcpListener::bind((Ipv4Addr::LOCALHOST, port)));
        if bound.len() == count {
            return bound.iter().map(|bound| Ok(bound.local_addr()?.port())).collect();
        }
    }
    anyhow::bail!("fewer than {count} free ports between {FIRST_PORT} and 32700 on 127.0.0.1")
}

fn children(pid: i32) -> Vec<i32> {
    // Read the list of every thread, because the kernel lists children under the thread that created them.
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    lists.flat_map(|list| list.split_whitespace().filter_map(|pid| pid.parse().ok()).collect::<Vec<_>>()).collect()
}

fn ignore_exited(error: rustix::io::Errno) -> rustix::io::Result<()> {
    if error == rustix::io::Errno::SRCH { Ok(()) } else { Err(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_are_distinct_and_not_ephemeral() {
        let mut ports = free_ports(6).expect("ports");
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 6);
        assert!(ports.iter().all(|port| (FIRST_PORT..32_700).contains(port)));
    }

    #[test]
    fn spawned_process_is_listed_as_a_child_of_its_parent() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("sleep");
        let (parent, pid) = (std::process::id() as i32, child.id() as i32);
        let found = children(parent);
        child.kill().expect("kill");
        child.wait().expect("reap");
        assert!(found.contains(&pid), "{pid} is not in {found:?}");
    }
}
