//! Finds and signals a pod's processes, either inside the pod or from this machine. The latter works on a local test cluster,
//! whose nodes are Linux namespaces of this machine.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use regent_core::EngineKind;
use rustix::process::{Pid, Signal, kill_process};

use super::testbed::Testbed;

/// The process to kill.
#[derive(Clone, Copy, Debug)]
pub(super) enum Victim {
    /// The database server's main process.
    Server(EngineKind),
    /// The first process of the database's container.
    Supervisor,
    /// The agent. Its parent, the sidecar's first process, restarts it.
    Agent,
}

/// A kill of the server that is scheduled inside its container.
pub(super) struct DelayedKill {
    /// The process in the container that sleeps until the kill.
    timer_pid: u32,
    kill_at: Instant,
}

/// One process of a pod.
pub(super) struct Process {
    pid: i32,
    parent_pid: i32,
    /// The name of the binary.
    name: String,
    /// Its arguments, the program first.
    arguments: Vec<String>,
}

/// Sends SIGKILL to `victim` in the pod with this uid.
pub(super) fn kill(victim: Victim, uid: &str) -> Result<()> {
    let all: Vec<Process> = all_pids().filter(|pid| is_in_pod(*pid, uid)).filter_map(Process::read).collect();
    let pid = victim.find(&all).with_context(|| format!("find the process of {victim:?} in pod {uid} on this machine"))?;
    kill_process(Pid::from_raw(pid).context("use its number")?, Signal::KILL).with_context(|| format!("kill process {pid}"))
}

/// Sends SIGSTOP to every process of the server in the pod with this uid.
pub(super) fn freeze_server(engine: EngineKind, uid: &str) -> Result<()> {
    let server =
        all_pids().filter(|pid| is_in_pod(*pid, uid)).filter_map(Process::read).filter(|one| one.name == binary_name(engine));
    // Ignore failed signals, because a backend can exit after it was listed.
    let frozen = server.filter_map(|one| kill_process(Pid::from_raw(one.pid)?, Signal::STOP).ok()).count();
    anyhow::ensure!(frozen > 0, "pod {uid} has no running server on this machine");
    Ok(())
}

/// Kills the server from a shell in its container, for pods on remote nodes.
pub(super) async fn kill_via_exec(testbed: &Testbed, pod: &str) -> Result<()> {
    let script = format!("{} kill -9 $best", server_pid_script(testbed.engine));
    exec_in_pod(testbed, pod, &script).await.map(drop).with_context(|| format!("kill the server in {pod} by its own shell"))
}

/// A script that sets `best` to the server's oldest process. It uses shell builtins, because the images share few tools.
fn server_pid_script(engine: EngineKind) -> String {
    format!(
        "best=0; for entry in /proc/[0-9]*; do name=; read -r name <$entry/comm || continue; id=${{entry#/proc/}}; \
         if [ \"$name\" = {} ] && {{ [ $best = 0 ] || [ $id -lt $best ]; }}; then best=$id; fi; done; [ $best != 0 ] &&",
        binary_name(engine)
    )
}

async fn exec_in_pod(testbed: &Testbed, pod: &str, script: &str) -> Result<String> {
    testbed.kubectl.run(&["exec", pod, "-c", &testbed.container, "--", "sh", "-c", script]).await
}

fn binary_name(engine: EngineKind) -> &'static str {
    match engine {
        EngineKind::Mysql => "mysqld",
        EngineKind::Mariadb => "mariadbd",
        EngineKind::Postgres => "postgres",
    }
}

fn all_pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn is_in_pod(pid: i32, uid: &str) -> bool {
    let cgroups = fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("cgroup")).unwrap_or_default();
    cgroups.contains(&format!("pod{uid}"))
}

