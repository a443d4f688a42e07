//! Measures the CPU time and memory of the server's process tree, on request.
//!
//! Measuring reads several files per process, so it runs on its own thread and cannot delay lease renewals in the main loop.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use regent_sys::{cgroup, fs};
use rustix::process::Pid;

use crate::agent_link::Ticket;
use crate::clock::Clocks;
use crate::error::Error;
use crate::proc_fs;
use crate::protocol::{RpcReply, Usage};
use crate::wake::Waker;

/// `/proc` counts in `USER_HZ`, which is 100 regardless of the kernel's tick.
const MS_PER_TICK: u64 = 10;

#[derive(Debug)]
pub(crate) struct UsageMeter {
    requests: SyncSender<Ticket>,
    results: Receiver<(Ticket, Result<RpcReply, Error>)>,
}

impl UsageMeter {
    pub(crate) fn start(main_waker: Waker) -> Result<Self, Error> {
        let (requests, queue) = sync_channel(1);
        let (send, results) = sync_channel(1);
        crate::thread::start("usage", move || {
            for ticket in queue {
                let result = measure().map(RpcReply::Usage).ok_or_else(|| Error::Refused("cannot read /proc".to_owned()));
                let _ = send.send((ticket, result));
                main_waker.wake();
            }
        })?;
        Ok(Self { requests, results })
    }

    pub(crate) fn request(&self, ticket: Ticket) -> Result<(), Error> {
        self.requests.try_send(ticket).map_err(|_| Error::Refused("an earlier measurement is still running".to_owned()))
    }

    pub(crate) fn take_result(&self) -> Option<(Ticket, Result<RpcReply, Error>)> {
        self.results.try_recv().ok()
    }
}

fn measure() -> Option<Usage> {
    // Take the PID from `/proc/self` rather than `getpid`, because `/proc` may belong to an outer PID namespace.
    let own = Pid::from_raw(fs::read_link("/proc/self").ok()?.to_str()?.parse().ok()?)?;
    let (mut ticks, mut private, mut shared) = (cpu_ticks(own), 0, 0);
    for process in proc_fs::descendants(own) {
        ticks += cpu_ticks(process.pid);
        // PostgreSQL's processes map the same buffers, so count only the largest shared size. PSS would be exact, but reading it
        // walks the page tables under a lock.
        let status = read(proc_fs::path(process.pid, "status"));
        private += sum_memory_fields(&status, &["RssAnon"]);
        shared = sum_memory_fields(&status, &["RssShmem", "RssFile", "HugetlbPages"]).max(shared);
    }
    let host_memory_bytes = sum_memory_fields(&read("/proc/meminfo"), &["MemTotal"]);
    let (cpu_limit, memory_limit) = cgroup_limits(&cgroup::of_this_process());
    Some(Usage {
        at_ms: Clocks::now().boot_ns / 1_000_000,
        cpu_ms: ticks * MS_PER_TICK,
        cpu_limit,
        host_cpus: rustix::thread::sched_getaffinity(None).ok()?.count(),
        memory_bytes: private + shared,
        // cgroup v1 writes "no limit" as a huge number.
        memory_limit_bytes: memory_limit.filter(|limit| *limit < host_memory_bytes),
        host_memory_bytes,
    })
}

/// The sum of `utime`, `stime`, `cutime` and `cstime`, so that exited child processes (ended sessions) still count.
fn cpu_ticks(pid: Pid) -> u64 {
    let stat = read(proc_fs::path(pid, "stat"));
    let fields = stat.rsplit(')').next().unwrap_or_default().split_ascii_whitespace();
    fields.skip(11).take(4).filter_map(|field| field.parse::<u64>().ok()).sum()
}

/// Sums the named lines, such as `RssAnon:  12 kB`, in bytes.
fn sum_memory_fields(text: &str, names: &[&str]) -> u64 {
    let lines = text.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| names.contains(name));
    lines.filter_map(|(_, value)| value.trim_end_matches("kB").trim().parse::<u64>().ok()).sum::<u64>() * 1024
}

/// The lowest limits of these cgroups, in cores and bytes.
fn cgroup_limits(groups: &[PathBuf]) -> (Option<f64>, Option<u64>) {
    let numbers = |group: &Path, files: &[&str]| -> Option<Vec<u64>> {
        let text: String = files.iter().map(|file| read(group.join(file))).collect();
        text.split_ascii_whitespace().map(|word| word.parse().ok()).collect()
    };
    let cpu =
        groups.iter().filter_map(|group| match numbers(group, &["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"])?[..] {
            [quota, period] => Some(quota as f64 / period as f64),
            _ => None,
        });
    (cpu.reduce(f64::min), cgroup::memory_limit(groups))
}

/// Reads a `/proc` or cgroup file. Returns an empty string if the process has ended or the cgroup controller is absent.
fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_among_ancestor_cgroups_applies_in_v1_and_v2() {
        let mount = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("pod/cpu.max", "50000 100000\n"),
            ("pod/memory.max", "2048\n"),
            ("pod/db/cpu.max", "max 100000\n"),
            ("pod/db/memory.max", "1024\n"),
            ("cpu,cpuacct/cpu.cfs_quota_us", "150000\n"),
            ("cpu,cpuacct/cpu.cfs_period_us", "100000\n"),
            ("memory/memory.limit_in_bytes", "4096\n"),
        ] {
            let path = mount.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let limits = |membership| cgroup_limits(&cgroup::with_ancestors(mount.path(), membership));
        assert_eq!(limits("0::/pod/db\n"), (Some(0.5), Some(1024)));
        assert_eq!(limits("4:memory:/docker/a\n2:cpu,cpuacct:/docker/a\n"), (Some(1.5), Some(4096)));
        assert_eq!(limits("0::/\n"), (None, None));
    }
}
