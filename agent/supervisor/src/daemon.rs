//! The supervisor's main loop: it polls all event sources, then handles them. It never blocks on a disk, a pipe or the agent.
//! Even if it did, the dead-man's switch has its own thread and would still kill the server before its lease expires.

mod canary;
mod children;
mod jobs;
mod requests;
mod suspension;

use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use regent_sys::fs;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::mm::MlockAllFlags;
use signal_hook::consts::{SIGCHLD, SIGINT, SIGTERM};

use crate::account::Account;
use crate::agent_link::{AgentLink, Ticket};
use crate::block_device::BlockDevice;
use crate::clock::to_timespec;
use crate::control_socket::ControlSocket;
use crate::cpu_saturation::CpuWait;
use crate::data_reader::DataReader;
use crate::error::Error;
use crate::log::Log;
use crate::options::Options;
use crate::outer::{is_outer_process_dead, take_signal};
use crate::probe::Probe;
use crate::process_tree::KillScope;
use crate::protocol::{Event, Exited, RpcReply};
use crate::switch::DeadManSwitch;
use crate::usage::UsageMeter;
use crate::wake::Waker;
use crate::worker::Worker;

use children::Server;
use jobs::Job;

/// The interval between SIGKILL passes while processes remain.
const KILL_INTERVAL: Duration = Duration::from_millis(5);

/// How long the agent has to switch over after the first SIGTERM, before a second SIGTERM kills the server.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(30);

/// The maximum number of requests that wait for the process tree to be empty.
const WAITERS_MAX: usize = 64;

/// The environment determined at startup.
#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) options: Options,
    pub(crate) account: Option<Account>,
    pub(crate) kill_scope: KillScope,
    /// Optional features that the operating system denied.
    pub(crate) denied_features: Vec<String>,
    pub(crate) oom_score_adj: Option<i32>,
    /// Whether a parent supervisor process runs outside the PID namespace. Polling standard output detects its exit.
    pub(crate) has_outer_process: bool,
    /// Whether this is the first process of a container, as the server's own user.
    pub(crate) in_container: bool,
}

/// The limit on unauthenticated connections. Beyond it the oldest is dropped, because the real agent sends its hello at once.
const UNAUTHENTICATED_MAX: usize = 4;

/// Everything that the main loop owns.
#[derive(Debug)]
struct Daemon {
    setup: Setup,
    nonce: u64,
    socket: ControlSocket,
    agent_link: Option<AgentLink>,
    /// The newest connections that have not authenticated yet.
    unauthenticated: [Option<AgentLink>; UNAUTHENTICATED_MAX],
    link_count: u64,
    signals: UnixStream,
    sigchld: UnixStream,
    wake: Waker,
    switch: Arc<DeadManSwitch>,
    worker: Worker,
    probe: Probe,
    probe_ticket: Option<Ticket>,
    usage_meter: UsageMeter,
    data_reader: DataReader,
    device: Option<BlockDevice>,
    cpu_wait: CpuWait,
    child_nice: Option<i32>,
    log: Log,
    server: Option<Server>,
    job: Option<Job>,
    /// How many times the server was started.
    start_count: u64,
    last_exit: Option<Exited>,
    /// The pending `Kill` and `Stop` requests.
    exit_waiters: Vec<Ticket>,
    shutdown_requested_at: Option<Instant>,
    disconnected_at: Instant,
    /// Set to kill all processes and then exit.
    exiting: bool,
}

/// Runs until the supervisor must exit. The caller has made this process PID 1 or a subreaper.
pub(crate) fn run(setup: Setup) -> Result<ExitCode, Error> {
    let mut daemon = Daemon::new(setup)?;
    loop {
        daemon.wait();
        daemon.handle_events();
        if daemon.exiting && daemon.is_idle() {
            break;
        }
    }
    let _ = fs::remove_file(&daemon.setup.options.socket);
    daemon.log.close();
    Ok(ExitCode::SUCCESS)
}

