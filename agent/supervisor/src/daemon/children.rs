//! The server's process: how it starts, how its end is noticed, and when its tree counts as empty.

use std::io::{PipeReader, Read};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, PidfdFlags, WaitStatus};

use super::Daemon;
use super::canary::{self, Canary};
use crate::error::Error;
use crate::launch::{self, Spec};
use crate::protocol::{Done, Event, Exited, Start};
use crate::tail::Tail;
use crate::tree::Reaped;
use crate::{leftover, older};

/// What is kept of the server's output.
const TAIL_MAX: usize = 2 << 10;

/// Bytes of output taken in one turn of the loop.
const TURN_MAX: usize = 64 << 10;

/// Looks for a thread to watch, in one run.
const CANARY_TRIES: u32 = 10;

/// A running server, or one whose tree is not empty yet.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) run: u64,
    pub(super) pid: Pid,
    pub(super) pidfd: OwnedFd,
    pub(super) output: Option<PipeReader>,
    pub(super) tail: Tail,
    pub(super) canary: Option<Canary>,
    canary_tries: u32,
    /// How the first process ended.
    pub(super) end: Option<WaitStatus>,
    by_switch: bool,
    /// The agent knows that it is dying.
    told: bool,
    /// Kill now.
    pub(super) kill: bool,
    /// Kill then.
    pub(super) kill_at: Option<Instant>,
}

/// A process that was started, its output and error in one pipe.
#[derive(Debug)]
pub(super) struct Started {
    pub(super) pid: Pid,
    pub(super) output: PipeReader,
}

/// Variables by which clients of the databases are led.
const CLIENTS: [&str; 18] = [
    "MARIADB_HOST",
    "MYSQL_HOST",
    "MYSQL_PWD",
    "MYSQL_TCP_PORT",
    "MYSQL_UNIX_PORT",
    "PGCHANNELBINDING",
    "PGDATABASE",
    "PGHOST",
    "PGHOSTADDR",
    "PGOPTIONS",
    "PGPASSWORD",
    "PGPORT",
    "PGREQUIREAUTH",
    "PGSERVICE",
    "PGSSLMODE",
    "PGSSLROOTCERT",
    "PGTARGETSESSIONATTRS",
    "PGUSER",
];

// === impl Server ===

impl Server {
    pub(super) fn next_limit(&self, now: Instant, pass: Duration) -> Option<Duration> {
        if self.kill || self.end.is_some() { Some(pass) } else { self.kill_at.map(|at| at.saturating_duration_since(now)) }
    }
}

// === impl Daemon ===

impl Daemon {
    /// Starts the server; its files are in place.
    pub(super) fn start_server(&mut self, start: &Start) -> Result<Done, Error> {
        let [program, first @ ..] = self.setup.options.command.as_slice() else {
            return Err(Error::Options("no program".to_owned()));
        };
        let program = older::programs(&self.setup.options).map_or_else(|| PathBuf::from(program), |older| older.join("postgres"));
        let data_dir = &self.setup.options.data_dir;
        let cwd = if data_dir.is_dir() { data_dir.as_path() } else { self.setup.options.parent() };
        let spec = Spec {
            cwd: cwd.to_path_buf(),
            args: first.iter().chain(&start.args).cloned().collect(),
            owned: start.owned.clone(),
            ..self.spec(program.clone())
        };
        let started = self.launch(&spec, &start.env)?;
        self.switch.set_group(Some(started.pid));
        // It cannot be reaped before we do it: the number is still its own.
        let pidfd = rustix::process::pidfd_open(started.pid, PidfdFlags::empty()).map_err(Error::system("watch the server"));
        let pidfd = pidfd.inspect_err(|_| {
            self.switch.kill_pass();
        })?;
        self.runs += 1;
        self.server = Some(Server {
            run: self.runs,
            pid: started.pid,
            pidfd,
            output: Some(started.output),
            tail: Tail::new(TAIL_MAX),
            canary: None,
            canary_tries: 0,
            end: None,
            by_switch: false,
            told: false,
            kill: false,
            kill_at: None,
        });
        self.log.say(&format!("started run {} of {}", self.runs, program.display()));
        Ok(Done::Started { run: self.runs, pid: started.pid.as_raw_nonzero().get().unsigned_abs() })
    }

    /// The common part of all launches.
    pub(super) fn spec(&self, program: PathBuf) -> Spec {
        Spec {
            root: self.setup.options.root.clone(),
            account: self.setup.account.clone(),
            parent: std::process::id(),
            oom_score_adj: self.setup.oom_score_adj,
            cwd: self.setup.options.parent().to_path_buf(),
            stdin: None,
            stdout: None,
            program,
            args: Vec::new(),
            owned: Vec::new(),
        }
    }

    /// Starts a process of the tree. Only the main thread does: its death is what kills the child.
    pub(super) fn launch(&self, spec: &Spec, env: &[(String, String)]) -> Result<Started, Error> {
        let text = serde_json::to_string(spec).map_err(|error| Error::Refused(format!("describe the program: {error}")))?;
        let (output, writer) = std::io::pipe().map_err(Error::system("create a pipe"))?;
        rustix::io::ioctl_fionbio(&output, true).map_err(Error::system("make a pipe non-blocking"))?;
        let copy = writer.try_clone().map_err(Error::system("copy a descriptor"))?;
        let mut command = Command::new("/proc/self/exe");
        command.arg(launch::COMMAND).arg(text).env(leftover::MARK, leftover::mark(&self.setup.options));
        // They are the pod's for its own clients, and would lead ours elsewhere, or give them a wrong password.
        for name in CLIENTS {
            command.env_remove(name);
        }
        command.envs(env.iter().map(|(name, value)| (launch::variable(name), value)));
        command.stdin(Stdio::null()).stdout(copy).stderr(writer);
        let child = command.spawn().map_err(Error::system("start a process"))?;
        Ok(Started { pid: Pid::from_child(&child), output })
    }

