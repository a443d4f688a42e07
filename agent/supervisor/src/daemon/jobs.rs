//! The one job at a time: a tool, or something done to files by the worker thread.
//!
//! ```text
//!   Run(Tool)   Preparing (secrets written) ──► Running ──► Cleaning (secrets removed) ──► JobDone
//!   Run(other)  Files ──► reply               Start   Starting (files written) ──► the server runs
//! ```

use std::io::PipeReader;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::process::{Pid, WaitStatus};

use super::Daemon;
use super::children::read_some;
use crate::error::Error;
use crate::launch::Spec;
use crate::link::Ticket;
use crate::protocol::{Done, Event, FileContent, Mend, Start, Tool};
use crate::tail::Tail;
use crate::worker::Task;
use crate::{protocol, tools, tree};

/// The environment variable by which the processes of one tool are known, wherever they hide.
const MARK: &str = "REGENT_JOB";

/// What is kept of a tool's output.
const TAIL_MAX: usize = 8 << 10;

/// Longest line that is told as progress.
const LINE_MAX: usize = 4096;

/// What occupies the data directory.
#[derive(Debug)]
pub(super) enum Job {
    /// The worker puts the server's files in place.
    Starting { ticket: Ticket, start: Start, is_cancelled: bool },
    /// The worker writes the secrets.
    Preparing { ticket: Ticket, order: Box<ToolOrder>, is_cancelled: bool },
    /// The tool runs.
    Running(ToolRun),
    /// The worker removes the secrets.
    Cleaning { ticket: Ticket, result: Result<Done, Error> },
    /// The worker does it all.
    Files { ticket: Ticket },
}

/// A [`protocol::Job::Tool`], taken apart.
#[derive(Debug)]
pub(super) struct ToolOrder {
    pub(super) tool: Tool,
    pub(super) args: Vec<String>,
    pub(super) env: Vec<(String, String)>,
    pub(super) stdout: Option<PathBuf>,
    pub(super) stdin: Option<PathBuf>,
    pub(super) timeout: Duration,
}

/// A tool that runs, or whose processes are not gone yet.
#[derive(Debug)]
pub(super) struct ToolRun {
    ticket: Ticket,
    pid: Pid,
    /// Unique among the tools of this supervisor.
    mark: String,
    output: Option<PipeReader>,
    tail: Tail,
    line: Vec<u8>,
    until: Instant,
    end: Option<WaitStatus>,
    is_killed: bool,
}

// === impl Job ===

impl Job {
    pub(super) fn has_process(&self) -> bool {
        matches!(self, Self::Running(_))
    }

    pub(super) fn output(&self) -> Option<&PipeReader> {
        match self {
            Self::Running(run) => run.output.as_ref(),
            _ => None,
        }
    }

    /// Ends it as soon as that is possible. What the worker does with files goes on: it is never half done.
    pub(super) fn cancel(&mut self) {
        match self {
            Self::Starting { is_cancelled, .. } | Self::Preparing { is_cancelled, .. } => *is_cancelled = true,
            Self::Running(run) => run.is_killed = true,
            Self::Cleaning { .. } | Self::Files { .. } => {}
        }
    }

    pub(super) fn note_end(&mut self, pid: Pid, status: WaitStatus) {
        if let Self::Running(run) = self
            && run.pid == pid
        {
            run.end = Some(status);
        }
    }

    pub(super) fn next_limit(&self, now: Instant, pass: Duration) -> Option<Duration> {
        match self {
            Self::Running(run) if run.is_killed || run.end.is_some() => Some(pass),
            Self::Running(run) => Some(run.until.saturating_duration_since(now)),
            _ => None,
        }
    }
}

// === impl Daemon ===

impl Daemon {
    /// `Ask::Run`.
    pub(super) fn run_job(&mut self, ticket: Ticket, job: protocol::Job) -> Result<(), Error> {
        if self.job.is_some() {
            return Err(Error::Refused("another job is running, or the server is starting".to_owned()));
        }
        let task = match job {
            protocol::Job::Tool { tool, args, env, secrets, stdout, stdin, timeout_ms } => {
                let timeout = Duration::from_millis(timeout_ms);
                let order = ToolOrder { tool, args, env, stdout, stdin, timeout };
                return self.prepare_tool(ticket, order, secrets);
            }
            protocol::Job::Place { .. }
            | protocol::Job::ExpectSpaces { .. }
            | protocol::Job::SwapIn
            | protocol::Job::TakeIn { .. }
            | protocol::Job::BeginData
            | protocol::Job::DoubtData
                if self.server.is_some() =>
            {
                return Err(Error::Refused("the server is running: stop it first".to_owned()));
            }
            protocol::Job::BeginData => Task::BeginData,
            protocol::Job::DoubtData => Task::DoubtData,
            protocol::Job::EndData => Task::EndData,
            protocol::Job::PrepareNew => Task::PrepareNew,
            protocol::Job::RemoveNew => Task::RemoveNew,
            protocol::Job::Place { homes, only_look } => Task::Place { homes, only_look },
            protocol::Job::ExpectSpaces { dirs } => Task::ExpectSpaces { dirs },
            protocol::Job::SwapIn => Task::SwapIn,
            protocol::Job::TakeIn { now, life, new } => Task::TakeIn { now, life, new },
            protocol::Job::RemoveOld => Task::RemoveOld,
            protocol::Job::RemoveScratch => Task::RemoveScratch,
            protocol::Job::FindScripts { folder } => Task::FindScripts { folder },
            protocol::Job::Inspect => Task::Inspect,
        };
        self.job = Some(Job::Files { ticket });
        self.worker.give(task);
        Ok(())
    }

