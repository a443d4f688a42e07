//! The init process of the agent's container. It starts the agent, and restarts it immediately if it is killed.
//!
//! The primary's lease expires within seconds. The kubelet takes one or two seconds to restart a container, and backs off from
//! the second restart on: 10 s, 20 s … 5 min.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use regent_sys::fs;
use rustix::process::{DumpableBehavior, Pid, Signal, kill_process, set_dumpable_behavior};
use tokio::signal::unix::{SignalKind, signal};

/// An agent that is killed sooner after its start died early.
const STEADY: Duration = Duration::from_secs(10);
/// This many that died early, one after the other, end the container: then the kubelet's growing pauses are what is wanted.
const EARLY_MAX: u32 = 3;

/// The server's processes have the same user: where the containers of a pod see each other's, they could read this one's memory, and its
/// files.
pub(super) fn close() {
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        tracing::warn!(%error, "The database user can inspect this agent if the containers share a process namespace");
    }
}

/// Runs this program again with the same arguments and `kept`, until it ends by itself or is told to by SIGTERM.
///
/// # Errors
/// If it cannot be started.
pub fn keep(kept: &str) -> anyhow::Result<ExitCode> {
    close();
    let program = std::env::current_exe().context("find this program")?;
    let start = || Command::new(&program).args(std::env::args_os().skip(1)).arg(kept).spawn();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run(start, STEADY)).map(ExitCode::from)
}

/// Ends the agent of this pod: the kubelet starts it anew, from the image that the pod names by now. Before Kubernetes 1.32 it does not do
/// so by itself.
///
/// # Errors
/// If none runs here, or another user's.
pub fn restart() -> anyhow::Result<()> {
    let processes = fs::read_dir("/proc").context("look for the agent")?.flatten();
    let mut numbers = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    // With a process namespace of the whole pod it is not number 1.
    let first = numbers.find(|number| fs::read(format!("/proc/{number}/cmdline")).is_ok_and(|line| is_keeper(&line)));
    let first = first.and_then(Pid::from_raw).context("no agent runs here: run this in the regent-agent container of a pod")?;
    kill_process(first, Signal::TERM).context("stop the agent")
}

fn is_keeper(command_line: &[u8]) -> bool {
    let words: Vec<&[u8]> = command_line.split(|byte| *byte == 0).collect();
    let has = |word: &str| words.contains(&word.as_bytes());
    has("agent") && has("--kubernetes") && !has("--kept")
}

/// The exit code of the last agent.
async fn run(start: impl Fn() -> std::io::Result<Child>, steady: Duration) -> anyhow::Result<u8> {
    // Before the first start: no end may be missed.
    let mut ended = signal(SignalKind::child()).context("watch for the agent's exit")?;
    let mut terminate = signal(SignalKind::terminate()).context("listen to SIGTERM")?;
    let (mut told, mut early) = (false, 0);
    loop {
        let began = Instant::now();
        let mut child = start().context("start the agent")?;
        let status = loop {
            if let Some(status) = child.try_wait().context("wait for the agent")? {
                break status;
            }
            tokio::select! {
                _ = ended.recv() => {}
                _ = terminate.recv() => {
                    told = true;
                    // It is not collected yet, so the number is still its own.
                    let _gone = kill_process(Pid::from_child(&child), Signal::TERM);
                }
            }
        };
        early = if began.elapsed() < steady { early + 1 } else { 0 };
        if told || status.code().is_some() || early == EARLY_MAX {
            return Ok(code_of(status));
        }
        tracing::warn!(%status, "The agent was killed; restarting it");
    }
}

/// As a shell tells it: of a killed process 128 and the signal.
fn code_of(status: ExitStatus) -> u8 {
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `script`, which finds in `$0` a folder that outlives it; returns the exit code and how often it was started.
    async fn kept(script: &str, steady: Duration) -> (u8, usize) {
        let folder = tempfile::tempdir().expect("a folder");
        let script = format!("mktemp \"$0\"/start.XXXXXX >/dev/null; {script}");
        let start = || Command::new("sh").args(["-c", &script]).arg(folder.path()).spawn();
        let code = run(start, steady).await.expect("it is started");
        (code, folder.path().read_dir().expect("the folder").count())
    }

    #[test]
    fn the_first_process_is_known_by_its_words() {
        assert!(is_keeper(b"/regent\0agent\0--kubernetes\0"));
        assert!(!is_keeper(b"/regent\0agent\0--kubernetes\0--kept\0") && !is_keeper(b"/regent\0restart\0"));
    }

    #[tokio::test]
    async fn a_killed_agent_is_started_again_and_one_that_ends_by_itself_is_not() {
        let killed_once = "[ $(ls \"$0\" | wc -l) -gt 1 ] || kill -9 $$; exit 7";
        assert_eq!(kept(killed_once, Duration::ZERO).await, (7, 2));
    }

    #[tokio::test]
    async fn the_third_agent_in_a_row_that_is_killed_right_after_its_start_ends_the_container() {
        assert_eq!(kept("kill -9 $$", Duration::from_secs(600)).await, (137, 3));
    }
}
