//! `up` and `down`: a cluster that outlives the command that started it.
//!
//! ```text
//!   up ──► hold (a separate process that owns the cluster and restarts its processes) ──► state file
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

use crate::cluster::{Binaries, Cluster, runtime_dir, wait_for_interrupt};
use crate::ensure_in_time;
use crate::options::ClusterOptions;

const HEALTH_TIMEOUT: Duration = Duration::from_secs(180);
const STOP_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Content of the state file, read by `down` and by a second `up`.
#[derive(Debug, Serialize, Deserialize)]
struct State {
    pid: i32,
    /// Example commands, printed once the cluster is healthy.
    hints: String,
}

/// Starts a cluster in the background and prints example commands. Fails if one is already running.
pub async fn up(options: &ClusterOptions) -> Result<()> {
    if let Some(state) = live_state() {
        bail!("a cluster runs already; `make down` ends it\n{}", state.hints);
    }
    // Build the servers' chroot in the foreground, so that the user sees the progress.
    let binaries = options.binaries()?;
    let mut child = spawn_daemon(options, &binaries)?;
    println!("Starting {} members of {}; log: {}", options.members, options.engine, log_file().display());
    let result = tokio::select! {
        result = wait_started(&mut child) => result,
        signal = wait_for_interrupt() => signal.and_then(|()| bail!("interrupted: the cluster was stopped")),
    };
    if result.is_err() {
        stop_daemon(&mut child).await?;
    }
    result
}

