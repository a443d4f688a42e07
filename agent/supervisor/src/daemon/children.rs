//! Starts the server process, detects its exit, and decides when its process tree is empty.

use std::io::{PipeReader, Read};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use regent_core::server_log;
use rustix::process::{Pid, PidfdFlags, WaitStatus};

use super::Daemon;
use super::canary::{self, Canary};
use crate::error::Error;
use crate::launch::{self, LaunchSpec};
use crate::process_tree::Reaped;
use crate::protocol::{Event, Exited, RpcReply, Start};
use crate::tail::Tail;
use crate::{leftover, old_binaries};

/// Bytes of the server's output to retain.
const TAIL_MAX: usize = 2 << 10;

/// Bytes of output to read per loop iteration.
const READ_MAX: usize = 64 << 10;

/// Attempts per server run to find two threads whose exit gives early notice of a crash (the canary).
const CANARY_TRIES: u32 = 10;

/// A running server, or an exited server whose child processes remain.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) run_number: u64,
    pub(super) pid: Pid,
    pub(super) pidfd: OwnedFd,
    pub(super) output: Option<PipeReader>,
    pub(super) output_tail: Tail,
    pub(super) canary: Option<Canary>,
    canary_tries: u32,
    /// The exit status of the main process.
    pub(super) exit: Option<WaitStatus>,
    /// Killed by the dead-man's switch.
    killed_by_switch: bool,
    dying_reported: bool,
    pub(super) kill_requested: bool,
    pub(super) kill_at: Option<Instant>,
}

/// A spawned process, with stdout and stderr in one pipe.
#[derive(Debug)]
pub(super) struct Spawned {
    pub(super) pid: Pid,
    pub(super) output: PipeReader,
}

