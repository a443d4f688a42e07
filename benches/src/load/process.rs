//! A benchmark process, which can be suspended between time slices.

use std::ops::Range;
use std::os::fd::OwnedFd;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

/// A running sysbench or pgbench process, killed on drop.
pub(super) struct BenchProcess {
    pidfd: OwnedFd,
    output: JoinHandle<std::io::Result<Output>>,
    /// The process counts as hung if it has not exited by then.
    deadline: Instant,
}

/// The periods in which a benchmark was running, oldest first.
#[derive(Default)]
pub(super) struct TimeSlices(Vec<Range<Instant>>);

impl BenchProcess {
    /// Starts the benchmark. Signals reach only the spawned process, so `command` must `exec` the benchmark rather than fork it.
    pub(super) fn start(mut command: Command, time_limit: Duration) -> Result<Self> {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.spawn().context("start the benchmark")?;
        let pidfd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).context("watch the benchmark")?;
        Ok(Self { pidfd, output: spawn_blocking(|| child.wait_with_output()), deadline: Instant::now() + time_limit })
    }

    /// Resumes the process for at most `length`. Returns its output if it has exited; do not call it again then.
    pub(super) async fn run_for(&mut self, length: Duration) -> Result<Option<String>> {
        self.signal(Signal::CONT);
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        let Ok(result) = timeout(length.min(remaining), &mut self.output).await else {
            ensure!(length < remaining, "the benchmark does not end");
            self.signal(Signal::STOP);
            return Ok(None);
        };
        ok_stdout(&result.context("wait for the benchmark")?.context("read the benchmark's output")?).map(Some)
    }

    fn signal(&self, signal: Signal) {
        let _ignored = pidfd_send_signal(&self.pidfd, signal);
    }
}

impl Drop for BenchProcess {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

impl TimeSlices {
    pub(super) fn add(&mut self, slice: Range<Instant>) {
        self.0.push(slice);
    }

    /// The time not spent suspended during the final `window`, which is the duration that the benchmark reports. The benchmark's
    /// clock starts after its clients have logged in, and includes suspensions.
    pub(super) fn running_time_within(&self, window: Duration) -> Duration {
        let Some(end) = self.0.last().map(|slice| slice.end) else { return Duration::ZERO };
        self.0.iter().map(|slice| (end - slice.start).min(window).saturating_sub(end - slice.end)).sum()
    }
}

fn ok_stdout(output: &Output) -> Result<String> {
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(text);
    }
    let combined = format!("{text}{}", String::from_utf8_lossy(&output.stderr));
    let tail: Vec<&str> = combined.lines().rev().filter(|line| !line.trim().is_empty()).take(6).collect();
    bail!("the benchmark failed ({}): {}", output.status, tail.into_iter().rev().collect::<Vec<_>>().join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn running_time_excludes_logins_and_suspensions() {
        let zero = Instant::now();
        let slices = TimeSlices([(0, 100), (200, 300), (400, 450)].map(|(from, to)| zero + from * MS..zero + to * MS).into());
        assert_eq!([450, 380, 300, 20].map(|window| slices.running_time_within(window * MS).as_millis()), [250, 180, 150, 20]);
    }

    #[tokio::test]
    async fn suspended_benchmark_resumes_and_hung_one_fails() {
        let spawn_sleep = |seconds: &str, limit_ms: u32| {
            let mut command = Command::new("sleep");
            command.arg(seconds);
            BenchProcess::start(command, limit_ms * MS).expect("start")
        };
        let mut short = spawn_sleep("1", 60_000);
        assert_eq!(short.run_for(MS).await.expect("run one time slice"), None);
        assert_eq!(short.run_for(Duration::MAX).await.expect("run to completion"), Some(String::new()));
        spawn_sleep("100", 10).run_for(Duration::MAX).await.expect_err("exceed the time limit");
    }
}