/// A socket that becomes readable when one of these signals comes.
pub(crate) fn signal_pipe(signals: &[i32]) -> Result<UnixStream, Error> {
    let (reader, writer) = UnixStream::pair().map_err(Error::system("create a socket pair"))?;
    reader.set_nonblocking(true).map_err(Error::system("make a socket non-blocking"))?;
    for signal in signals {
        let end = writer.try_clone().map_err(Error::system("copy a descriptor"))?;
        signal_hook::low_level::pipe::register(*signal, end).map_err(Error::system("catch a signal"))?;
    }
    Ok(reader)
}

impl Daemon {
    fn new(mut setup: Setup) -> Result<Self, Error> {
        let signals = signal_pipe(&[SIGTERM, SIGINT])?;
        let sigchld = signal_pipe(&[SIGCHLD])?;
        let log = Log::start()?;
        let wake = Waker::new()?;
        let switch = DeadManSwitch::start(setup.kill_scope, wake.clone(), &mut setup.denied_features)?;
        let worker = Worker::start(setup.options.clone(), setup.account.clone(), wake.clone())?;
        let probe = Probe::start(setup.options.clone(), setup.account.clone(), wake.clone())?;
        let usage_meter = UsageMeter::start(wake.clone())?;
        let data_reader = DataReader::start(setup.options.data_dir.clone(), wake.clone())?;
        // Lock the supervisor's memory, so that killing the server never waits for a page from a hung disk.
        let flags = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
        if let Err(error) = rustix::mm::mlockall(flags) {
            setup.denied_features.push(format!("memory locking (mlockall): {error}"));
        }
        let socket =
            ControlSocket::open(&setup.options, setup.in_container, setup.has_outer_process, &mut setup.denied_features)?;
        for refused in &setup.denied_features {
            log.info(&format!("the operating system refused {refused}"));
        }
        log.info(&format!("listens on {}", setup.options.socket.display()));
        Ok(Self {
            device: BlockDevice::of(setup.options.data_parent()),
            cpu_wait: CpuWait::default(),
            child_nice: crate::priority::raise(setup.in_container),
            setup,
            nonce: random_nonce()?,
            socket,
            agent_link: None,
            unauthenticated: [const { None }; UNAUTHENTICATED_MAX],
            link_count: 0,
            signals,
            sigchld,
            wake,
            switch,
            worker,
            probe,
            probe_ticket: None,
            usage_meter,
            data_reader,
            log,
            server: None,
            job: None,
            start_count: 0,
            last_exit: None,
            exit_waiters: Vec::new(),
            shutdown_requested_at: None,
            disconnected_at: Instant::now(),
            exiting: false,
        })
    }

    /// Sleeps until something happens or the next time limit is reached.
    fn wait(&self) {
        let timeout = self.next_timeout().map(to_timespec);
        let [listener, abstract_listener] = self.socket.poll_fds();
        let link = self.agent_link.as_ref();
        let link_flags = match link {
            Some(link) if link.has_output() => PollFlags::IN | PollFlags::OUT,
            Some(_) => PollFlags::IN,
            None => PollFlags::empty(),
        };
        let pending = [0, 1, 2, 3].map(|slot: usize| self.unauthenticated[slot].as_ref().map(AsFd::as_fd));
        let server = self.server.as_ref();
        let pidfd = server.filter(|server| server.exit.is_none()).map(|server| server.pidfd.as_fd());
        let canary = server.filter(|server| server.exit.is_none()).and_then(|server| server.canary.as_ref());
        let [first_canary, second_canary] = [0, 1].map(|number| canary.map(|canary| canary.0[number].as_fd()));
        let server_output = server.and_then(|server| server.output.as_ref()).map(AsFd::as_fd);
        let job_output = self.job.as_ref().and_then(Job::output).map(AsFd::as_fd);
        let interest = |fd: Option<std::os::fd::BorrowedFd<'_>>| if fd.is_some() { PollFlags::IN } else { PollFlags::empty() };
        let stdout = std::io::stdout();
        let outer = if self.setup.has_outer_process { stdout.as_fd() } else { listener };
        let mut fds = [
            PollFd::from_borrowed_fd(listener, PollFlags::IN),
            PollFd::from_borrowed_fd(abstract_listener, PollFlags::IN),
            PollFd::from_borrowed_fd(link.map_or(listener, AsFd::as_fd), link_flags),
            PollFd::from_borrowed_fd(pending[0].unwrap_or(listener), interest(pending[0])),
            PollFd::from_borrowed_fd(pending[1].unwrap_or(listener), interest(pending[1])),
            PollFd::from_borrowed_fd(pending[2].unwrap_or(listener), interest(pending[2])),
            PollFd::from_borrowed_fd(pending[3].unwrap_or(listener), interest(pending[3])),
            PollFd::new(&self.signals, PollFlags::IN),
            PollFd::new(&self.sigchld, PollFlags::IN),
            PollFd::new(&self.wake, PollFlags::IN),
            PollFd::from_borrowed_fd(pidfd.unwrap_or(listener), interest(pidfd)),
            PollFd::from_borrowed_fd(first_canary.unwrap_or(listener), interest(first_canary)),
            PollFd::from_borrowed_fd(second_canary.unwrap_or(listener), interest(second_canary)),
            PollFd::from_borrowed_fd(server_output.unwrap_or(listener), interest(server_output)),
            PollFd::from_borrowed_fd(job_output.unwrap_or(listener), interest(job_output)),
            PollFd::from_borrowed_fd(outer, PollFlags::empty()),
        ];
        // An interrupted poll is harmless, because all sources are checked afterwards.
        let _ = poll(&mut fds, timeout.as_ref());
    }

