//! The main loop: one poll over everything that can happen, then what follows from it. It never blocks on a disk, a pipe or the
//! agent; and if it did, the switch's thread would still kill in time.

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
use crate::block_device::BlockDevice;
use crate::clock::to_timespec;
use crate::control_socket::ControlSocket;
use crate::error::Error;
use crate::link::{Link, Ticket};
use crate::log::Log;
use crate::options::Options;
use crate::outer::{is_pipe_broken, take_signal};
use crate::probe::Probe;
use crate::protocol::{Done, Event, Exited};
use crate::switch::Switch;
use crate::tree::Reach;
use crate::usage::Meter;
use crate::wake::Wake;
use crate::worker::Worker;

use children::Server;
use jobs::Job;

/// While something is being killed, the next pass comes after this.
const BETWEEN_PASSES: Duration = Duration::from_millis(5);

/// How long the agent has to hand over after the first SIGTERM before a second one kills.
const GRACE: Duration = Duration::from_secs(30);

/// Requests that may wait for the tree to be empty.
const WAITERS_MAX: usize = 64;

/// What the start has found out.
#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) options: Options,
    pub(crate) account: Option<Account>,
    pub(crate) reach: Reach,
    pub(crate) refused: Vec<String>,
    pub(crate) oom_score_adj: Option<i32>,
    /// Whether there is an outer process; standard output breaks when it dies.
    pub(crate) has_outer: bool,
    /// Whether this is the first process of a container, as the server's own user.
    pub(crate) in_container: bool,
}

/// Connections that have not said anything yet. One more, and the oldest goes: the agent speaks at once.
const GUESTS: usize = 4;

/// Everything that the main loop owns.
#[derive(Debug)]
struct Daemon {
    setup: Setup,
    nonce: u64,
    door: ControlSocket,
    link: Option<Link>,
    /// Who have yet to show that they are the agent: the newest.
    guests: [Option<Link>; GUESTS],
    /// Connections so far.
    links: u64,
    signals: UnixStream,
    children: UnixStream,
    wake: Wake,
    switch: Arc<Switch>,
    worker: Worker,
    probe: Probe,
    probe_ticket: Option<Ticket>,
    meter: Meter,
    device: Option<BlockDevice>,
    log: Log,
    server: Option<Server>,
    job: Option<Job>,
    /// Runs of the server so far.
    runs: u64,
    last_exit: Option<Exited>,
    /// Who asked for Kill or Stop.
    waiters: Vec<Ticket>,
    shutdown: Option<Instant>,
    /// When the agent's connection ended.
    lost: Instant,
    /// Kill what runs, then end.
    ending: bool,
}

/// Runs until the supervisor shall exit. The caller has made this process PID 1 or a subreaper.
pub(crate) fn run(setup: Setup) -> Result<ExitCode, Error> {
    let mut daemon = Daemon::new(setup)?;
    loop {
        daemon.wait();
        daemon.react();
        if daemon.ending && daemon.is_quiet() {
            break;
        }
    }
    let _ = fs::remove_file(&daemon.setup.options.socket);
    daemon.log.end();
    Ok(ExitCode::SUCCESS)
}

/// A socket that becomes readable when one of these signals comes.
pub(crate) fn signal_pipe(signals: &[i32]) -> Result<UnixStream, Error> {
    let (ours, theirs) = UnixStream::pair().map_err(Error::system("create a socket pair"))?;
    ours.set_nonblocking(true).map_err(Error::system("make a socket non-blocking"))?;
    for signal in signals {
        let end = theirs.try_clone().map_err(Error::system("copy a descriptor"))?;
        signal_hook::low_level::pipe::register(*signal, end).map_err(Error::system("catch a signal"))?;
    }
    Ok(ours)
}

// === impl Daemon ===

impl Daemon {
    fn new(mut setup: Setup) -> Result<Self, Error> {
        let signals = signal_pipe(&[SIGTERM, SIGINT])?;
        let children = signal_pipe(&[SIGCHLD])?;
        let log = Log::start()?;
        let wake = Wake::new()?;
        let switch = Switch::start(setup.reach, wake.clone(), &mut setup.refused)?;
        let worker = Worker::start(setup.options.clone(), setup.account.clone(), wake.clone())?;
        let probe = Probe::start(setup.options.clone(), setup.account.clone(), wake.clone())?;
        let meter = Meter::start(wake.clone())?;
        // Pages that are in memory now stay there: the kill must not wait for the disk that hangs.
        let flags = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
        if let Err(error) = rustix::mm::mlockall(flags) {
            setup.refused.push(format!("memory locking (mlockall): {error}"));
        }
        let door = ControlSocket::open(&setup.options, setup.in_container, setup.has_outer, &mut setup.refused)?;
        for refused in &setup.refused {
            log.say(&format!("the operating system refused {refused}"));
        }
        log.say(&format!("listens on {}", setup.options.socket.display()));
        Ok(Self {
            device: BlockDevice::of(setup.options.parent()),
            setup,
            nonce: draw_nonce()?,
            door,
            link: None,
            guests: [const { None }; GUESTS],
            links: 0,
            signals,
            children,
            wake,
            switch,
            worker,
            probe,
            probe_ticket: None,
            meter,
            log,
            server: None,
            job: None,
            runs: 0,
            last_exit: None,
            waiters: Vec::new(),
            shutdown: None,
            lost: Instant::now(),
            ending: false,
        })
    }

