//! An adoption that is killed at any of its steps can be repeated, and taken back.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::old::OldServer;
use super::snapshot::Snapshot;
use super::{FIRST, adopt};
use crate::cluster::Cluster;
use crate::ensure_in_time;

/// As the journal names them.
const STEPS: [&str; 5] = ["begun", "stopped", "moved", "claiming", "adopted"];
/// For a step to be reached.
const REACHED: Duration = Duration::from_secs(60);

/// Who is killed when a step is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    /// The command.
    Command,
    /// The server that it makes Regent's accounts with.
    Server,
}

/// Kills the command once at each step, and its private server once; every other time the adoption is repeated before it is taken back.
pub(super) async fn play(cluster: &Cluster, old: &mut OldServer<'_>, before: &Snapshot) -> Result<()> {
    let all = STEPS.map(|step| (step, Victim::Command)).into_iter().chain([("claiming", Victim::Server)]);
    for (number, (step, victim)) in all.enumerate() {
        kill_at(cluster, old.data(), step, victim).with_context(|| format!("{victim:?} at {step}"))?;
        let context = || format!("after the {victim:?} was killed at {step}");
        if number % 2 == 1 {
            adopt(cluster, &["--from", old.data(), "--stop"]).with_context(context)?;
        }
        adopt(cluster, &["--undo"]).with_context(context)?;
        // The command may have told it to stop just before it was killed: then it runs, but not for long.
        old.stop().await.with_context(context)?;
        old.start().await.with_context(context)?;
        before.compare(&old.snapshot().await?, true).with_context(context)?;
    }
    Ok(())
}

fn kill_at(cluster: &Cluster, from: &str, step: &str, victim: Victim) -> Result<()> {
    let settings: Value = serde_json::from_str(&fs::read_to_string(cluster.settings_file(FIRST)?)?)?;
    let journal = Path::new(settings["directory"].as_str().context("the agent's directory")?).join("adoption.json");
    let mut command = cluster.regent_command()?;
    command.arg("adopt").arg("--config").arg(cluster.settings_file(FIRST)?).args(["--from", from, "--stop"]);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().context("run regent adopt")?;
    let until = Instant::now() + REACHED;
    let data = cluster.data_dir(FIRST)?;
    loop {
        let text = fs::read_to_string(&journal).unwrap_or_default();
        let reached = serde_json::from_str::<Value>(&text).is_ok_and(|journal| journal["step"] == step);
        let server = if victim == Victim::Server { private_server(&data) } else { None };
        match (reached, victim, server) {
            (true, Victim::Command, _) => break child.kill().context("kill the command")?,
            (true, Victim::Server, Some(server)) => break kill_process(server, Signal::KILL).context("kill its server")?,
            _ => {}
        }
        // It may have been too fast for us: then it has ended, and the next step is to be interrupted all the same.
        if child.try_wait()?.is_some() {
            break;
        }
        ensure_in_time!(Instant::now() < until, "it was not reached");
        std::thread::sleep(Duration::from_millis(1));
    }
    let ended = child.wait_with_output()?;
    let said = String::from_utf8_lossy(&ended.stderr).into_owned();
    ensure!(victim == Victim::Command || said.contains("repeat `regent adopt"), "it does not say how it goes on: {said}");
    Ok(())
}

/// The first process of the server that works on this directory.
fn private_server(data: &Path) -> Option<Pid> {
    let numbers = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let link = |pid: i32, name: &str| fs::read_link(PathBuf::from(format!("/proc/{pid}/{name}"))).ok();
    let is_server = |pid: &i32| {
        let program = link(*pid, "exe").and_then(|exe| Some(exe.file_name()?.to_string_lossy().into_owned())).unwrap_or_default();
        link(*pid, "cwd").is_some_and(|cwd| cwd.ends_with(data.strip_prefix("/").unwrap_or(data)))
            && ["postgres", "mysqld", "mariadbd"].contains(&program.as_str())
    };
    numbers.filter(is_server).min().and_then(Pid::from_raw)
}
