//! A temporary database server that only this process can reach. It runs on any data directory under its own supervisor, which
//! exits whenever this process ends.
//!
//! ```text
//!   open ─► regent supervise (own socket, own run directory) ─► start ─► engine(), host() ─► stop ─► start … ─► close
//! ```
//!
//! The thread that opens the server must outlive it, because the supervisor is bound to that thread.

mod isolation;
pub mod keyring;
mod tablespaces;

use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
pub use isolation::holds_data;
use isolation::{IsolatedHost, Isolation};
use regent_core::server_settings::{TRUST_FUNCTION_CREATORS, canonical_name, variable_name, without_modifiers};
use regent_core::{MemberId, Reason};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Fault, Host, PasswordReset, Status};
use regent_supervisor::protocol::{Exited, Rpc, RpcReply, Start};
use regent_sys::fs;
pub use tablespaces::{record as record_tablespaces, redirect_wal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::exit_diagnosis;
use super::supervisor_link::{LinkEvent, SupervisorLink};
pub use crate::compat::server_temporary::*;
use crate::config::{Config, Database};
use crate::ports::Port;
use crate::setup::engine_of;

/// How long the supervisor may take to respond. A new supervisor first waits until the previous supervisor of the data directory
/// has exited.
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(30);
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the server may take to start, including crash recovery.
const START_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
/// A clean shutdown may have to flush all buffers. After this time the server is killed, and the stop fails.
const STOP_TIMEOUT: Duration = Duration::from_secs(1800);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often the agent closes its own connections while the server stops.
const DISCONNECT_INTERVAL: Duration = Duration::from_millis(200);
/// How many output lines of the supervisor and the server are kept.
const TAIL_LINES: usize = 40;

/// Dropping it kills the server.
pub struct TemporaryServer {
    engine: Arc<dyn DatabaseEngine>,
    host: IsolatedHost,
    link_status: watch::Receiver<SupervisorStatus>,
    /// The supervisor's run number of the current server process.
    run_number: AtomicU64,
    supervisor: Supervisor,
    _ports: [Port; 2],
}

/// The supervisor process and its run directory. Both are removed on drop.
struct Supervisor {
    child: Child,
    run_dir: PathBuf,
    output_tail: Arc<Mutex<VecDeque<String>>>,
}

#[derive(Clone, Debug, Default)]
struct SupervisorStatus {
    connected: bool,
    last_exit: Option<Exited>,
}

impl TemporaryServer {
    /// Starts a supervisor for the configured server command on `data_dir`, which no other supervisor may own. Does not start the
    /// server. `name` distinguishes the temporary servers of one process, and must be short to fit socket paths.
    ///
    /// # Errors
    /// No server is configured, or the supervisor did not start.
    pub async fn open(config: &Config, me: MemberId, data_dir: &Path, name: &str) -> anyhow::Result<Self> {
        let (Some(supervisor), Some(database)) = (&config.supervisor, &config.database) else {
            bail!(Reason::WrongMember.tag("a witness has no database server"));
        };
        ensure!(
            !supervisor.command.is_empty(),
            Reason::ConfigInvalid.tag("`supervisor.command` is needed, for example [mysqld]")
        );
        let run_dir = run_dir(database, name);
        let mut settings = config.engine_config(me).map_err(|message| anyhow!(message))?.context("no database server")?;
        // Drop parameters that point outside the data directory, because the files there belong to the member's live server. If
        // this server runs on the member's own data, keep those that locate the data.
        let locates_data = |name: &str| {
            data_dir == database.data_dir && (regent_engine::relocates_data(name) || canonical_name(name) == "innodb_directories")
        };
        settings.server_settings.retain(|(name, _)| locates_data(name) || !regent_engine::is_external_path(config.engine, name));
        // With this parameter off, a replay would refuse the functions that were created while it was on.
        settings.server_settings.retain(|(name, _)| without_modifiers(&variable_name(name)) != TRUST_FUNCTION_CREATORS);
        settings.data_dir = data_dir.to_owned();
        // No client authentication rules are needed, because only this process connects.
        settings.client_rules = None;
        settings.run_dir.clone_from(&run_dir);
        "127.0.0.1".clone_into(&mut settings.listen);
        let free_port = || Port::any().context("no free port on 127.0.0.1");
        let ports = [free_port()?, free_port()?];
        [settings.port, settings.admin_port] = ports.each_ref().map(|port| port.number);
        let isolation = Some(Isolation::new(config.engine, &settings, database, supervisor));
        let engine = engine_of(config.engine, settings)?;
        let socket = run_dir.join("s");
        let mut command = Command::new(crate::own_binary::path());
        command.arg("supervise").arg("--bound-to").arg(std::process::id().to_string()).arg("--socket").arg(&socket);
        command.arg("--data-dir").arg(data_dir).arg("--run-dir").arg(&run_dir);
        command.args(supervisor.user.iter().flat_map(|user| ["--user", user]));
        command.args(supervisor.root.iter().flat_map(|root| ["--root".as_ref(), root.as_os_str()]));
        command.arg("--").args(&supervisor.command);
        let mut supervisor = Supervisor::start(command, run_dir)?;
        let (link, mut events) = SupervisorLink::connect(&socket);
        let (sender, status) = watch::channel(SupervisorStatus::default());
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                sender.send_modify(|status| match event {
                    LinkEvent::Connected(_) => status.connected = true,
                    LinkEvent::Lost => status.connected = false,
                    LinkEvent::Exited(exited) => status.last_exit = Some(exited),
                    LinkEvent::Progress(line) => tracing::debug!(line, "Job"),
                    LinkEvent::Dying | LinkEvent::ShutdownRequested => {}
                });
            }
        });
        supervisor.await_connected(status.clone()).await?;
        Ok(Self {
            engine,
            host: IsolatedHost { link, isolation },
            link_status: status,
            run_number: AtomicU64::new(0),
            supervisor,
            _ports: ports,
        })
    }

    /// Disables the sandbox, for a server that runs on the original data. The sandbox is meant only for servers on a copy.
    pub fn on_original_data(mut self) -> Self {
        self.host.isolation = None;
        self
    }

    pub fn engine(&self) -> &dyn DatabaseEngine {
        &*self.engine
    }

    /// An engine handle that can outlive the server.
    pub fn shared_engine(&self) -> Arc<dyn DatabaseEngine> {
        Arc::clone(&self.engine)
    }

    pub fn host(&self) -> &dyn Host {
        &self.host
    }

    /// The directory of the server's sockets.
    pub fn run_dir(&self) -> &Path {
        &self.supervisor.run_dir
    }

    /// Starts the server like a member's: read-only, detached from replication and closed to clients. Returns once recovery has
    /// established its position.
    ///
    /// # Errors
    /// The server exited, or refuses the agent's account.
    pub async fn start(&self) -> Result<Status, EngineError> {
        self.engine.prepare_start(&self.host).await?;
        let first = self.engine.start_request();
        match self.start_with(first.clone()).await {
            Ok(status) => Ok(status),
            Err(error) => {
                // Retry once if the engine has changed the start options in response to the failed start's output.
                let next = self.engine.start_request();
                if next == first { Err(error) } else { self.start_with(next).await }
            }
        }
    }

    /// Like [`TemporaryServer::start`], but does not retry a failed start. A retry could leave out the user's configuration file.
    ///
    /// # Errors
    /// As [`TemporaryServer::start`].
    pub async fn start_with_all_settings(&self) -> Result<Status, EngineError> {
        self.engine.prepare_start(&self.host).await?;
        self.start_with(self.engine.start_request()).await
    }

    /// Starts the server and resets its passwords to the configured ones. See `Accounts::password_reset_start`.
    ///
    /// # Errors
    /// As [`TemporaryServer::start`].
    pub async fn start_with_password_reset(&self, reset: PasswordReset) -> Result<Status, EngineError> {
        let status = self.start_with(reset.start).await?;
        if !reset.after.is_empty() {
            self.host().call_supervisor(Rpc::Write { files: reset.after }, RPC_TIMEOUT).await?;
        }
        Ok(status)
    }

    /// Starts the server with custom options. Waits until it responds and has applied the transactions that it had received.
    ///
    /// # Errors
    /// As [`TemporaryServer::start`].
    pub(crate) async fn start_with(&self, start: Start) -> Result<Status, EngineError> {
        self.launch(start).await?;
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            match self.engine.status(STATUS_TIMEOUT).await {
                Ok(_) => break,
                Err(error) if matches!(error.fault, Fault::Unreachable | Fault::Timeout) && Instant::now() < deadline => {}
                Err(error) => return Err(error),
            }
            self.check_running()?;
            sleep(POLL_INTERVAL).await;
        }
        self.engine.recover(&self.host, START_TIMEOUT).await?;
        self.engine.status(RPC_TIMEOUT).await
    }

    /// Starts the server without waiting for it.
    pub(crate) async fn launch(&self, start: Start) -> Result<(), EngineError> {
        let started = self.host().call_supervisor(Rpc::Start(start), SUPERVISOR_TIMEOUT).await?;
        if let RpcReply::Started { run, .. } = started {
            self.run_number.store(run, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Fails with the cause if the server has exited.
    pub fn check_running(&self) -> Result<(), EngineError> {
        let status = self.link_status.borrow().clone();
        match status.last_exit.filter(|exited| exited.run == self.run_number.load(Ordering::Relaxed)) {
            Some(exited) => {
                if let Some(recovery) = self.engine.wal_recovery() {
                    recovery.record_start_failure(&exited.tail);
                }
                let exit = match (exited.code, exited.signal) {
                    (_, Some(signal)) => format!("the server was killed by signal {signal}"),
                    (code, _) => format!("the server exited with {}", code.unwrap_or_default()),
                };
                let cause = exit_diagnosis::explain(&exited.tail, true, "the port");
                Err(EngineError::new("start", Fault::Server, format!("{exit}: {cause}")))
            }
            None if !status.connected => Err(EngineError::new("start", Fault::Unreachable, "the supervisor has exited")),
            None => Ok(()),
        }
    }

    /// Shuts the server down cleanly.
    ///
    /// # Errors
    /// The server was killed or exited with an error. Its data must then not be used.
    pub async fn stop(&self) -> Result<(), EngineError> {
        let mode = self.engine.stop_mode();
        let kill_after_ms = u64::try_from(STOP_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
        let mut stopped =
            pin!(self.host().call_supervisor(Rpc::Stop { how: mode, kill_after_ms }, STOP_TIMEOUT + SUPERVISOR_TIMEOUT));
        let reply = loop {
            match timeout(DISCONNECT_INTERVAL, &mut stopped).await {
                Ok(reply) => break reply,
                // Close this process's connections, because a server that shuts down waits for all its clients.
                Err(_) => self.engine.disconnect(),
            }
        };
        self.engine.disconnect();
        match reply? {
            RpcReply::Stopped(None) => Ok(()),
            RpcReply::Stopped(Some(exit)) if exit.code == Some(0) => Ok(()),
            other => Err(EngineError::new("stop", Fault::Server, format!("the server did not stop cleanly: {other:?}"))),
        }
    }

    /// Stops the server and its supervisor. Nothing holds the data directory afterwards.
    ///
    /// # Errors
    /// As [`TemporaryServer::stop`].
    pub async fn close(mut self) -> Result<(), EngineError> {
        self.stop().await?;
        let _reply = self.host.call_supervisor(Rpc::Exit, RPC_TIMEOUT).await;
        let deadline = Instant::now() + RPC_TIMEOUT;
        while matches!(self.supervisor.child.try_wait(), Ok(None)) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl Supervisor {
    fn start(mut command: Command, run_dir: PathBuf) -> anyhow::Result<Self> {
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().context("cannot start a supervisor")?;
        let tail = Arc::default();
        if let Some(output) = child.stderr.take() {
            let tail = Arc::clone(&tail);
            std::thread::Builder::new().name("private".to_owned()).spawn(move || collect_output(output, &tail))?;
        }
        Ok(Self { child, run_dir, output_tail: tail })
    }

    async fn await_connected(&mut self, mut link_status: watch::Receiver<SupervisorStatus>) -> anyhow::Result<()> {
        let deadline = Instant::now() + SUPERVISOR_TIMEOUT;
        while !link_status.borrow_and_update().connected {
            if let Some(status) = self.child.try_wait()? {
                // Give the reader thread time to collect the supervisor's last output.
                sleep(POLL_INTERVAL).await;
                bail!("the supervisor exited ({status}): {}", self.last_line());
            }
            ensure!(Instant::now() < deadline, "the supervisor does not answer: {}", self.last_line());
            let _changed = timeout(POLL_INTERVAL, link_status.changed()).await;
        }
        Ok(())
    }

    fn last_line(&self) -> String {
        let tail = self.output_tail.lock().unwrap_or_else(PoisonError::into_inner);
        tail.back().map(|line| line.trim_start_matches("regent-supervisor: ").to_owned()).unwrap_or_default()
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // The server is bound to the supervisor, and dies with it.
        let _ended = self.child.kill();
        let _reaped = self.child.wait();
        let _removed = fs::remove_dir_all(&self.run_dir);
    }
}

fn collect_output(output: ChildStderr, tail: &Mutex<VecDeque<String>>) {
    for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line).into_owned();
        tracing::debug!(line, "Temporary server");
        let mut tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
        if tail.len() == TAIL_LINES {
            tail.pop_front();
        }
        tail.push_back(line);
    }
}

/// Makes this process die with `parent`. A supervisor spawned by [`TemporaryServer::open`] calls it first.
pub fn bind_to_parent(parent: Option<u32>) -> anyhow::Result<()> {
    let Some(parent) = parent else { return Ok(()) };
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    let actual = rustix::process::getppid().map_or(0, |pid| pid.as_raw_nonzero().get().unsigned_abs());
    ensure!(actual == parent, "the process that started this server has exited");
    Ok(())
}

/// The path of the temporary server's run directory. It is inside the member's run directory, or next to it if that does not
/// exist yet. This function creates no directory, because whoever creates one must make the server's user its owner.
fn run_dir(database: &Database, name: &str) -> PathBuf {
    let dir_name = format!("{name}{}", std::process::id());
    if database.run_dir.is_dir() {
        return database.run_dir.join(dir_name);
    }
    let mut sibling = database.run_dir.clone().into_os_string();
    sibling.push(format!(".{dir_name}"));
    sibling.into()
}