impl DelayedKill {
    /// Starts the timer from a shell in the server's container.
    pub(super) async fn schedule(testbed: &Testbed, pod: &str, delay: Duration) -> Result<Self> {
        let timer = format!("(sleep {} && kill -9 $best) </dev/null >/dev/null 2>&1 &", delay.as_secs());
        let script = format!("{} {{ {timer} echo $!; }}", server_pid_script(testbed.engine));
        let text = exec_in_pod(testbed, pod, &script).await.with_context(|| format!("schedule a kill in the shell of {pod}"))?;
        let timer_pid = text.trim().parse().with_context(|| format!("parse the PID of the scheduled kill: '{text}'"))?;
        Ok(Self { timer_pid, kill_at: Instant::now() + delay })
    }

    /// Cancels the kill, unless its scheduled time has passed.
    pub(super) async fn cancel(&self, testbed: &Testbed, pod: &str) -> Result<()> {
        if Instant::now() >= self.kill_at {
            return Ok(());
        }
        exec_in_pod(testbed, pod, &format!("kill -9 {}", self.timer_pid)).await.map(drop).context("cancel the scheduled kill")
    }
}

impl Victim {
    /// Finds the victim's PID among the processes of one pod.
    pub(super) fn find(self, all: &[Process]) -> Option<i32> {
        let is_match = |process: &&Process| match self {
            Self::Server(engine) => process.name == binary_name(engine),
            Self::Supervisor => process.name == "regent" && process.arguments.get(1).is_some_and(|verb| verb == "supervise"),
            Self::Agent => process.name == "regent" && process.arguments.get(1).is_some_and(|verb| verb == "agent"),
        };
        let matching: Vec<&Process> = all.iter().filter(is_match).collect();
        let is_victim = |one: &&&Process| match self {
            Self::Agent => matching.iter().all(|other| other.parent_pid != one.pid),
            Self::Server(_) | Self::Supervisor => matching.iter().all(|other| other.pid != one.parent_pid),
        };
        matching.iter().find(is_victim).map(|one| one.pid)
    }
}

impl Process {
    fn read(pid: i32) -> Option<Self> {
        let dir = Path::new("/proc").join(pid.to_string());
        let arguments = fs::read_to_string(dir.join("cmdline")).ok()?;
        Self::parse(&fs::read_to_string(dir.join("stat")).ok()?, arguments.split('\0'))
    }

    /// Parses `/proc/PID/stat`. The name is in parentheses, and may itself contain some.
    pub(super) fn parse<'a>(stat: &str, arguments: impl Iterator<Item = &'a str>) -> Option<Self> {
        let (head, tail) = stat.rsplit_once(") ")?;
        let (pid, name) = head.split_once(" (")?;
        Some(Self {
            pid: pid.parse().ok()?,
            parent_pid: tail.split(' ').nth(1)?.parse().ok()?,
            name: name.to_owned(),
            arguments: arguments.map(str::to_owned).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: i32, parent_pid: i32, line: &str) -> Process {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let name = arguments[0].rsplit('/').next().unwrap_or_default().trim_end_matches(':').to_owned();
        Process { pid, parent_pid, name, arguments }
    }

    fn pod() -> Vec<Process> {
        vec![
            process(50, 41, "postgres: walwriter"),
            process(41, 31, "postgres -D /data"),
            process(31, 30, "/regent-bin/regent supervise -- postgres"),
            process(30, 9, "/regent-bin/regent supervise -- postgres"),
            process(20, 8, "/regent agent --kubernetes"),
            process(21, 20, "/regent agent --kubernetes --kept"),
            process(5, 4, "/pause"),
        ]
    }

    #[test]
    fn kill_target_is_the_outermost_server_or_supervisor_process_or_the_innermost_agent() {
        assert_eq!(Victim::Server(EngineKind::Postgres).find(&pod()), Some(41));
        assert_eq!(Victim::Supervisor.find(&pod()), Some(30));
        assert_eq!(Victim::Agent.find(&pod()), Some(21));
    }

    #[test]
    fn no_server_process_is_found_in_a_pod_of_another_engine() {
        assert_eq!(Victim::Server(EngineKind::Mysql).find(&pod()), None);
    }
}