    /// A server with a lease is watched closely: each millisecond of its death is one without a primary.
    pub(super) fn keep_canary(&mut self) {
        let Some(server) = self.server.as_mut().filter(|server| server.end.is_none() && server.canary.is_none()) else { return };
        if server.canary_tries < CANARY_TRIES {
            server.canary_tries += 1;
            server.canary = Canary::of(server.pid);
        }
    }

    /// Tells that the server is dying, once.
    pub(super) fn watch_canary(&mut self) {
        let Some(server) = self.server.as_mut().filter(|server| server.end.is_none()) else { return };
        if server.canary.take_if(|canary| canary.is_dead()).is_none() || !canary::is_dying(server.pid) {
            return;
        }
        server.canary_tries = CANARY_TRIES;
        self.tell_dying();
    }

    /// The first process has ended, and others are still being killed: PostgreSQL's, which give back its shared memory.
    fn tell_of_end(&mut self) {
        if self.server.as_ref().is_some_and(|server| server.end.is_some()) {
            self.tell_dying();
        }
    }

    fn tell_dying(&mut self) {
        let Some(server) = self.server.as_mut().filter(|server| !server.told) else { return };
        server.told = true;
        let run = server.run;
        self.tell(&Event::Dying { run });
    }

    /// SIGKILL for everything, now and until it is gone.
    pub(super) fn kill_all(&mut self) {
        if let Some(server) = &mut self.server {
            server.kill = true;
        }
        if let Some(job) = &mut self.job {
            job.cancel();
        }
        if !self.is_quiet() {
            self.switch.kill_pass();
        }
    }

    /// Takes the ended children, and concludes.
    pub(super) fn watch_children(&mut self) {
        let is_empty = loop {
            let reaped = self.switch.reap();
            // Before anything is cleared away: with many sessions that takes longer than a failover.
            if !matches!(reaped, Reaped::Empty) {
                self.tell_of_end();
            }
            match reaped {
                Reaped::Child(pid, status) => self.note_end(pid, status),
                // Service managers send SIGCONT when they stop a unit.
                Reaped::Continued => self.switch.kill_if_suspended(),
                Reaped::Alive => break false,
                Reaped::Empty => break true,
            }
        };
        // The switch marks before anybody can reap what it killed, so the mark is here before the conclusion.
        if self.switch.take_unseen() {
            self.on_switch();
        }
        self.read_server_output();
        self.read_job_output();
        if let Some(server) = &mut self.server {
            server.kill |= server.kill_at.is_some_and(|at| Instant::now() >= at);
            let is_over = server.end.is_some();
            if is_empty && is_over {
                self.finish_server();
            } else if !is_empty && (server.kill || is_over) {
                self.switch.kill_pass();
            }
        }
        self.watch_job(is_empty);
        if self.is_quiet() {
            for ticket in std::mem::take(&mut self.waiters) {
                self.reply(ticket, Ok(Done::Stopped(None)));
            }
        }
    }

    fn note_end(&mut self, pid: Pid, status: WaitStatus) {
        if let Some(server) = self.server.as_mut().filter(|server| server.pid == pid) {
            server.end = Some(status);
        }
        if let Some(job) = &mut self.job {
            job.note_end(pid, status);
        }
    }

    /// The switch has fired.
    fn on_switch(&mut self) {
        let epoch = self.switch.state().fired.unwrap_or_default();
        self.log.say(&format!("the lease of epoch {epoch} expired: killed all server processes"));
        if let Some(server) = &mut self.server {
            server.by_switch = true;
            server.kill = true;
        }
        if let Some(job) = self.job.as_mut().filter(|job| job.has_process()) {
            job.cancel();
        }
    }

    /// The tree is empty: tells how the server ended.
    fn finish_server(&mut self) {
        while self.read_server_output() {}
        let Some(server) = self.server.take() else { return };
        let state = self.switch.state();
        let exited = Exited {
            run: server.run,
            code: server.end.and_then(WaitStatus::exit_status),
            signal: server.end.and_then(WaitStatus::terminating_signal),
            by_switch: server.by_switch,
            epoch: if server.by_switch { state.fired } else { state.armed.map(|arm| arm.epoch) },
            tail: server.tail.text(),
        };
        self.log.say(&format!("run {} exited (code {:?}, signal {:?})", exited.run, exited.code, exited.signal));
        self.last_exit = Some(exited.clone());
        self.tell(&Event::Exited(exited.clone()));
        for ticket in std::mem::take(&mut self.waiters) {
            self.reply(ticket, Ok(Done::Stopped(Some(exited.clone()))));
        }
    }

    /// Passes on what the server wrote. Returns whether there may be more.
    fn read_server_output(&mut self) -> bool {
        let Some(server) = &mut self.server else { return false };
        let Some((chunk, is_open)) = server.output.as_mut().map(read_some) else { return false };
        if !is_open {
            server.output = None;
        }
        server.tail.push(&chunk);
        let more = !chunk.is_empty() && is_open;
        if !chunk.is_empty() {
            self.log.pass(chunk);
        }
        more
    }
}

/// What is there now, and whether the pipe is still open.
pub(super) fn read_some(pipe: &mut PipeReader) -> (Vec<u8>, bool) {
    let mut chunk = vec![0_u8; TURN_MAX];
    match pipe.read(&mut chunk) {
        Ok(count) => {
            chunk.truncate(count);
            (chunk, count > 0)
        }
        Err(error) => {
            let is_open = matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::Interrupted);
            (Vec::new(), is_open)
        }
    }
}
