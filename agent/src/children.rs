//! The child processes of `regent run`.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::bail;
use regent_core::Reason;
use regent_dataops::archiver::ArchiverProcess;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

/// Passes the supervisor's process ID across a reload.
const SUPERVISOR_PID_ENV: &str = "REGENT_RELOAD_SUPERVISOR";
/// The agent starts after this time even if the supervisor does not listen yet.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Default)]
pub(crate) struct Children {
    pub(crate) supervisor: Option<Pid>,
    archiver: Arc<Mutex<Option<ArchiverProcess>>>,
}

impl Children {
    /// Finds the supervisor from before a reload, if it is still a running child of this process.
    pub(crate) fn inherited() -> Self {
        let pid = std::env::var(SUPERVISOR_PID_ENV).ok().and_then(|pid| Pid::from_raw(pid.parse::<i32>().ok()?.max(0)));
        Self { supervisor: pid.filter(|pid| matches!(waitpid(Some(*pid), WaitOptions::NOHANG), Ok(None))), ..Self::default() }
    }

    /// Fails if the supervisor exits at once. It may do so if that of an earlier run still listens, which the agent then uses.
    pub(crate) fn start_supervisor(&mut self, command: &mut Command, socket: &Path) -> anyhow::Result<()> {
        let (mut child, started) = (command.spawn()?, Instant::now());
        let listens = || regent_sys::fs::pin(socket).and_then(UnixStream::connect).is_ok();
        while !listens() && started.elapsed() < START_TIMEOUT {
            if child.try_wait()?.is_some() {
                bail!(Reason::SupervisorFailed.tag("the supervisor has ended"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.supervisor = Some(Pid::from_child(&child));
        Ok(())
    }

    pub(crate) fn pass_to(&self, new_agent: &mut Command) {
        new_agent.envs(self.supervisor.map(|pid| (SUPERVISOR_PID_ENV, pid.as_raw_nonzero().to_string())));
    }

    pub(crate) fn start_archiver(&self, config: &Path) {
        self.archiver.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| ArchiverProcess::start(config));
    }

    /// Waits for the archiver to exit. Returns whether one was running.
    pub(crate) fn stop_archiver(&self) -> bool {
        self.archiver.lock().unwrap_or_else(PoisonError::into_inner).take().is_some()
    }

    /// Stops the archiver and the supervisor. That is safe, because by now the server has stopped or its lease is ending.
    pub(crate) fn stop(self) -> io::Result<()> {
        self.stop_archiver();
        if let Some(pid) = self.supervisor {
            kill_process(pid, Signal::TERM)?;
            rustix::io::retry_on_intr(|| waitpid(Some(pid), WaitOptions::empty()))?;
        }
        Ok(())
    }
}