    /// Sleeps until something happens or the next time limit is reached.
    fn wait(&self) {
        let timeout = self.next_limit().map(to_timespec);
        let [idle, sealed] = self.door.sources();
        let link = self.link.as_ref();
        let link_flags = match link {
            Some(link) if link.has_output() => PollFlags::IN | PollFlags::OUT,
            Some(_) => PollFlags::IN,
            None => PollFlags::empty(),
        };
        let guests = [0, 1, 2, 3].map(|place: usize| self.guests[place].as_ref().map(AsFd::as_fd));
        let server = self.server.as_ref();
        let pidfd = server.filter(|server| server.end.is_none()).map(|server| server.pidfd.as_fd());
        let canary = server.filter(|server| server.end.is_none()).and_then(|server| server.canary.as_ref());
        let [one, other] = [0, 1].map(|number| canary.map(|canary| canary.0[number].as_fd()));
        let server_output = server.and_then(|server| server.output.as_ref()).map(AsFd::as_fd);
        let job_output = self.job.as_ref().and_then(Job::output).map(AsFd::as_fd);
        let source = |fd: Option<std::os::fd::BorrowedFd<'_>>| if fd.is_some() { PollFlags::IN } else { PollFlags::empty() };
        let stdout = std::io::stdout();
        let outer = if self.setup.has_outer { stdout.as_fd() } else { idle };
        let mut fds = [
            PollFd::from_borrowed_fd(idle, PollFlags::IN),
            PollFd::from_borrowed_fd(sealed, PollFlags::IN),
            PollFd::from_borrowed_fd(link.map_or(idle, AsFd::as_fd), link_flags),
            PollFd::from_borrowed_fd(guests[0].unwrap_or(idle), source(guests[0])),
            PollFd::from_borrowed_fd(guests[1].unwrap_or(idle), source(guests[1])),
            PollFd::from_borrowed_fd(guests[2].unwrap_or(idle), source(guests[2])),
            PollFd::from_borrowed_fd(guests[3].unwrap_or(idle), source(guests[3])),
            PollFd::new(&self.signals, PollFlags::IN),
            PollFd::new(&self.children, PollFlags::IN),
            PollFd::new(&self.wake, PollFlags::IN),
            PollFd::from_borrowed_fd(pidfd.unwrap_or(idle), source(pidfd)),
            PollFd::from_borrowed_fd(one.unwrap_or(idle), source(one)),
            PollFd::from_borrowed_fd(other.unwrap_or(idle), source(other)),
            PollFd::from_borrowed_fd(server_output.unwrap_or(idle), source(server_output)),
            PollFd::from_borrowed_fd(job_output.unwrap_or(idle), source(job_output)),
            PollFd::from_borrowed_fd(outer, PollFlags::empty()),
        ];
        // An interrupted poll is as good as an event: what follows looks at everything.
        let _ = poll(&mut fds, timeout.as_ref());
    }

    /// Looks at everything, the children first: an exit is reported at once.
    fn react(&mut self) {
        self.wake.clear();
        self.watch_canary();
        take_signal(&mut self.children);
        self.watch_children();
        self.confirm_suspension();
        if self.setup.has_outer && is_pipe_broken() {
            self.end("the outer process is dead");
        }
        if take_signal(&mut self.signals) {
            self.on_signal();
        }
        self.take_results();
        self.accept();
        self.admit();
        self.serve();
        self.watch_children();
        if self.shutdown.is_some() && self.link.is_none() {
            self.end_without_agent();
        }
    }

    fn next_limit(&self) -> Option<Duration> {
        let now = Instant::now();
        let server = self.server.as_ref().and_then(|server| server.next_limit(now, BETWEEN_PASSES));
        let job = self.job.as_ref().and_then(|job| job.next_limit(now, BETWEEN_PASSES));
        let shutdown = self.shutdown.map(|_| Duration::from_secs(1));
        let suspension = self.is_suspending().then_some(BETWEEN_PASSES);
        [server, job, shutdown, suspension].into_iter().flatten().min()
    }

