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
use isolation::{Isolated, Limits};
use regent_core::server_settings::plain_name;
use regent_core::{MemberId, Reason};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{EngineError, Fault, Host, Renewal, Status};
use regent_supervisor::protocol::{Ask, Done, Exited, Start};
use regent_sys::fs;
pub use tablespaces::{record as record_tablespaces, redirect_wal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::exit_diagnosis;
use super::supervisor_link::{LinkEvent, SupervisorLink};
use crate::config::{Config, Database};
use crate::ports::Port;
use crate::setup::engine_of;

/// The supervisor answers within this; it may have to wait for a predecessor's end.
const SUPERVISOR: Duration = Duration::from_secs(30);
/// Small requests.
const SHORT: Duration = Duration::from_secs(5);
/// Longest start, crash recovery included.
const START: Duration = Duration::from_secs(12 * 3600);
/// Longest orderly stop: everything that is in memory may have to be written. Then the server is killed, and the stop has failed.
const STOP: Duration = Duration::from_secs(1800);
/// One look at a server that starts.
const STATUS: Duration = Duration::from_secs(2);
/// Between two looks.
const KNOCK_AGAIN: Duration = Duration::from_millis(50);
/// While a server stops, the agent's own connections are ended this often.
const DISCONNECT_EACH: Duration = Duration::from_millis(200);
/// Lines of the supervisor's and the server's that are kept.
const LINES: usize = 40;

/// A private server. Dropped, it is killed.
pub struct TemporaryServer {
    engine: Arc<dyn DatabaseEngine>,
    host: Isolated,
    news: watch::Receiver<SupervisorStatus>,
    /// The number of the server's run.
    run: AtomicU64,
    supervisor: Supervisor,
    _ports: [Port; 2],
}

/// The process, and the directory that goes with it.
struct Supervisor {
    child: Child,
    run_dir: PathBuf,
    said: Arc<Mutex<VecDeque<String>>>,
}

/// What the supervisor has told.
#[derive(Clone, Debug, Default)]
struct SupervisorStatus {
    connected: bool,
    ended: Option<Exited>,
}

// === impl TemporaryServer ===

impl TemporaryServer {
    /// A server by the settings' own command on `data_dir`, which no other supervisor may own; it is not started yet. `name` tells the
    /// private servers of one process apart, in a few letters: its sockets' paths must stay short.
    ///
    /// # Errors
    /// The settings have no server, or the supervisor did not start; in its words.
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
        // Files outside of the data directory are those of the member's own server.
        let is_own = |name: &str| {
            data_dir == database.data_dir && (regent_engine::parts_data(name) || plain_name(name) == "innodb_directories")
        };
        settings.server_settings.retain(|(name, _)| is_own(name) || !regent_engine::leads_elsewhere(config.engine, name));
        settings.data_dir = data_dir.to_owned();
        // Nobody but this process comes.
        settings.client_rules = None;
        settings.run_dir.clone_from(&run_dir);
        "127.0.0.1".clone_into(&mut settings.listen);
        let free = || Port::any().context("no free port on 127.0.0.1");
        let ports = [free()?, free()?];
        [settings.port, settings.admin_port] = ports.each_ref().map(|port| port.number);
        let limits = Some(Limits::new(config.engine, &settings, database, supervisor));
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
        let (tell, news) = watch::channel(SupervisorStatus::default());
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                tell.send_modify(|news| match event {
                    LinkEvent::Connected(_) => news.connected = true,
                    LinkEvent::Lost => news.connected = false,
                    LinkEvent::Exited(exited) => news.ended = Some(exited),
                    LinkEvent::Progress(line) => tracing::debug!(line, "Job"),
                    LinkEvent::Dying | LinkEvent::ShutdownRequested => {}
                });
            }
        });
        supervisor.wait_for(news.clone()).await?;
        Ok(Self { engine, host: Isolated { link, limits }, news, run: AtomicU64::new(0), supervisor, _ports: ports })
    }

    /// Lifts the isolation: the data are no copy.
    pub fn on_original_data(mut self) -> Self {
        self.host.limits = None;
        self
    }

    /// The engine of this server.
    pub fn engine(&self) -> &dyn DatabaseEngine {
        &*self.engine
    }

    /// The same, for use after the server has ended.
    pub fn shared_engine(&self) -> Arc<dyn DatabaseEngine> {
        Arc::clone(&self.engine)
    }

    /// The supervisor of this server.
    pub fn host(&self) -> &dyn Host {
        &self.host
    }

    /// Its sockets lie here.
    pub fn run_dir(&self) -> &Path {
        &self.supervisor.run_dir
    }

    /// Starts the server as a member's server starts: read-only, detached, closed. It has its own position when this returns.
    ///
    /// # Errors
    /// It ended, in its last words; or it refuses the agent's account.
    pub async fn start(&self) -> Result<Status, EngineError> {
        self.engine.prepare_start(&self.host).await?;
        let first = self.engine.start();
        match self.start_as(first.clone()).await {
            Ok(status) => Ok(status),
            Err(error) => {
                // What a server says at its end may tell how the next one starts.
                let next = self.engine.start();
                if next == first { Err(error) } else { self.start_as(next).await }
            }
        }
    }

    /// Like [`TemporaryServer::start`], but never without the user's settings file.
    ///
    /// # Errors
    /// As [`TemporaryServer::start`].
    pub async fn start_with_all_settings(&self) -> Result<Status, EngineError> {
        self.engine.prepare_start(&self.host).await?;
        self.start_as(self.engine.start()).await
    }

    /// Starts the server with the passwords of the settings, whatever it knows. See [`Engine::renew`].
    ///
    /// # Errors
    /// As [`TemporaryServer::start`].
    pub async fn start_renewed(&self, renewal: Renewal) -> Result<Status, EngineError> {
        let status = self.start_as(renewal.start).await?;
        if !renewal.after.is_empty() {
            self.host().ask(Ask::Write { files: renewal.after }, SHORT).await?;
        }
        Ok(status)
    }

    /// Starts the server in a way of the caller's own, and waits until it answers and has what it received.
    ///
    /// # Errors
    /// As [`TemporaryServer::start`].
    pub(crate) async fn start_as(&self, start: Start) -> Result<Status, EngineError> {
        self.launch(start).await?;
        let until = Instant::now() + START;
        loop {
            match self.engine.status(STATUS).await {
                Ok(_) => break,
                Err(error) if matches!(error.fault, Fault::Unreachable | Fault::Timeout) && Instant::now() < until => {}
                Err(error) => return Err(error),
            }
            self.still_runs()?;
            sleep(KNOCK_AGAIN).await;
        }
        self.engine.recover(&self.host, START).await?;
        self.engine.status(SHORT).await
    }

    /// Starts the server, and waits for nothing.
    ///
    /// # Errors
    /// The supervisor refused.
    pub(crate) async fn launch(&self, start: Start) -> Result<(), EngineError> {
        let started = self.host().ask(Ask::Start(start), SUPERVISOR).await?;
        if let Done::Started { run, .. } = started {
            self.run.store(run, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Fails once the server that was started has ended.
    ///
    /// # Errors
    /// In its last words.
    pub fn still_runs(&self) -> Result<(), EngineError> {
        let news = self.news.borrow().clone();
        match news.ended.filter(|exited| exited.run == self.run.load(Ordering::Relaxed)) {
            Some(exited) => {
                if let Some(recovery) = self.engine.wal_recovery() {
                    recovery.heed(&exited.tail);
                }
                let how = match (exited.code, exited.signal) {
                    (_, Some(signal)) => format!("the server was killed by signal {signal}"),
                    (code, _) => format!("the server exited with {}", code.unwrap_or_default()),
                };
                let words = exit_diagnosis::of(&exited.tail, true, "the port");
                Err(EngineError::new("start", Fault::Server, format!("{how}: {words}")))
            }
            None if !news.connected => Err(EngineError::new("start", Fault::Unreachable, "the supervisor has exited")),
            None => Ok(()),
        }
    }

    /// Stops the server in order.
    ///
    /// # Errors
    /// It had to be killed, or ended in an error: nothing may be built on what it left.
    pub async fn stop(&self) -> Result<(), EngineError> {
        let how = self.engine.stop_mode();
        let kill_after_ms = u64::try_from(STOP.as_millis()).unwrap_or(u64::MAX);
        let mut stopped = pin!(self.host().ask(Ask::Stop { how, kill_after_ms }, STOP + SUPERVISOR));
        let done = loop {
            match timeout(DISCONNECT_EACH, &mut stopped).await {
                Ok(done) => break done,
                // A server that shuts down waits for its clients, the agent included.
                Err(_) => self.engine.disconnect(),
            }
        };
        self.engine.disconnect();
        match done? {
            Done::Stopped(None) => Ok(()),
            Done::Stopped(Some(exit)) if exit.code == Some(0) => Ok(()),
            other => Err(EngineError::new("stop", Fault::Server, format!("the server did not stop cleanly: {other:?}"))),
        }
    }

    /// Stops the server and its supervisor. Nothing holds the data directory afterwards.
    ///
    /// # Errors
    /// As [`TemporaryServer::stop`].
    pub async fn close(mut self) -> Result<(), EngineError> {
        self.stop().await?;
        let _gone = self.host.ask(Ask::Exit, SHORT).await;
        let until = Instant::now() + SHORT;
        while matches!(self.supervisor.child.try_wait(), Ok(None)) && Instant::now() < until {
            sleep(KNOCK_AGAIN).await;
        }
        Ok(())
    }
}

// === impl Supervisor ===

impl Supervisor {
    fn start(mut command: Command, run_dir: PathBuf) -> anyhow::Result<Self> {
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().context("cannot start a supervisor")?;
        let said = Arc::default();
        if let Some(output) = child.stderr.take() {
            let said = Arc::clone(&said);
            std::thread::Builder::new().name("private".to_owned()).spawn(move || listen(output, &said))?;
        }
        Ok(Self { child, run_dir, said })
    }

    async fn wait_for(&mut self, mut news: watch::Receiver<SupervisorStatus>) -> anyhow::Result<()> {
        let until = Instant::now() + SUPERVISOR;
        while !news.borrow_and_update().connected {
            if let Some(status) = self.child.try_wait()? {
                // Its last words may still be on their way.
                sleep(KNOCK_AGAIN).await;
                bail!("the supervisor exited ({status}): {}", self.last_line());
            }
            ensure!(Instant::now() < until, "the supervisor does not answer: {}", self.last_line());
            let _news = timeout(KNOCK_AGAIN, news.changed()).await;
        }
        Ok(())
    }

    fn last_line(&self) -> String {
        let said = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        said.back().map(|line| line.trim_start_matches("regent-supervisor: ").to_owned()).unwrap_or_default()
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // The server is bound to it, and ends with it.
        let _ended = self.child.kill();
        let _reaped = self.child.wait();
        let _removed = fs::remove_dir_all(&self.run_dir);
    }
}

fn listen(output: ChildStderr, said: &Mutex<VecDeque<String>>) {
    for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line).into_owned();
        tracing::debug!(line, "Temporary server");
        let mut said = said.lock().unwrap_or_else(PoisonError::into_inner);
        if said.len() == LINES {
            said.pop_front();
        }
        said.push_back(line);
    }
}

/// What [`TemporaryServer::open`] has its supervisor do first: end with process `parent`.
pub fn bind(parent: Option<u32>) -> anyhow::Result<()> {
    let Some(parent) = parent else { return Ok(()) };
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    let now = rustix::process::getppid().map_or(0, |pid| pid.as_raw_nonzero().get().unsigned_abs());
    ensure!(now == parent, "the process that started this server has exited");
    Ok(())
}

/// In the member's run directory; beside it where there is none yet, for whoever makes that gives it to the server's user.
fn run_dir(database: &Database, name: &str) -> PathBuf {
    let own = format!("{name}{}", std::process::id());
    if database.run_dir.is_dir() {
        return database.run_dir.join(own);
    }
    let mut beside = database.run_dir.clone().into_os_string();
    beside.push(format!(".{own}"));
    beside.into()
}
