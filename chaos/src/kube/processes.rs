//! The processes of a pod, as this machine sees them (its nodes are namespaces here), or as the pod itself does.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use regent_core::EngineKind;
use rustix::process::{Pid, Signal, kill_process};

use super::setting::Setting;

/// Who is to be killed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Victim {
    /// The database server: of its processes the one that was started by none of them.
    Server(EngineKind),
    /// The first process of the database's container.
    Supervisor,
    /// The agent in the sidecar: the child of its first process, which starts it again.
    Agent,
}

/// A server that will be killed.
pub(super) struct Later {
    /// The process in its container that waits for it.
    waiting: u32,
    due: Instant,
}

/// One process of a pod.
pub(super) struct Process {
    id: i32,
    parent: i32,
    /// The name of its program.
    name: String,
    /// Its arguments, the program first.
    arguments: Vec<String>,
}

/// Kills it in the pod with this uid, by SIGKILL.
pub(super) fn kill(victim: Victim, uid: &str) -> Result<()> {
    let all: Vec<Process> = numbers().filter(|id| of_pod(*id, uid)).filter_map(Process::of).collect();
    let id = victim.find(&all).with_context(|| format!("find the process of {victim:?} in pod {uid} on this machine"))?;
    kill_process(Pid::from_raw(id).context("use its number")?, Signal::KILL).with_context(|| format!("kill process {id}"))
}

/// Sends SIGSTOP to every process of the server in the pod with this uid.
pub(super) fn freeze_server(engine: EngineKind, uid: &str) -> Result<()> {
    let server = numbers().filter(|id| of_pod(*id, uid)).filter_map(Process::of).filter(|one| one.name == program(engine));
    // A backend can exit between the listing and the signal.
    let frozen = server.filter_map(|one| kill_process(Pid::from_raw(one.id)?, Signal::STOP).ok()).count();
    anyhow::ensure!(frozen > 0, "pod {uid} has no running server on this machine");
    Ok(())
}

/// Kills the server by a shell in its own container: where the pod's node is another machine.
pub(super) async fn kill_inside(setting: &Setting, pod: &str) -> Result<()> {
    let script = format!("{} kill -9 $best", find_server(setting.engine));
    inside(setting, pod, &script).await.map(drop).with_context(|| format!("kill the server in {pod} by its own shell"))
}

/// Sets `best` to the server's first process, its oldest. Little but what the shell itself can do: images have few programs in common.
fn find_server(engine: EngineKind) -> String {
    format!(
        "best=0; for entry in /proc/[0-9]*; do name=; read -r name <$entry/comm || continue; id=${{entry#/proc/}}; \
         if [ \"$name\" = {} ] && {{ [ $best = 0 ] || [ $id -lt $best ]; }}; then best=$id; fi; done; [ $best != 0 ] &&",
        program(engine)
    )
}

async fn inside(setting: &Setting, pod: &str, script: &str) -> Result<String> {
    setting.kubectl.text(&["exec", pod, "-c", &setting.container, "--", "sh", "-c", script]).await
}

fn program(engine: EngineKind) -> &'static str {
    match engine {
        EngineKind::Mysql => "mysqld",
        EngineKind::Mariadb => "mariadbd",
        EngineKind::Postgres => "postgres",
    }
}

fn numbers() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn of_pod(id: i32, uid: &str) -> bool {
    let groups = fs::read_to_string(Path::new("/proc").join(id.to_string()).join("cgroup")).unwrap_or_default();
    groups.contains(&format!("pod{uid}"))
}

// === impl Later ===

impl Later {
    /// Orders it by a shell in the server's own container.
    pub(super) async fn order(setting: &Setting, pod: &str, after: Duration) -> Result<Self> {
        let waits = format!("(sleep {} && kill -9 $best) </dev/null >/dev/null 2>&1 &", after.as_secs());
        let script = format!("{} {{ {waits} echo $!; }}", find_server(setting.engine));
        let text = inside(setting, pod, &script).await.with_context(|| format!("order a kill in {pod} by its own shell"))?;
        let waiting = text.trim().parse().with_context(|| format!("read the number of the process that waits: '{text}'"))?;
        Ok(Self { waiting, due: Instant::now() + after })
    }

    /// Does nothing once it is over.
    pub(super) async fn cancel(&self, setting: &Setting, pod: &str) -> Result<()> {
        if Instant::now() >= self.due {
            return Ok(());
        }
        inside(setting, pod, &format!("kill -9 {}", self.waiting)).await.map(drop).context("take back the kill that was ordered")
    }
}

// === impl Victim ===

impl Victim {
    /// Its number, of the processes of one pod.
    pub(super) fn find(self, all: &[Process]) -> Option<i32> {
        let fits = |process: &&Process| match self {
            Self::Server(engine) => process.name == program(engine),
            Self::Supervisor => process.name == "regent" && process.arguments.get(1).is_some_and(|verb| verb == "supervise"),
            Self::Agent => process.name == "regent" && process.arguments.get(1).is_some_and(|verb| verb == "agent"),
        };
        let ours: Vec<&Process> = all.iter().filter(fits).collect();
        let wanted = |one: &&&Process| match self {
            Self::Agent => ours.iter().all(|other| other.parent != one.id),
            Self::Server(_) | Self::Supervisor => ours.iter().all(|other| other.id != one.parent),
        };
        ours.iter().find(wanted).map(|one| one.id)
    }
}

// === impl Process ===

impl Process {
    fn of(id: i32) -> Option<Self> {
        let folder = Path::new("/proc").join(id.to_string());
        let arguments = fs::read_to_string(folder.join("cmdline")).ok()?;
        Self::read(&fs::read_to_string(folder.join("stat")).ok()?, arguments.split('\0'))
    }

    /// From what `/proc/ID/stat` says, and its arguments. The name is in brackets, and may have some itself.
    pub(super) fn read<'a>(stat: &str, arguments: impl Iterator<Item = &'a str>) -> Option<Self> {
        let (head, tail) = stat.rsplit_once(") ")?;
        let (id, name) = head.split_once(" (")?;
        Some(Self {
            id: id.parse().ok()?,
            parent: tail.split(' ').nth(1)?.parse().ok()?,
            name: name.to_owned(),
            arguments: arguments.map(str::to_owned).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(id: i32, parent: i32, line: &str) -> Process {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let name = arguments[0].rsplit('/').next().unwrap_or_default().trim_end_matches(':').to_owned();
        Process { id, parent, name, arguments }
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
    fn of_server_and_supervisor_the_first_process_is_killed_and_of_the_agent_the_last() {
        assert_eq!(Victim::Server(EngineKind::Postgres).find(&pod()), Some(41));
        assert_eq!(Victim::Supervisor.find(&pod()), Some(30));
        assert_eq!(Victim::Agent.find(&pod()), Some(21));
    }

    #[test]
    fn a_pod_without_such_a_process_has_no_victim() {
        assert_eq!(Victim::Server(EngineKind::Mysql).find(&pod()), None);
    }
}
