//! Runs one job at a time: a tool, or a file operation on the worker thread.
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
use crate::agent_link::Ticket;
use crate::error::Error;
use crate::launch::LaunchSpec;
use crate::protocol::{Event, FileContent, RpcReply, Start, StartRepair, Tool};
use crate::tail::Tail;
use crate::worker::Task;
use crate::{process_tree, protocol, tools};

/// The environment variable that identifies a tool's processes, even outside its process group.
const MARKER_VAR: &str = "REGENT_JOB";

/// Bytes of a tool's output to retain.
const TAIL_MAX: usize = 8 << 10;

/// The maximum length of a progress line.
const LINE_MAX: usize = 4096;

/// The job in progress on the data directory.
#[derive(Debug)]
pub(super) enum Job {
    /// The worker puts the server's files in place.
    Starting { ticket: Ticket, start: Start, is_cancelled: bool },
    /// The worker writes the secrets.
    Preparing { ticket: Ticket, call: Box<ToolCall>, is_cancelled: bool },
    /// The tool runs.
    Running(ToolRun),
    /// The worker removes the secrets.
    Cleaning { ticket: Ticket, result: Result<RpcReply, Error> },
    /// The worker runs a file operation.
    Files { ticket: Ticket },
}

/// The parameters of a [`protocol::Job::Tool`].
#[derive(Debug)]
pub(super) struct ToolCall {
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
    /// The value of [`MARKER_VAR`], unique among the tools of this supervisor.
    marker: String,
    output: Option<PipeReader>,
    output_tail: Tail,
    partial_line: Vec<u8>,
    deadline: Instant,
    exit: Option<WaitStatus>,
    is_killed: bool,
}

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

    /// Cancels the job as soon as possible. The worker's file operations continue, so that none is left half done.
    pub(super) fn cancel(&mut self) {
        match self {
            Self::Starting { is_cancelled, .. } | Self::Preparing { is_cancelled, .. } => *is_cancelled = true,
            Self::Running(run) => run.is_killed = true,
            Self::Cleaning { .. } | Self::Files { .. } => {}
        }
    }

    pub(super) fn record_exit(&mut self, pid: Pid, status: WaitStatus) {
        if let Self::Running(run) = self
            && run.pid == pid
        {
            run.exit = Some(status);
        }
    }

    pub(super) fn next_timeout(&self, now: Instant, kill_interval: Duration) -> Option<Duration> {
        match self {
            Self::Running(run) if run.is_killed || run.exit.is_some() => Some(kill_interval),
            Self::Running(run) => Some(run.deadline.saturating_duration_since(now)),
            _ => None,
        }
    }
}