    /// No process of ours runs.
    fn is_quiet(&self) -> bool {
        self.server.is_none() && !self.job.as_ref().is_some_and(Job::has_process)
    }

    /// Kills what runs and ends the supervisor.
    fn end(&mut self, why: &str) {
        if !self.ending {
            self.log.say(&format!("exiting: {why}"));
        }
        self.ending = true;
        self.kill_all();
    }

    /// The agent has handed over and gone, or has died: whatever still runs gets some time for one to come back.
    fn end_without_agent(&mut self) {
        if self.is_quiet() && self.job.is_none() {
            self.end("signal received, the agent has disconnected, and nothing is running");
        } else if self.lost.elapsed() >= GRACE {
            self.end("no agent reconnected to switch over");
        }
    }

    /// SIGTERM or SIGINT: a request to hand over, never passed on to the server.
    fn on_signal(&mut self) {
        let first = *self.shutdown.get_or_insert_with(Instant::now);
        if self.is_quiet() && self.job.is_none() {
            self.tell(&Event::ShutdownRequested);
            self.end("signal received, and nothing is running");
        } else if !self.link.as_ref().is_some_and(|link| link.greeted) {
            self.end("signal received, and there is no agent to switch over");
        } else if first.elapsed() >= GRACE {
            self.end("second signal received");
        } else {
            self.log.say("received a shutdown signal, asking the agent to switch over");
            self.tell(&Event::ShutdownRequested);
        }
    }

    /// A new connection replaces the old one.
    fn accept(&mut self) {
        let guest = match self.door.accept() {
            Some(Ok(guest)) => guest,
            Some(Err(stranger)) => return self.log.say(&stranger),
            None => return,
        };
        self.links += 1;
        match Link::new(guest.stream, self.links) {
            Ok(link) if guest.shows_pass => {
                self.guests.rotate_right(1);
                self.guests[0] = Some(link);
            }
            Ok(link) => self.link = Some(link),
            Err(error) => self.log.say(&error.to_string()),
        }
    }

    /// Whoever shows the pass is the agent, and replaces the one before him.
    fn admit(&mut self) {
        for place in 0..GUESTS {
            let Some(mut guest) = self.guests[place].take() else { continue };
            match guest.read().and_then(|()| guest.next()) {
                Ok(None) => self.guests[place] = Some(guest),
                Ok(Some(hello)) if self.door.knows(&hello.what) => {
                    self.link = Some(guest);
                    self.handle(hello);
                }
                Ok(Some(_)) => {
                    if let Some(words) = self.door.tell("rejected a process without the agent's token") {
                        self.log.say(&words);
                    }
                }
                Err(_) => {}
            }
        }
    }

    /// Reads and answers what the agent has asked.
    fn serve(&mut self) {
        let Some(link) = &mut self.link else { return };
        let mut alive = link.write().and_then(|()| link.read());
        while alive.is_ok() {
            let Some(link) = &mut self.link else { return };
            match link.next() {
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
        if self.link.take().is_some() {
            self.lost = Instant::now();
            self.log.say(&format!("closing the agent's connection: {error}"));
        }
    }

    /// Results of the two threads.
    fn take_results(&mut self) {
        if let Some(result) = self.probe.result()
            && let Some(ticket) = self.probe_ticket.take()
        {
            self.reply(ticket, result);
        }
        if let Some((ticket, result)) = self.meter.result() {
            self.reply(ticket, result);
        }
        if let Some(result) = self.worker.result() {
            self.on_files_done(result);
        }
    }

    fn tell(&mut self, event: &Event) {
        let Some(link) = self.link.as_mut().filter(|link| link.greeted) else { return };
        if let Err(error) = link.send(event) {
            self.drop_link(&error);
        }
    }

    /// Answers, if the one who asked is still connected.
    fn reply(&mut self, ticket: Ticket, result: Result<Done, Error>) {
        let Some(link) = self.link.as_mut().filter(|link| link.number == ticket.link) else { return };
        let event = Event::Reply { id: ticket.id, result: result.map_err(|error| error.refusal()) };
        if let Err(error) = link.send(&event) {
            self.drop_link(&error);
        }
    }
}

fn draw_nonce() -> Result<u64, Error> {
    let mut bytes = [0_u8; 8];
    let path = Path::new("/dev/urandom");
    fs::open(path)
        .and_then(|mut file| std::io::Read::read_exact(&mut file, &mut bytes))
        .map_err(Error::path("read a nonce from", path))?;
    Ok(u64::from_ne_bytes(bytes))
}