    /// Checks all sources, child processes first, so that an exit is reported at once.
    fn handle_events(&mut self) {
        self.wake.clear();
        self.watch_canary();
        take_signal(&mut self.sigchld);
        self.watch_children();
        self.confirm_suspension();
        if self.setup.has_outer_process && is_outer_process_dead() {
            self.begin_exit("the outer process is dead");
        }
        if take_signal(&mut self.signals) {
            self.on_signal();
        }
        self.take_results();
        self.accept();
        self.authenticate_pending();
        self.serve();
        self.watch_children();
        if self.shutdown_requested_at.is_some() && self.agent_link.is_none() {
            self.exit_without_agent();
        }
    }

    fn next_timeout(&self) -> Option<Duration> {
        let now = Instant::now();
        let server = self.server.as_ref().and_then(|server| server.next_timeout(now, KILL_INTERVAL));
        let job = self.job.as_ref().and_then(|job| job.next_timeout(now, KILL_INTERVAL));
        let shutdown = self.shutdown_requested_at.map(|_| Duration::from_secs(1));
        let suspension = self.is_suspending().then_some(KILL_INTERVAL);
        [server, job, shutdown, suspension].into_iter().flatten().min()
    }

    /// Whether neither the server nor a job's process is running.
    fn is_idle(&self) -> bool {
        self.server.is_none() && !self.job.as_ref().is_some_and(Job::has_process)
    }

    /// Kills all processes, after which the supervisor exits.
    fn begin_exit(&mut self, reason: &str) {
        if !self.exiting {
            self.log.info(&format!("exiting: {reason}"));
        }
        self.exiting = true;
        self.kill_all();
    }

    /// Exits during a shutdown once the agent has disconnected. If a server or job still runs, first waits a while for an agent
    /// to reconnect.
    fn exit_without_agent(&mut self) {
        if self.is_idle() && self.job.is_none() {
            self.begin_exit("signal received, the agent has disconnected, and nothing is running");
        } else if self.disconnected_at.elapsed() >= SHUTDOWN_GRACE {
            self.begin_exit("no agent reconnected to switch over");
        }
    }

    /// Handles SIGTERM or SIGINT by asking the agent to switch over. Exits instead if nothing runs, if no agent is connected, or
    /// if the signal is repeated after [`SHUTDOWN_GRACE`]. The signal is never forwarded to the server.
    fn on_signal(&mut self) {
        let first = *self.shutdown_requested_at.get_or_insert_with(Instant::now);
        if self.is_idle() && self.job.is_none() {
            self.notify(&Event::ShutdownRequested);
            self.begin_exit("signal received, and nothing is running");
        } else if !self.agent_link.as_ref().is_some_and(|link| link.hello_received) {
            self.begin_exit("signal received, and there is no agent to switch over");
        } else if first.elapsed() >= SHUTDOWN_GRACE {
            self.begin_exit("second signal received");
        } else {
            self.log.info("received a shutdown signal, asking the agent to switch over");
            self.notify(&Event::ShutdownRequested);
        }
    }

