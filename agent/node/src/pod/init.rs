//! The init process of the agent's container. It starts the agent, and restarts it immediately if it is killed.
//!
//! The kubelet is too slow for that, because the primary's lease expires within seconds. It takes one or two seconds to restart a
//! container, and backs off from the second restart on: 10 s, 20 s … 5 min.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use regent_sys::fs;
use rustix::process::{DumpableBehavior, Pid, Signal, kill_process, set_dumpable_behavior};
use tokio::signal::unix::{SignalKind, signal};

/// An agent that is killed within this time of its start counts as an early death.
const MIN_UPTIME: Duration = Duration::from_secs(10);
/// This many consecutive early deaths end the container, so that the kubelet's backoff takes over.
const MAX_EARLY_DEATHS: u32 = 3;

/// Hides this process's memory and files from the server, which runs as the same user and may share the process namespace.
pub(super) fn set_undumpable() {
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        tracing::warn!(%error, "The database user can inspect this agent if the containers share a process namespace");
    }
}

/// Runs this binary with the same arguments plus `child_flag`, until the child exits by itself or SIGTERM arrives.
pub fn supervise_agent(child_flag: &str) -> anyhow::Result<ExitCode> {
    set_undumpable();
    let binary = std::env::current_exe().context("cannot find this binary")?;
    let start = || Command::new(&binary).args(std::env::args_os().skip(1)).arg(child_flag).spawn();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run(start, MIN_UPTIME)).map(ExitCode::from)
}

/// Stops this pod's agent, so that the kubelet restarts it from the pod's current image. Before Kubernetes 1.32, that is not
/// automatic.
///
/// # Errors
/// No agent runs here, or it belongs to another user.
pub fn restart() -> anyhow::Result<()> {
    let processes = fs::read_dir("/proc").context("cannot list processes")?.flatten();
    let mut pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    // Search by command line, because with a shared process namespace the init process is not PID 1.
    let init = pids.find(|pid| fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| is_init(&line)));
    let init = init.and_then(Pid::from_raw).context("no agent runs here: run this in the regent-agent container of a pod")?;
    kill_process(init, Signal::TERM).context("stop the agent")
}

fn is_init(command_line: &[u8]) -> bool {
    let args: Vec<&[u8]> = command_line.split(|byte| *byte == 0).collect();
    let has = |word: &str| args.contains(&word.as_bytes());
    has("agent") && has("--kubernetes") && !has("--kept")
}

/// Restarts the agent whenever it is killed. Returns the exit code of its last run.
async fn run(start: impl Fn() -> std::io::Result<Child>, min_uptime: Duration) -> anyhow::Result<u8> {
    // Subscribe before the first start, so that no exit is missed.
    let mut ended = signal(SignalKind::child()).context("watch for the agent's exit")?;
    let mut terminate = signal(SignalKind::terminate()).context("listen to SIGTERM")?;
    let (mut is_stopping, mut early_deaths) = (false, 0);
    loop {
        let started = Instant::now();
        let mut child = start().context("cannot start the agent")?;
        let status = loop {
            if let Some(status) = child.try_wait().context("wait for the agent")? {
                break status;
            }
            tokio::select! {
                _ = ended.recv() => {}
                _ = terminate.recv() => {
                    is_stopping = true;
                    // The child is not reaped yet, so its PID cannot have been reused.
                    let _gone = kill_process(Pid::from_child(&child), Signal::TERM);
                }
            }
        };
        early_deaths = if started.elapsed() < min_uptime { early_deaths + 1 } else { 0 };
        if is_stopping || status.code().is_some() || early_deaths == MAX_EARLY_DEATHS {
            return Ok(exit_code(status));
        }
        tracing::warn!(%status, "The agent was killed; restarting it");
    }
}

/// As in a shell, a killed process gives 128 plus the signal number.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `script` with a persistent directory in `$0`. Returns the exit code and the number of starts.
    async fn run_supervised(script: &str, min_uptime: Duration) -> (u8, usize) {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let script = format!("mktemp \"$0\"/start.XXXXXX >/dev/null; {script}");
        let start = || Command::new("sh").args(["-c", &script]).arg(dir.path()).spawn();
        let code = run(start, min_uptime).await.expect("run the supervised process");
        (code, dir.path().read_dir().expect("list the directory").count())
    }

    #[test]
    fn init_process_is_recognized_by_its_arguments() {
        assert!(is_init(b"/regent\0agent\0--kubernetes\0"));
        assert!(!is_init(b"/regent\0agent\0--kubernetes\0--kept\0") && !is_init(b"/regent\0restart\0"));
    }

    #[tokio::test]
    async fn agent_is_restarted_after_a_kill_but_not_after_an_exit() {
        let killed_once = "[ $(ls \"$0\" | wc -l) -gt 1 ] || kill -9 $$; exit 7";
        assert_eq!(run_supervised(killed_once, Duration::ZERO).await, (7, 2));
    }

    #[tokio::test]
    async fn container_exits_after_the_agent_is_killed_soon_after_start_three_times_in_a_row() {
        assert_eq!(run_supervised("kill -9 $$", Duration::from_secs(600)).await, (137, 3));
    }
}
