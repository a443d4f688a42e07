//! A cluster that goes on when the program that started it ends: `up` and `down`.
//!
//! ```text
//!   up ──► hold (a process of its own: owns the cluster, plays the kubelet) ──► state file
//!   down ──► SIGTERM to hold, which removes everything ──► state file gone
//! ```

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use regent_core::view::ClusterView;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Source, interrupted, runtime_dir};
use crate::ensure_in_time;
use crate::options::ClusterOptions;

/// Longest time until a new cluster is healthy.
const HEALTH: Duration = Duration::from_secs(180);
/// Longest time until everything is removed.
const END: Duration = Duration::from_secs(180);
/// Pause between two looks at the state file.
const POLL: Duration = Duration::from_millis(100);

/// What `down` and a second `up` need to know.
#[derive(Debug, Serialize, Deserialize)]
struct State {
    pid: i32,
    /// Shown when the cluster is healthy.
    hints: String,
}

/// Starts a cluster in the background and tells what to try.
///
/// # Errors
/// When one runs already, or the new one does not become healthy.
pub async fn up(options: &ClusterOptions) -> Result<()> {
    if let Some(state) = running() {
        bail!("a cluster runs already; `make down` ends it\n{}", state.hints);
    }
    // Here and not in the background, so that its progress is seen.
    let source = options.source()?;
    let mut child = spawn_holder(options, &source)?;
    println!("Starting {} members of {}; log: {}", options.members, options.engine, log_file().display());
    let started = tokio::select! {
        started = started(&mut child) => started,
        signal = interrupted() => signal.and_then(|()| bail!("interrupted: the cluster is ended")),
    };
    if started.is_err() {
        end(&mut child).await?;
    }
    started
}

/// Waits until the background process has a healthy cluster.
async fn started(child: &mut Child) -> Result<()> {
    let until = Instant::now() + HEALTH + END;
    loop {
        if let Some(state) = running() {
            println!("{}", state.hints);
            return Ok(());
        }
        if let Some(status) = child.try_wait().context("look at the background process")? {
            eprintln!("{}", fs::read_to_string(log_file()).unwrap_or_default());
            bail!("the cluster did not start ({status})");
        }
        ensure_in_time!(Instant::now() < until, "the cluster is not healthy after {HEALTH:?}; see {}", log_file().display());
        tokio::time::sleep(POLL).await;
    }
}

/// Ends a background process whose cluster nobody will use, and waits until everything is removed.
async fn end(child: &mut Child) -> Result<()> {
    let until = Instant::now() + END;
    while child.try_wait().context("look at the background process")?.is_none() {
        ensure_in_time!(Instant::now() < until, "the background process {} has not ended after {END:?}", child.id());
        if let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
            // It may not have begun to listen when the first one came.
            kill_process(pid, Signal::TERM).context("end the background process")?;
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

/// Owns the background cluster until a signal ends it.
///
/// # Errors
/// When the cluster does not become healthy.
pub async fn hold(options: &ClusterOptions) -> Result<()> {
    let cluster = options.builder()?.start().await.context("start the cluster")?;
    let view = match cluster.wait_healthy(HEALTH).await {
        Ok(view) => view,
        Err(error) => {
            eprintln!("{}", cluster.tails(30));
            return Err(error);
        }
    };
    let pid = i32::try_from(std::process::id()).context("name this process")?;
    let state = State { pid, hints: hints(&cluster, &view)? };
    let (path, part) = (state_file(), state_file().with_extension("part"));
    fs::write(&part, serde_json::to_vec(&state)?).context("write the state file")?;
    fs::rename(&part, &path).context("publish the state file")?;
    // The signal thread ends this process and removes the cluster.
    std::future::pending::<()>().await;
    drop(cluster);
    Ok(())
}

/// Ends the background cluster and waits until everything is removed.
///
/// # Errors
/// When it does not end.
pub async fn down() -> Result<()> {
    let Some(state) = running() else {
        println!("No cluster runs in the background; `make up` starts one.");
        let _stale = fs::remove_file(state_file());
        return Ok(());
    };
    let pid = Pid::from_raw(state.pid).context("read the state file")?;
    let holder = pidfd_open(pid, PidfdFlags::empty()).context("find the background process")?;
    pidfd_send_signal(&holder, Signal::TERM).context("end the background process")?;
    let until = Instant::now() + END;
    while is_holder(state.pid) {
        ensure_in_time!(Instant::now() < until, "the background process {} has not ended after {END:?}", state.pid);
        tokio::time::sleep(POLL).await;
    }
    fs::remove_file(state_file()).context("remove the state file")?;
    println!("The cluster is gone, with its data. `make up` starts another, `make demo` shows failovers.");
    Ok(())
}

fn spawn_holder(options: &ClusterOptions, source: &Source) -> Result<Child> {
    let _stale = fs::remove_file(state_file());
    fs::create_dir_all(runtime_dir()).context("make the runtime directory")?;
    let log = fs::File::create(log_file()).context("make the log of the background process")?;
    let mut command = Command::new(std::env::current_exe().context("find this program")?);
    command.arg("hold").args(options.to_args());
    if let Source::Rootfs(root) = source {
        command.env("REGENT_ROOTFS", root);
    }
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    // Ctrl-C in the terminal is not for the background.
    command.process_group(0).spawn().context("start the background process")
}

/// The state of a cluster that really runs.
fn running() -> Option<State> {
    let state: State = serde_json::from_slice(&fs::read(state_file()).ok()?).ok()?;
    is_holder(state.pid).then_some(state)
}

fn is_holder(pid: i32) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).nth(1) == Some(b"hold")
}