/// Environment variables that configure database clients.
const CLIENT_VARS: [&str; 18] = [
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

impl Server {
    pub(super) fn next_timeout(&self, now: Instant, kill_interval: Duration) -> Option<Duration> {
        if self.kill_requested || self.exit.is_some() {
            Some(kill_interval)
        } else {
            self.kill_at.map(|at| at.saturating_duration_since(now))
        }
    }
}

impl Daemon {
    /// Starts the server. The worker thread must already have written the files of `start`.
    pub(super) fn start_server(&mut self, start: &Start) -> Result<RpcReply, Error> {
        let [program, base_args @ ..] = self.setup.options.command.as_slice() else {
            return Err(Error::Options("no program".to_owned()));
        };
        let program =
            old_binaries::bin_dir(&self.setup.options).map_or_else(|| PathBuf::from(program), |bin_dir| bin_dir.join("postgres"));
        let data_dir = &self.setup.options.data_dir;
        let cwd = if data_dir.is_dir() { data_dir.as_path() } else { self.setup.options.data_parent() };
        let spec = LaunchSpec {
            cwd: cwd.to_path_buf(),
            args: base_args.iter().chain(&start.args).cloned().collect(),
            owned: start.owned.clone(),
            ..self.base_launch_spec(program.clone())
        };
        let started = self.launch(&spec, &start.env)?;
        self.switch.set_group(Some(started.pid));
        // The child is not reaped yet, so its pid cannot have been reused.
        let pidfd = rustix::process::pidfd_open(started.pid, PidfdFlags::empty()).map_err(Error::system("watch the server"));
        let pidfd = pidfd.inspect_err(|_| {
            self.switch.kill_pass();
        })?;
        self.start_count += 1;
        self.server = Some(Server {
            run_number: self.start_count,
            pid: started.pid,
            pidfd,
            output: Some(started.output),
            output_tail: Tail::new(TAIL_MAX),
            canary: None,
            canary_tries: 0,
            exit: None,
            killed_by_switch: false,
            dying_reported: false,
            kill_requested: false,
            kill_at: None,
        });
        self.log.info(&format!("started run {} of {}", self.start_count, program.display()));
        Ok(RpcReply::Started { run: self.start_count, pid: started.pid.as_raw_nonzero().get().unsigned_abs() })
    }

    /// The launch parameters that the server and all tools share.
    pub(super) fn base_launch_spec(&self, program: PathBuf) -> LaunchSpec {
        LaunchSpec {
            root: self.setup.options.root.clone(),
            account: self.setup.account.clone(),
            parent: std::process::id(),
            oom_score_adj: self.setup.oom_score_adj,
            nice: self.child_nice,
            cwd: self.setup.options.data_parent().to_path_buf(),
            stdin: None,
            stdout: None,
            program,
            args: Vec::new(),
            owned: Vec::new(),
        }
    }

    /// Spawns a child. Only the main thread may call this, because the parent-death signal is tied to the spawning thread.
    pub(super) fn launch(&self, spec: &LaunchSpec, env: &[(String, String)]) -> Result<Spawned, Error> {
        let text =
            serde_json::to_string(spec).map_err(|error| Error::Refused(format!("cannot serialize the program: {error}")))?;
        let (output, writer) = std::io::pipe().map_err(Error::system("create a pipe"))?;
        rustix::io::ioctl_fionbio(&output, true).map_err(Error::system("make a pipe non-blocking"))?;
        let copy = writer.try_clone().map_err(Error::system("copy a descriptor"))?;
        let mut command = Command::new("/proc/self/exe");
        command.arg(launch::SUBCOMMAND).arg(text).env(leftover::MARKER_VAR, leftover::marker(&self.setup.options));
        // The pod sets these variables for its own clients. Remove them, or the tools would get a wrong host or password.
        for name in CLIENT_VARS {
            command.env_remove(name);
        }
        command.envs(env.iter().map(|(name, value)| (launch::env_name(name), value)));
        command.stdin(Stdio::null()).stdout(copy).stderr(writer);
        let child = command.spawn().map_err(Error::system("start a process"))?;
        Ok(Spawned { pid: Pid::from_child(&child), output })
    }

    /// Enables early crash detection for a server with a lease. The time that a crashed primary takes to exit would otherwise add
    /// to the downtime.
    pub(super) fn ensure_canary(&mut self) {
        let Some(server) = self.server.as_mut().filter(|server| server.exit.is_none() && server.canary.is_none()) else { return };
        if server.canary_tries < CANARY_TRIES {
            server.canary_tries += 1;
            server.canary = Canary::of(server.pid);
        }
    }

    /// If a watched thread has exited and the whole server is about to exit, tells the agent once.
    pub(super) fn watch_canary(&mut self) {
        let Some(server) = self.server.as_mut().filter(|server| server.exit.is_none()) else { return };
        if server.canary.take_if(|canary| canary.is_dead()).is_none() || !canary::is_dying(server.pid) {
            return;
        }
        server.canary_tries = CANARY_TRIES;
        self.report_dying();
    }

    /// Reports a server whose main process has exited while its children are still being killed. PostgreSQL's backends take time
    /// to release the shared memory.
    fn report_main_exit(&mut self) {
        if self.server.as_ref().is_some_and(|server| server.exit.is_some()) {
            self.report_dying();
        }
    }

    fn report_dying(&mut self) {
        let Some(server) = self.server.as_mut().filter(|server| !server.dying_reported) else { return };
        server.dying_reported = true;
        let run = server.run_number;
        self.notify(&Event::Dying { run });
    }

    /// Sends SIGKILL to all processes, and keeps doing so until they are gone.
    pub(super) fn kill_all(&mut self) {
        if let Some(server) = &mut self.server {
            server.kill_requested = true;
        }
        if let Some(job) = &mut self.job {
            job.cancel();
        }
        if !self.is_idle() {
            self.switch.kill_pass();
        }
    }

    /// Reaps exited children, and finishes the server or job once its processes are gone.
    pub(super) fn watch_children(&mut self) {
        let is_empty = loop {
            let reaped = self.switch.reap();
            // Report the exit before all children are reaped, which with many sessions takes longer than a failover.
            if !matches!(reaped, Reaped::Empty) {
                self.report_main_exit();
            }
            match reaped {
                Reaped::Child(pid, status) => self.record_exit(pid, status),
                // Service managers send SIGCONT when they stop a unit. A suspended server must not run without a lease, so kill it.
                Reaped::Continued => self.switch.kill_if_suspended(),
                Reaped::Alive => break false,
                Reaped::Empty => break true,
            }
        };
        // The dead-man's switch sets this flag before the killed processes can be reaped, so the exit report has the cause.
        if self.switch.take_fired() {
            self.on_switch_fired();
        }
        self.read_server_output();
        self.read_job_output();
        if let Some(server) = &mut self.server {
            server.kill_requested |= server.kill_at.is_some_and(|at| Instant::now() >= at);
            let has_exited = server.exit.is_some();
            if is_empty && has_exited {
                self.finish_server();
            } else if !is_empty && (server.kill_requested || has_exited) {
                self.switch.kill_pass();
            }
        }
        self.watch_job(is_empty);
        if self.is_idle() {
            for ticket in std::mem::take(&mut self.exit_waiters) {
                self.reply(ticket, Ok(RpcReply::Stopped(None)));
            }
        }
    }

    fn record_exit(&mut self, pid: Pid, status: WaitStatus) {
        if let Some(server) = self.server.as_mut().filter(|server| server.pid == pid) {
            server.exit = Some(status);
        }
        if let Some(job) = &mut self.job {
            job.record_exit(pid, status);
        }
    }

    fn on_switch_fired(&mut self) {
        let epoch = self.switch.state().fired_epoch.unwrap_or_default();
        self.log.info(&format!("the lease of epoch {epoch} expired: killed all server processes"));
        if let Some(server) = &mut self.server {
            server.killed_by_switch = true;
            server.kill_requested = true;
        }
        if let Some(job) = self.job.as_mut().filter(|job| job.has_process()) {
            job.cancel();
        }
    }

    /// Reports the server's exit, once its process tree is empty.
    fn finish_server(&mut self) {
        while self.read_server_output() {}
        let Some(server) = self.server.take() else { return };
        let state = self.switch.state();
        let exited = Exited {
            run: server.run_number,
            code: server.exit.and_then(WaitStatus::exit_status),
            signal: server.exit.and_then(WaitStatus::terminating_signal),
            by_switch: server.killed_by_switch,
            epoch: if server.killed_by_switch { state.fired_epoch } else { state.armed.map(|arm| arm.epoch) },
            tail: server.output_tail.text(),
        };
        self.log.info(&format!("run {} exited (code {:?}, signal {:?})", exited.run, exited.code, exited.signal));
        self.last_exit = Some(exited.clone());
        self.notify(&Event::Exited(exited.clone()));
        for ticket in std::mem::take(&mut self.exit_waiters) {
            self.reply(ticket, Ok(RpcReply::Stopped(Some(exited.clone()))));
        }
    }

    /// Forwards the server's output to the log. Returns whether there may be more.
    fn read_server_output(&mut self) -> bool {
        let Some(server) = &mut self.server else { return false };
        let Some((chunk, is_open)) = server.output.as_mut().map(read_some) else { return false };
        if !is_open {
            server.output = None;
        }
        let chunk = without_reloaded_secrets(chunk);
        server.output_tail.push(&chunk);
        let more = !chunk.is_empty() && is_open;
        if !chunk.is_empty() {
            self.log.forward(chunk);
        }
        more
    }
}

/// PostgreSQL logs every value that a reload changes, and writes each line at once.
fn without_reloaded_secrets(chunk: Vec<u8>) -> Vec<u8> {
    let text = String::from_utf8_lossy(&chunk);
    if text.contains(server_log::CHANGED_TO) { server_log::redact(&text, &[]).into_bytes() } else { chunk }
}

/// Returns the available bytes, and whether the pipe is still open.
pub(super) fn read_some(pipe: &mut PipeReader) -> (Vec<u8>, bool) {
    let mut chunk = vec![0_u8; READ_MAX];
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
