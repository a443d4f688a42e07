//! Resource use of a process: private memory from `smaps_rollup`, CPU time from `schedstat`.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use regent_chaos::cluster::{Cluster, Component};
use serde::Serialize;
use tokio::time::sleep;

/// Wait before measuring. It outlasts the period in which an agent keeps refreshing its cluster view after a status request.
const SETTLE_TIME: Duration = Duration::from_secs(6);

/// The resource use of one process in an idle cluster.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Footprint {
    /// For example `m1 agent`.
    pub(crate) process: String,
    /// Memory that the process shares with no other, in MiB.
    pub(crate) private_mb: f64,
    /// CPU use, as a percentage of one core.
    pub(crate) cpu_percent: f64,
}

/// Regent's overhead per server. Each field is the maximum over all members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct MemberCost {
    pub(crate) agent_private_bytes: u64,
    /// The sum of both supervisor processes, parent and child.
    pub(crate) supervisor_private_bytes: u64,
    /// CPU use of agent and supervisor together, as a percentage of one core.
    pub(crate) idle_cpu_percent: f64,
}

impl MemberCost {
    /// Sums the processes of each member and takes the maxima. The first word of a process name is the member.
    pub(crate) fn highest(footprint: &[Footprint]) -> Self {
        let mut members: BTreeMap<&str, Self> = BTreeMap::new();
        for process in footprint {
            let (member, part) = process.process.split_once(' ').unwrap_or((&process.process, ""));
            let cost = members.entry(member).or_default();
            let bytes = (process.private_mb * f64::from(1 << 20)).round() as u64;
            if part == "agent" {
                cost.agent_private_bytes += bytes;
            } else {
                cost.supervisor_private_bytes += bytes;
            }
            cost.idle_cpu_percent += process.cpu_percent;
        }
        members.into_values().fold(Self::default(), |highest, cost| Self {
            agent_private_bytes: highest.agent_private_bytes.max(cost.agent_private_bytes),
            supervisor_private_bytes: highest.supervisor_private_bytes.max(cost.supervisor_private_bytes),
            idle_cpu_percent: highest.idle_cpu_percent.max(cost.idle_cpu_percent),
        })
    }
}

/// Measures all agents and supervisors for `duration`, once they are idle.
pub(crate) async fn measure(cluster: &Cluster, duration: Duration) -> Result<Vec<Footprint>> {
    let mut processes = Vec::new();
    for member in cluster.database_members() {
        // `thaw` sends SIGCONT, which does nothing to a running process. It is called only to get the PID.
        let agent = cluster.thaw(member.id, Component::Agent)?.pids;
        for (pids, name) in [(agent, "agent"), (cluster.supervisor_pids(member.id)?, "supervisor")] {
            processes.extend(pids.into_iter().map(|pid| (format!("{} {name}", member.name), pid)));
        }
    }
    sleep(SETTLE_TIME).await;
    measure_processes(processes, duration).await
}

/// Measures the named processes for `duration`. None of them may exit meanwhile.
pub(crate) async fn measure_processes(processes: Vec<(String, i32)>, duration: Duration) -> Result<Vec<Footprint>> {
    let before = processes.iter().map(|(_, pid)| cpu_time(*pid, "")).collect::<Result<Vec<_>>>()?;
    let started = Instant::now();
    sleep(duration).await;
    let elapsed = started.elapsed().as_secs_f64();
    let footprint = |((process, pid), before): ((String, i32), Duration)| {
        let cpu_percent = cpu_time(pid, "")?.saturating_sub(before).as_secs_f64() / elapsed * 100.0;
        Ok(Footprint { process, private_mb: private_bytes(pid)? as f64 / f64::from(1 << 20), cpu_percent })
    };
    processes.into_iter().zip(before).map(footprint).collect()
}

fn private_bytes(pid: i32) -> Result<u64> {
    let path = format!("/proc/{pid}/smaps_rollup");
    let text = fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let private = text.lines().filter(|line| line.starts_with("Private_"));
    Ok(private.filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok()).sum::<u64>() * 1024)
}

/// The CPU time of all live threads whose names start with `prefix`.
pub(crate) fn cpu_time(pid: i32, prefix: &str) -> Result<Duration> {
    let path = format!("/proc/{pid}/task");
    let mut total = 0;
    for thread in fs::read_dir(&path).with_context(|| format!("read {path}"))? {
        let thread = thread?.path();
        if !prefix.is_empty() && !fs::read_to_string(thread.join("comm")).unwrap_or_default().starts_with(prefix) {
            continue;
        }
        let text = fs::read_to_string(thread.join("schedstat")).unwrap_or_default();
        total += text.split(' ').next().and_then(|ns| ns.parse::<u64>().ok()).unwrap_or_default();
    }
    Ok(Duration::from_nanos(total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_resource_usage_includes_the_agent_and_both_supervisor_processes() {
        let process = |name: &str, private_mb, cpu_percent| Footprint { process: name.to_owned(), private_mb, cpu_percent };
        let all = [
            process("m1 agent", 4.0, 0.25),
            process("m1 supervisor", 0.5, 0.0),
            process("m1 supervisor", 1.0, 0.25),
            process("m2 agent", 5.0, 0.125),
        ];
        let highest = MemberCost::highest(&all);
        assert_eq!((highest.agent_private_bytes, highest.supervisor_private_bytes), (5 << 20, 3 << 19));
        assert_eq!(highest.idle_cpu_percent, 0.5);
    }

    #[test]
    fn reads_private_memory_and_cpu_time_of_own_process() {
        let pid = i32::try_from(std::process::id()).expect("pid");
        assert!(private_bytes(pid).expect("readable") > 0);
        let before = cpu_time(pid, "").expect("readable");
        let deadline = Instant::now() + Duration::from_secs(10);
        while cpu_time(pid, "").expect("readable") <= before {
            assert!(Instant::now() < deadline, "CPU time did not increase in ten seconds");
        }
    }
}