fn state_file() -> PathBuf {
    runtime_dir().join("up.json")
}

fn log_file() -> PathBuf {
    runtime_dir().join("up.log")
}

/// What a person may want to try.
fn hints(cluster: &Cluster, view: &ClusterView) -> Result<String> {
    let first = cluster.databases().next().context("find a member with a database")?;
    let (host, port) = (first.host, first.ports.read_write);
    let password = cluster.base().join("secrets/app");
    let inside = if let Source::Rootfs(root) = cluster.source() { format!("chroot {} ", root.display()) } else { String::new() };
    let client = match cluster.engine().as_str() {
        "postgres" => format!(
            "PGPASSWORD=$(cat {}) {inside}{} \"host={host} port={port} user=app dbname=app\"",
            password.display(),
            psql(cluster.source()),
        ),
        engine => format!("MYSQL_PWD=$(cat {}) {inside}{engine} -h {host} -P {port} -u app app", password.display()),
    };
    let ctl = std::env::current_exe().context("find this program")?.with_file_name("regentctl");
    let ctl = format!("{} --address {} --token-file {}", ctl.display(), first.api_address(), cluster.token_file().display());
    let primary = view.primary.context("find the primary")?;
    let primary = *cluster.server_pids(primary)?.first().context("find the primary's server")?;
    let lines = [
        format!("{} runs with {} members in {}", cluster.engine(), cluster.members().len(), cluster.base().display()),
        String::new(),
        format!("  see it        {ctl} list"),
        format!("                curl -s http://{}/cluster", first.api_address()),
        format!("  web console   {ctl} console"),
        format!("  switch over   {ctl} switchover"),
        format!("  write to it   {client}"),
        format!("  break it      kill -9 {primary}"),
        format!("  its logs      tail -f {}/logs/*.log", cluster.base().display()),
        "  end it        make down".to_owned(),
    ];
    Ok(lines.join("\n"))
}

/// Debian's psql is a script in Perl that the root file system does not have.
fn psql(source: &Source) -> String {
    let Source::Rootfs(root) = source else { return "psql".into() };
    let dirs = fs::read_dir(root.join("usr/lib/postgresql")).into_iter().flatten().flatten();
    let found = dirs.map(|entry| entry.path().join("bin/psql")).find(|path| path.is_file());
    let found = found.and_then(|path| Some(Path::new("/").join(path.strip_prefix(root).ok()?)));
    found.map_or_else(|| "psql".into(), |path| path.display().to_string())
}