    /// Accepts a connection. Unless it must present the token first, it replaces the agent's current connection.
    fn accept(&mut self) {
        let client = match self.socket.accept() {
            Some(Ok(client)) => client,
            Some(Err(warning)) => return self.log.info(&warning),
            None => return,
        };
        self.link_count += 1;
        match AgentLink::new(client.stream, self.link_count) {
            Ok(link) if client.needs_token => {
                self.unauthenticated.rotate_right(1);
                self.unauthenticated[0] = Some(link);
            }
            Ok(link) => self.agent_link = Some(link),
            Err(error) => self.log.info(&error.to_string()),
        }
    }

    /// Checks the first request of each unauthenticated connection. A connection that presents the token comes from the agent, so
    /// it replaces the agent's current connection.
    fn authenticate_pending(&mut self) {
        for slot in 0..UNAUTHENTICATED_MAX {
            let Some(mut client) = self.unauthenticated[slot].take() else { continue };
            match client.read().and_then(|()| client.next_request()) {
                Ok(None) => self.unauthenticated[slot] = Some(client),
                Ok(Some(hello)) if self.socket.authenticate(&hello.what) => {
                    self.agent_link = Some(client);
                    self.handle(hello);
                }
                Ok(Some(_)) => {
                    if let Some(warning) = self.socket.warning("rejected a process without the agent's token") {
                        self.log.info(&warning);
                    }
                }
                Err(_) => {}
            }
        }
    }

    /// Reads and handles the agent's requests.
    fn serve(&mut self) {
        let Some(link) = &mut self.agent_link else { return };
        let mut alive = link.write().and_then(|()| link.read());
        while alive.is_ok() {
            let Some(link) = &mut self.agent_link else { return };
            match link.next_request() {
                Ok(Some(request)) => self.handle(request),
                Ok(None) => return,
                Err(error) => alive = Err(error),
            }
        }
        if let Err(error) = alive {
            self.drop_link(&error);
        }
    }

    fn drop_link(&mut self, error: &Error) {
        if self.agent_link.take().is_some() {
            self.disconnected_at = Instant::now();
            self.log.info(&format!("closing the agent's connection: {error}"));
        }
    }

    /// Collects the results of the background threads.
    fn take_results(&mut self) {
        if let Some(result) = self.probe.take_result()
            && let Some(ticket) = self.probe_ticket.take()
        {
            self.reply(ticket, result);
        }
        for (ticket, result) in [self.usage_meter.take_result(), self.data_reader.take_result()].into_iter().flatten() {
            self.reply(ticket, result);
        }
        if let Some(result) = self.worker.take_result() {
            self.on_worker_done(result);
        }
    }

    fn notify(&mut self, event: &Event) {
        let Some(link) = self.agent_link.as_mut().filter(|link| link.hello_received) else { return };
        if let Err(error) = link.send(event) {
            self.drop_link(&error);
        }
    }

    /// Replies, if the requester is still connected.
    fn reply(&mut self, ticket: Ticket, result: Result<RpcReply, Error>) {
        let Some(link) = self.agent_link.as_mut().filter(|link| link.number == ticket.link_number) else { return };
        let event = Event::Reply { id: ticket.request_id, result: result.map_err(|error| error.to_refusal()) };
        if let Err(error) = link.send(&event) {
            self.drop_link(&error);
        }
    }
}

fn random_nonce() -> Result<u64, Error> {
    let mut bytes = [0_u8; 8];
    let path = Path::new("/dev/urandom");
    fs::open(path)
        .and_then(|mut file| std::io::Read::read_exact(&mut file, &mut bytes))
        .map_err(Error::path("read a nonce from", path))?;
    Ok(u64::from_ne_bytes(bytes))
}