impl Daemon {
    /// Handles `Rpc::Run`: starts the job, unless another job is running.
    pub(super) fn run_job(&mut self, ticket: Ticket, job: protocol::Job) -> Result<(), Error> {
        self.require_no_job()?;
        let task = match job {
            protocol::Job::Tool { tool, args, env, secrets, stdout, stdin, timeout_ms } => {
                let timeout = Duration::from_millis(timeout_ms);
                let call = ToolCall { tool, args: tools::arguments(tool, &args), env, stdout, stdin, timeout };
                return self.prepare_tool(ticket, call, secrets);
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
            protocol::Job::BeginData => Task::BeginInit,
            protocol::Job::DoubtData => Task::MarkUnfinished,
            protocol::Job::EndData => Task::MarkFinished,
            protocol::Job::PrepareNew => Task::PrepareNew,
            protocol::Job::RemoveNew => Task::RemoveNew,
            protocol::Job::Place { homes, only_look } => Task::StageExternalFiles { dirs: homes, dry_run: only_look },
            protocol::Job::ExpectSpaces { dirs } => Task::PrepareTablespaces { dirs },
            protocol::Job::SwapIn => Task::SwapIn,
            protocol::Job::TakeIn { now, life, new } => Task::SwapRestoredData { from: now, to: life, use_restored: new },
            protocol::Job::RemoveOld => Task::RemoveOld,
            protocol::Job::RemoveScratch => Task::RemoveScratch,
            protocol::Job::FindScripts { folder } => Task::FindScripts { dir: folder },
            protocol::Job::Inspect => Task::Inspect,
        };
        self.job = Some(Job::Files { ticket });
        self.worker.submit(task);
        Ok(())
    }

    /// Handles `Rpc::CheckServer`.
    pub(super) fn check_server(
        &mut self,
        ticket: Ticket,
        args: &[String],
        env: Vec<(String, String)>,
        timeout: Duration,
    ) -> Result<(), Error> {
        self.require_no_job()?;
        let options = &self.setup.options;
        let old_server = crate::old_binaries::bin_dir(options).map(|dir| vec![dir.join("postgres").display().to_string()]);
        let args =
            tools::check_arguments(&options.run_dir, &options.data_dir, old_server.as_ref().unwrap_or(&options.command), args);
        // `InitScripts` selects `bash` as the program.
        self.prepare_tool(ticket, ToolCall { tool: Tool::InitScripts, args, env, stdout: None, stdin: None, timeout }, Vec::new())
    }

    fn require_no_job(&self) -> Result<(), Error> {
        match self.job {
            Some(_) => Err(Error::Refused("another job is running, or the server is starting".to_owned())),
            None => Ok(()),
        }
    }

    fn prepare_tool(&mut self, ticket: Ticket, call: ToolCall, secrets: Vec<FileContent>) -> Result<(), Error> {
        for path in call.stdout.iter().chain(&call.stdin).chain(secrets.iter().map(|secret| &secret.path)) {
            if !self.setup.options.in_run_dir(path) {
                return Err(Error::Refused(format!("{} is not in the run directory", path.display())));
            }
        }
        self.job = Some(Job::Preparing { ticket, call: Box::new(call), is_cancelled: false });
        self.worker.submit(Task::WriteSecrets(secrets));
        Ok(())
    }

    /// Handles the result of the worker's task.
    pub(super) fn on_worker_done(&mut self, result: Result<RpcReply, Error>) {
        let cancelled = || Err(Error::Refused("cancelled before it began".to_owned()));
        match self.job.take() {
            Some(Job::Starting { ticket, is_cancelled: true, .. }) => self.reply(ticket, cancelled()),
            Some(Job::Starting { ticket, .. }) if matches!(result, Ok(RpcReply::Undecided)) => self.reply(ticket, result),
            Some(Job::Starting { ticket, start, .. }) => {
                if let Ok(RpcReply::Mended { parts: parts @ 1.. }) = result {
                    self.log.info(&match start.mend {
                        _ if start.cut_relay_log => {
                            format!("truncated an incomplete event of {parts} bytes from the newest relay log")
                        }
                        Some(StartRepair::RelayLogs) => {
                            format!("a relay log purge was interrupted: removed {parts} index entries of missing files")
                        }
                        _ => format!("completed a partly received WAL segment: {parts} pages"),
                    });
                }
                let result = result.and_then(|_| self.start_server(&start));
                self.reply(ticket, result);
            }
            Some(Job::Preparing { ticket, call, is_cancelled }) => {
                let result = if is_cancelled { cancelled() } else { result };
                match result.and_then(|_| self.start_tool(ticket, &call)) {
                    Ok(run) => self.job = Some(Job::Running(run)),
                    Err(error) => self.clean_up(ticket, Err(error)),
                }
            }
            Some(Job::Cleaning { ticket, result: tool_result }) => {
                if let Err(error) = result {
                    self.log.info(&format!("could not remove the secrets of a job: {error}"));
                }
                self.reply(ticket, tool_result);
            }
            Some(Job::Files { ticket }) => self.reply(ticket, result),
            other @ (Some(Job::Running(_)) | None) => self.job = other,
        }
    }

    fn start_tool(&self, ticket: Ticket, call: &ToolCall) -> Result<ToolRun, Error> {
        let program = tools::find(&self.setup.options, call.tool)?;
        let args = call.args.clone();
        let mut spec =
            LaunchSpec { args, stdin: call.stdin.clone(), stdout: call.stdout.clone(), ..self.base_launch_spec(program) };
        if call.tool == Tool::PgUpgrade {
            spec.cwd.clone_from(&self.setup.options.run_dir);
        }
        let marker = format!("{}-{}-{}", self.nonce, ticket.link_number, ticket.request_id);
        let extra = [(MARKER_VAR.to_owned(), marker.clone()), ("PATH".to_owned(), tools::path(&self.setup.options, call.tool))];
        let env: Vec<_> = call.env.iter().cloned().chain(extra).collect();
        let started = self.launch(&spec, &env)?;
        Ok(ToolRun {
            marker,
            ticket,
            pid: started.pid,
            output: Some(started.output),
            output_tail: Tail::new(TAIL_MAX),
            partial_line: Vec::new(),
            deadline: Instant::now() + call.timeout,
            exit: None,
            is_killed: false,
        })
    }

    /// Kills the processes of a tool that has exited, timed out or was cancelled, then finishes the job. While the server runs,
    /// only the tool's own processes are killed, otherwise the whole process tree.
    pub(super) fn watch_job(&mut self, tree_is_empty: bool) {
        let Some(Job::Running(run)) = &mut self.job else { return };
        if Instant::now() >= run.deadline && run.exit.is_none() {
            run.is_killed = true;
        }
        if !run.is_killed && run.exit.is_none() {
            return;
        }
        let is_gone = if self.server.is_some() {
            // Killing by group id is safe: the id is not reused while any of the group's processes remains, even unreaped.
            !process_tree::kill_marked(run.pid, &format!("{MARKER_VAR}={}", run.marker)) && run.exit.is_some()
        } else {
            if !tree_is_empty {
                self.switch.kill_pass();
            }
            run.exit.is_some() && tree_is_empty
        };
        if is_gone {
            self.finish_tool();
        }
    }

    fn finish_tool(&mut self) {
        while self.read_job_output() {}
        let Some(Job::Running(run)) = self.job.take() else { return };
        let code = run.exit.filter(|_| !run.is_killed).and_then(WaitStatus::exit_status).unwrap_or(-1);
        self.clean_up(run.ticket, Ok(RpcReply::JobDone { code, tail: run.output_tail.text() }));
    }

    fn clean_up(&mut self, ticket: Ticket, result: Result<RpcReply, Error>) {
        self.job = Some(Job::Cleaning { ticket, result });
        self.worker.submit(Task::RemoveSecrets);
    }

    /// Forwards the tool's output lines as progress. Returns whether there may be more.
    pub(super) fn read_job_output(&mut self) -> bool {
        let Some(Job::Running(run)) = &mut self.job else { return false };
        let Some((chunk, is_open)) = run.output.as_mut().map(read_some) else { return false };
        if !is_open {
            run.output = None;
        }
        run.output_tail.push(&chunk);
        let mut lines = Vec::new();
        for byte in &chunk {
            // Progress bars end their lines with a carriage return.
            let is_end = matches!(byte, b'\n' | b'\r');
            if !is_end && run.partial_line.len() < LINE_MAX {
                run.partial_line.push(*byte);
            }
            if is_end && !run.partial_line.is_empty() {
                lines.push(String::from_utf8_lossy(&std::mem::take(&mut run.partial_line)).into_owned());
            }
        }
        for line in lines {
            self.notify(&Event::Progress { line });
        }
        !chunk.is_empty() && is_open
    }
}
