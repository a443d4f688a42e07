//! Tests that `regent adopt` can be repeated or undone after it was killed at any step.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::old_server::OldServer;
use super::snapshot::Snapshot;
use super::{FIRST_MEMBER, adopt};
use crate::cluster::Cluster;
use crate::ensure_in_time;

/// The step names in `adoption.json`.
const STEPS: [&str; 5] = ["begun", "stopped", "moved", "claiming", "adopted"];
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The process to kill when a step is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KillTarget {
    /// `regent adopt` itself.
    Command,
    /// The temporary server on which `regent adopt` creates Regent's accounts.
    Server,
}

/// Kills the command once at each step, and its temporary server once. Every second case repeats the adoption before undoing it.
pub(super) async fn run(cluster: &Cluster, old: &mut OldServer<'_>, before: &Snapshot) -> Result<()> {
    let cases = STEPS.map(|step| (step, KillTarget::Command)).into_iter().chain([("claiming", KillTarget::Server)]);
    for (number, (step, victim)) in cases.enumerate() {
        kill_at_step(cluster, old.data_dir(), step, victim).with_context(|| format!("{victim:?} at {step}"))?;
        let context = || format!("after the {victim:?} was killed at {step}");
        if number % 2 == 1 {
            adopt(cluster, &["--from", old.data_dir(), "--stop"]).with_context(context)?;
        }
        adopt(cluster, &["--undo"]).with_context(context)?;
        // The killed command may already have signalled the old server, so finish the shutdown before starting it again.
        old.stop().await.with_context(context)?;
        old.start().await.with_context(context)?;
        before.ensure_unchanged(&old.snapshot().await?, true).with_context(context)?;
    }
    Ok(())
}

fn kill_at_step(cluster: &Cluster, old_data_dir: &str, step: &str, victim: KillTarget) -> Result<()> {
    let settings: Value = serde_json::from_str(&fs::read_to_string(cluster.config_file(FIRST_MEMBER)?)?)?;
    let journal = Path::new(settings["directory"].as_str().context("the agent's directory")?).join("adoption.json");
    let mut command = cluster.regent_command()?;
    command.arg("adopt").arg("--config").arg(cluster.config_file(FIRST_MEMBER)?).args(["--from", old_data_dir, "--stop"]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().context("run regent adopt")?;
    let deadline = Instant::now() + STEP_TIMEOUT;
    let data = cluster.data_dir(FIRST_MEMBER)?;
    loop {
        let text = fs::read_to_string(&journal).unwrap_or_default();
        let reached = serde_json::from_str::<Value>(&text).is_ok_and(|journal| journal["step"] == step);
        let server = if victim == KillTarget::Server { temporary_server_pid(&data) } else { None };
        match (reached, victim, server) {
            (true, KillTarget::Command, _) => break child.kill().context("kill the command")?,
            (true, KillTarget::Server, Some(server)) => break kill_process(server, Signal::KILL).context("kill its server")?,
            _ => {}
        }
        // If the command finishes before the step is observed, skip this kill. The remaining steps are still tested.
        if child.try_wait()?.is_some() {
            break;
        }
        ensure_in_time!(Instant::now() < deadline, "it was not reached");
        std::thread::sleep(Duration::from_millis(1));
    }
    let output = child.wait_with_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(victim == KillTarget::Command || stderr.contains("repeat `regent adopt"), "the error names no next step: {stderr}");
    Ok(())
}

/// The lowest PID among the server processes that run in this data directory.
fn temporary_server_pid(data: &Path) -> Option<Pid> {
    let pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let link = |pid: i32, name: &str| fs::read_link(PathBuf::from(format!("/proc/{pid}/{name}"))).ok();
    let is_server = |pid: &i32| {
        let binary = link(*pid, "exe").and_then(|exe| Some(exe.file_name()?.to_string_lossy().into_owned())).unwrap_or_default();
        link(*pid, "cwd").is_some_and(|cwd| cwd.ends_with(data.strip_prefix("/").unwrap_or(data)))
            && ["postgres", "mysqld", "mariadbd"].contains(&binary.as_str())
    };
    pids.filter(is_server).min().and_then(Pid::from_raw)
}