    fn prepare_tool(&mut self, ticket: Ticket, order: ToolOrder, secrets: Vec<FileContent>) -> Result<(), Error> {
        for path in order.stdout.iter().chain(&order.stdin).chain(secrets.iter().map(|secret| &secret.path)) {
            if !self.setup.options.in_run_dir(path) {
                return Err(Error::Refused(format!("{} is not in the run directory", path.display())));
            }
        }
        self.job = Some(Job::Preparing { ticket, order: Box::new(order), is_cancelled: false });
        self.worker.give(Task::WriteSecrets(secrets));
        Ok(())
    }

    /// The worker has ended its task.
    pub(super) fn on_files_done(&mut self, result: Result<Done, Error>) {
        let cancelled = || Err(Error::Refused("cancelled before it began".to_owned()));
        match self.job.take() {
            Some(Job::Starting { ticket, is_cancelled: true, .. }) => self.reply(ticket, cancelled()),
            Some(Job::Starting { ticket, .. }) if matches!(result, Ok(Done::Undecided)) => self.reply(ticket, result),
            Some(Job::Starting { ticket, start, .. }) => {
                if let Ok(Done::Mended { parts: parts @ 1.. }) = result {
                    self.log.say(&match start.mend {
                        _ if start.cut_relay_log => {
                            format!("truncated an incomplete event of {parts} bytes from the newest relay log")
                        }
                        Some(Mend::RelayLogs) => {
                            format!("a relay log purge was interrupted: removed {parts} index entries of missing files")
                        }
                        _ => format!("completed a partly received WAL segment: {parts} pages"),
                    });
                }
                let result = result.and_then(|_| self.start_server(&start));
                self.reply(ticket, result);
            }
            Some(Job::Preparing { ticket, order, is_cancelled }) => {
                let result = if is_cancelled { cancelled() } else { result };
                match result.and_then(|_| self.start_tool(ticket, &order)) {
                    Ok(run) => self.job = Some(Job::Running(run)),
                    Err(error) => self.clean(ticket, Err(error)),
                }
            }
            Some(Job::Cleaning { ticket, result: of_tool }) => {
                if let Err(error) = result {
                    self.log.say(&format!("could not remove the secrets of a job: {error}"));
                }
                self.reply(ticket, of_tool);
            }
            Some(Job::Files { ticket }) => self.reply(ticket, result),
            other @ (Some(Job::Running(_)) | None) => self.job = other,
        }
    }

    fn start_tool(&self, ticket: Ticket, order: &ToolOrder) -> Result<ToolRun, Error> {
        let program = tools::find(&self.setup.options, order.tool)?;
        let args = tools::arguments(order.tool, &order.args);
        let mut spec = Spec { args, stdin: order.stdin.clone(), stdout: order.stdout.clone(), ..self.spec(program) };
        if order.tool == Tool::PgUpgrade {
            spec.cwd.clone_from(&self.setup.options.run_dir);
        }
        let mark = format!("{}-{}-{}", self.nonce, ticket.link, ticket.id);
        let own = [(MARK.to_owned(), mark.clone()), ("PATH".to_owned(), tools::path(&self.setup.options, order.tool))];
        let env: Vec<_> = order.env.iter().cloned().chain(own).collect();
        let started = self.launch(&spec, &env)?;
        Ok(ToolRun {
            mark,
            ticket,
            pid: started.pid,
            output: Some(started.output),
            tail: Tail::new(TAIL_MAX),
            line: Vec::new(),
            until: Instant::now() + order.timeout,
            end: None,
            is_killed: false,
        })
    }

    /// Beside a running server a tool is its process group; alone, it is the whole tree.
    pub(super) fn watch_job(&mut self, is_empty: bool) {
        let Some(Job::Running(run)) = &mut self.job else { return };
        if Instant::now() >= run.until && run.end.is_none() {
            run.is_killed = true;
        }
        if !run.is_killed && run.end.is_none() {
            return;
        }
        let is_gone = if self.server.is_some() {
            // While a process of the group is left, even unreaped, its number is not given to another.
            !tree::kill_marked(run.pid, &format!("{MARK}={}", run.mark)) && run.end.is_some()
        } else {
            if !is_empty {
                self.switch.kill_pass();
            }
            run.end.is_some() && is_empty
        };
        if is_gone {
            self.finish_tool();
        }
    }

    fn finish_tool(&mut self) {
        while self.read_job_output() {}
        let Some(Job::Running(run)) = self.job.take() else { return };
        let code = run.end.filter(|_| !run.is_killed).and_then(WaitStatus::exit_status).unwrap_or(-1);
        self.clean(run.ticket, Ok(Done::JobDone { code, tail: run.tail.text() }));
    }

    fn clean(&mut self, ticket: Ticket, result: Result<Done, Error>) {
        self.job = Some(Job::Cleaning { ticket, result });
        self.worker.give(Task::RemoveSecrets);
    }

    /// Tells the tool's lines as progress. Returns whether there may be more.
    pub(super) fn read_job_output(&mut self) -> bool {
        let Some(Job::Running(run)) = &mut self.job else { return false };
        let Some((chunk, is_open)) = run.output.as_mut().map(read_some) else { return false };
        if !is_open {
            run.output = None;
        }
        run.tail.push(&chunk);
        let mut lines = Vec::new();
        for byte in &chunk {
            // Progress bars end their lines with a carriage return.
            let is_end = matches!(byte, b'\n' | b'\r');
            if !is_end && run.line.len() < LINE_MAX {
                run.line.push(*byte);
            }
            if is_end && !run.line.is_empty() {
                lines.push(String::from_utf8_lossy(&std::mem::take(&mut run.line)).into_owned());
            }
        }
        for line in lines {
            self.tell(&Event::Progress { line });
        }
        !chunk.is_empty() && is_open
    }
}