/// Waits until the background process has a healthy cluster.
async fn wait_started(child: &mut Child) -> Result<()> {
    let deadline = Instant::now() + HEALTH_TIMEOUT + STOP_TIMEOUT;
    loop {
        if let Some(state) = live_state() {
            println!("{}", state.hints);
            return Ok(());
        }
        if let Some(status) = child.try_wait().context("inspect the background process")? {
            eprintln!("{}", fs::read_to_string(log_file()).unwrap_or_default());
            bail!("the cluster did not start ({status})");
        }
        ensure_in_time!(
            Instant::now() < deadline,
            "the cluster is not healthy after {HEALTH_TIMEOUT:?}; see {}",
            log_file().display()
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Stops the background process after a failed start, and waits for its cleanup.
async fn stop_daemon(child: &mut Child) -> Result<()> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while child.try_wait().context("inspect the background process")?.is_none() {
        ensure_in_time!(Instant::now() < deadline, "the background process {} has not ended after {STOP_TIMEOUT:?}", child.id());
        if let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
            // The signal is repeated, because the first one may arrive before the handler is installed.
            kill_process(pid, Signal::TERM).context("end the background process")?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The `hold` subcommand: the background process that owns the cluster until it gets a signal.
pub async fn run_daemon(options: &ClusterOptions) -> Result<()> {
    let cluster = options.builder()?.start().await.context("start the cluster")?;
    let view = match cluster.wait_healthy(HEALTH_TIMEOUT).await {
        Ok(view) => view,
        Err(error) => {
            eprintln!("{}", cluster.log_tails(30));
            return Err(error);
        }
    };
    let pid = i32::try_from(std::process::id()).context("name this process")?;
    let state = State { pid, hints: usage_hints(&cluster, &view)? };
    let (path, temp) = (state_file(), state_file().with_extension("part"));
    fs::write(&temp, serde_json::to_vec(&state)?).context("write the state file")?;
    fs::rename(&temp, &path).context("publish the state file")?;
    // The signal thread ends this process and removes the cluster.
    std::future::pending::<()>().await;
    drop(cluster);
    Ok(())
}

/// Stops the background cluster and waits until everything is removed.
pub async fn down() -> Result<()> {
    let Some(state) = live_state() else {
        println!("No cluster runs in the background; `make up` starts one.");
        let _stale = fs::remove_file(state_file());
        return Ok(());
    };
    let pid = Pid::from_raw(state.pid).context("read the state file")?;
    let daemon = pidfd_open(pid, PidfdFlags::empty()).context("find the background process")?;
    pidfd_send_signal(&daemon, Signal::TERM).context("end the background process")?;
    let deadline = Instant::now() + STOP_TIMEOUT;
    while is_daemon(state.pid) {
        ensure_in_time!(Instant::now() < deadline, "the background process {} has not ended after {STOP_TIMEOUT:?}", state.pid);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    fs::remove_file(state_file()).context("remove the state file")?;
    println!("The cluster is gone, with its data. `make up` starts another, `make demo` shows failovers.");
    Ok(())
}

fn spawn_daemon(options: &ClusterOptions, binaries: &Binaries) -> Result<Child> {
    let _stale = fs::remove_file(state_file());
    fs::create_dir_all(runtime_dir()).context("create the runtime directory")?;
    let log = fs::File::create(log_file()).context("create the log of the background process")?;
    let mut command = Command::new(std::env::current_exe().context("find this program")?);
    command.arg("hold").args(options.to_args());
    if let Binaries::Rootfs(root) = binaries {
        command.env("REGENT_ROOTFS", root);
    }
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    // A separate process group keeps Ctrl-C in the terminal from reaching the background process.
    command.process_group(0).spawn().context("start the background process")
}

/// Reads the state file. `None` if it is missing or its process has exited.
fn live_state() -> Option<State> {
    let state: State = serde_json::from_slice(&fs::read(state_file()).ok()?).ok()?;
    is_daemon(state.pid).then_some(state)
}

fn is_daemon(pid: i32) -> bool {
    let cmdline = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    cmdline.split(|byte| *byte == 0).nth(1) == Some(b"hold")
}

fn state_file() -> PathBuf {
    runtime_dir().join("up.json")
}

fn log_file() -> PathBuf {
    runtime_dir().join("up.log")
}

/// Example commands for the user.
fn usage_hints(cluster: &Cluster, view: &ClusterView) -> Result<String> {
    let first = cluster.database_members().next().context("find a member with a database")?;
    let (host, port) = (first.host, first.ports.read_write);
    let password = cluster.base_dir().join("secrets/app");
    let chroot =
        if let Binaries::Rootfs(root) = cluster.binaries() { format!("chroot {} ", root.display()) } else { String::new() };
    let client = match cluster.engine().as_str() {
        "postgres" => format!(
            "PGPASSWORD=$(cat {}) {chroot}{} \"host={host} port={port} user=app dbname=app\"",
            password.display(),
            psql_path(cluster.binaries()),
        ),
        engine => format!("MYSQL_PWD=$(cat {}) {chroot}{engine} -h {host} -P {port} -u app app", password.display()),
    };
    let ctl = crate::cluster::regentctl_binary()?;
    let ctl = format!("{} --address {} --token-file {}", ctl.display(), first.api_address(), cluster.token_file().display());
    let primary = view.primary.context("find the primary")?;
    let primary = *cluster.server_pids(primary)?.first().context("find the primary's server")?;
    let lines = [
        format!("{} runs with {} members in {}", cluster.engine(), cluster.members().len(), cluster.base_dir().display()),
        String::new(),
        format!("  see it        {ctl} list"),
        format!("                curl -s http://{}/cluster", first.api_address()),
        format!("  web console   {ctl} console"),
        format!("  switch over   {ctl} switchover"),
        format!("  write to it   {client}"),
        format!("  break it      kill -9 {primary}"),
        format!("  its logs      tail -f {}/logs/*.log", cluster.base_dir().display()),
        "  end it        make down".to_owned(),
    ];
    Ok(lines.join("\n"))
}

/// The path of the `psql` binary. In the servers' chroot it bypasses Debian's Perl wrapper, which cannot run there.
fn psql_path(binaries: &Binaries) -> String {
    let Binaries::Rootfs(root) = binaries else { return "psql".into() };
    let dirs = fs::read_dir(root.join("usr/lib/postgresql")).into_iter().flatten().flatten();
    let found = dirs.map(|entry| entry.path().join("bin/psql")).find(|path| path.is_file());
    let found = found.and_then(|path| Some(Path::new("/").join(path.strip_prefix(root).ok()?)));
    found.map_or_else(|| "psql".into(), |path| path.display().to_string())
}
