//! `regent reload`: replaces the running agent, while the supervisor keeps the server running.
//!
//! ```text
//!   regent reload ── reload.sock ──► agent ──► installed binary: is the configuration valid? ──► exec
//!         └── API: wait until the new agent has its role again
//! ```
//!
//! The agent runs the check itself, so the check has the new agent's user and sandbox. `exec` keeps the process ID, so a service
//! manager sees no exit. The failover protocol treats a reload like a crash of the agent.

mod listener;

use std::fs::File;
use std::net::TcpListener;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
pub(crate) use listener::listen;
use regent_archive::Agent;
use regent_core::Reason;
use regent_core::message::{Role, ServerStatus};
use regent_core::view::ClusterView;
use regent_node::config::Config;
use regent_sys::fs;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

const SOCKET: &str = "reload.sock";
/// The two request bytes, and the reply on success. Any other reply is an error message.
const CHECK_REQUEST: u8 = b'c';
const RELOAD_REQUEST: u8 = b'r';
const ACCEPTED: &str = "ok";
/// The timeout for the whole reload. It is shorter than the 90 s that systemd allows by default.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(80);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Reload the agent that uses this configuration file.
    #[arg(long, env = "REGENT_CONFIG", default_value = regent_node::config::source::INSTALLED_FILE)]
    config: PathBuf,
    /// Run the checks without restarting the agent.
    #[arg(long)]
    dry_run: bool,
    /// End this agent if it is too old to reload. systemd passes this flag, and restarts the agent.
    #[arg(long, hide = true, conflicts_with = "dry_run", value_parser = clap::value_parser!(i32).range(2..))]
    main_pid: Option<i32>,
    /// Only check that the configuration suits the running agent, which has this identity and passes this flag.
    #[arg(long, hide = true)]
    running_as: Option<String>,
    /// Do not expect these ports of the running agent to be free.
    #[arg(long, hide = true)]
    running_on: Vec<u16>,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let config = Config::load(&args.config)?;
    if let Some(running) = &args.running_as {
        return check_new_config(&config, running, &args.running_on);
    }
    regent_consensus::tls::install_provider();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async { timeout(RELOAD_TIMEOUT, reload(args, &config)).await });
    println!(
        "{}: {}",
        config.member.name,
        result.context("the agent is not ready in time: read its log, and run `regentctl list`")??
    );
    Ok(())
}

async fn reload(args: &Args, config: &Config) -> anyhow::Result<&'static str> {
    let (api, name) = (Agent::new(config.listen.host, config.listen.api)?, &config.member.name);
    let before = api.cluster().await.unwrap_or_default();
    // Refuse during a shutdown or change of primary: the new agent would forget the shutdown, or kill a half-promoted server.
    let is_busy = before.named(name).is_some_and(|me| {
        me.leaving || me.role == Role::Promoting || (me.role == Role::Primary && (before.stopped || before.switchover.is_some()))
    });
    ensure!(!is_busy, Reason::NotReady.tag("a shutdown or a change of primary is in progress: try again"));
    let mut agent = match (connect(config).await, args.main_pid.filter(|pid| runs_replaced_binary(*pid)).and_then(Pid::from_raw))
    {
        (Ok(agent), _) => agent,
        // Return without waiting, because systemd restarts the agent only after this command has ended.
        (Err(_), Some(pid)) => {
            crate::check::check_agent(config)?;
            kill_process(pid, Signal::HUP)?;
            return Ok("the running agent is too old to reload, so systemd restarts it");
        }
        (Err(error), None) => {
            bail!("no agent listens in {}: {error}. Check that it runs, and use its user or root", config.directory.display())
        }
    };
    agent.write_u8(if args.dry_run { CHECK_REQUEST } else { RELOAD_REQUEST }).await?;
    let mut reply = String::new();
    // The `exec` closes the connection, so all later API replies come from the new agent.
    agent.read_to_string(&mut reply).await?;
    ensure!(reply == ACCEPTED, "the agent was not reloaded: {}", reply.trim_start_matches(ACCEPTED));
    if args.dry_run {
        return Ok("the agent can be reloaded");
    }
    while !api.cluster().await.is_ok_and(|now| is_ready(&before, &now, name)) {
        sleep(POLL_INTERVAL).await;
    }
    Ok("the new agent is ready")
}

async fn connect(config: &Config) -> std::io::Result<UnixStream> {
    // Root connects through a file descriptor, because the agent's user owns the directory and could plant a symlink. The
    // descriptor's path in `/proc` is also short enough for a socket address.
    if fs::is_root() {
        return UnixStream::connect(&fs::pin(config.directory.join(SOCKET))?).await;
    }
    let directory = fs::open(&config.directory)?;
    UnixStream::connect(short_socket_path(&directory)).await
}

/// The socket's path through `/proc/self/fd`, because the real path may exceed the 108 bytes of a socket address.
fn short_socket_path(directory: &File) -> String {
    format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd())
}

#[allow(clippy::disallowed_methods, reason = "the kernel controls this link")]
fn runs_replaced_binary(pid: i32) -> bool {
    std::fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|path| !path.exists())
}

/// Whether the new agent has regained the Raft leader, supervisor and role that the old agent had.
fn is_ready(before: &ClusterView, now: &ClusterView, name: &str) -> bool {
    let (old, Some(new)) = (before.named(name), now.named(name)) else { return before.members.is_empty() };
    let has_leader = before.leader.is_none() || (now.leader.is_some() && new.age_ms.is_some());
    let had_role = old.is_some_and(|old| matches!(old.role, Role::Primary | Role::Replica)) && before.leader.is_some();
    let has_role = (new.writable || new.role == Role::Replica) && new.position.is_some();
    let has_supervisor = new.server != ServerStatus::Unknown || old.is_some_and(|old| old.server == ServerStatus::Unknown);
    has_leader && has_supervisor && (has_role || !had_role)
}

/// The settings that cannot change while the server runs. Agents of different versions compare this text.
fn immutable_settings(config: &Config) -> String {
    let id = config.configured_id().map(|id| format!(", ID {}", id.0)).unwrap_or_default();
    let server = config.database.as_ref().map(|database| {
        format!(
            ", ports {:?}, directories {} and {}",
            config.server_ports(),
            database.data_dir.display(),
            database.run_dir.display()
        )
    });
    let socket = config.supervisor.as_ref().map(|supervisor| format!(", supervisor {}", supervisor.socket.display()));
    let (server, socket) = (server.unwrap_or_default(), socket.unwrap_or_default());
    format!("{} of {} ({}{id}{server}{socket})", config.member.name, config.cluster, config.engine)
}

fn ports(config: &Config) -> impl Iterator<Item = u16> {
    [config.listen.peer, config.listen.api, config.listen.read_write].into_iter().chain(config.listen.read_only)
}

fn check_new_config(config: &Config, running: &str, bound_ports: &[u16]) -> anyhow::Result<()> {
    let (wanted, host) = (immutable_settings(config), config.listen.host);
    ensure!(
        wanted == running,
        Reason::ConfigInvalid.tag(format!("a reload cannot change {running} to {wanted}: restart the member"))
    );
    crate::check::check_agent(config)?;
    for port in ports(config) {
        TcpListener::bind((host, if bound_ports.contains(&port) { 0 } else { port }))
            .with_context(|| Reason::ConfigInvalid.tag(format!("cannot listen on {host}:{port}")))?;
    }
    Ok(())
}
