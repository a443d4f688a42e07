//! A benchmark's process, which may be held still between its turns.

use std::ops::Range;
use std::os::fd::OwnedFd;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

/// Killed when it is dropped.
pub(super) struct Running {
    process: OwnedFd,
    output: JoinHandle<std::io::Result<Output>>,
    /// It hangs if it has not ended by then.
    deadline: Instant,
}

/// When a benchmark had the machine, oldest first.
#[derive(Default)]
pub(super) struct Turns(Vec<Range<Instant>>);

// === impl Running ===

impl Running {
    /// `command` must become the benchmark, and not start it as a child.
    pub(super) fn start(mut command: Command, limit: Duration) -> Result<Self> {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.spawn().context("start the benchmark")?;
        let process = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).context("watch the benchmark")?;
        Ok(Self { process, output: spawn_blocking(|| child.wait_with_output()), deadline: Instant::now() + limit })
    }

    /// Lets it run for `length` at most. What it has printed, if it has ended: it takes no further turn then.
    pub(super) async fn turn(&mut self, length: Duration) -> Result<Option<String>> {
        self.signal(Signal::CONT);
        let left = self.deadline.saturating_duration_since(Instant::now());
        let Ok(ended) = timeout(length.min(left), &mut self.output).await else {
            ensure!(length < left, "the benchmark does not end");
            self.signal(Signal::STOP);
            return Ok(None);
        };
        printed(&ended.context("wait for the benchmark")?.context("read the benchmark's output")?).map(Some)
    }

    fn signal(&self, signal: Signal) {
        let _has_ended = pidfd_send_signal(&self.process, signal);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

// === impl Turns ===

impl Turns {
    pub(super) fn add(&mut self, turn: Range<Instant>) {
        self.0.push(turn);
    }

    /// How much of them lies in the `last` time before their end: a benchmark's own clock begins after its logins, and goes on while it stands.
    pub(super) fn within(&self, last: Duration) -> Duration {
        let Some(end) = self.0.last().map(|turn| turn.end) else { return Duration::ZERO };
        self.0.iter().map(|turn| (end - turn.start).min(last).saturating_sub(end - turn.end)).sum()
    }
}

fn printed(output: &Output) -> Result<String> {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(text);
    }
    let said = format!("{text}{}", String::from_utf8_lossy(&output.stderr));
    let end: Vec<&str> = said.lines().rev().filter(|line| !line.trim().is_empty()).take(6).collect();
    bail!("the benchmark failed ({}): {}", output.status, end.into_iter().rev().collect::<Vec<_>>().join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn neither_logins_nor_the_turns_of_the_other_side_count_as_time() {
        let zero = Instant::now();
        let turns = Turns([(0, 100), (200, 300), (400, 450)].map(|(from, to)| zero + from * MS..zero + to * MS).into());
        assert_eq!([450, 380, 300, 20].map(|last| turns.within(last * MS).as_millis()), [250, 180, 150, 20]);
    }

    #[tokio::test]
    async fn a_benchmark_goes_on_with_its_next_turn_and_one_that_hangs_is_an_error() {
        let sleeps = |seconds: &str, limit: u32| {
            let mut command = Command::new("sleep");
            command.arg(seconds);
            Running::start(command, limit * MS).expect("start")
        };
        let mut short = sleeps("1", 60_000);
        assert_eq!(short.turn(MS).await.expect("a turn"), None);
        assert_eq!(short.turn(Duration::MAX).await.expect("its end"), Some(String::new()));
        sleeps("100", 10).turn(Duration::MAX).await.expect_err("it hangs");
    }
}
