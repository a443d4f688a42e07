//! The child processes of `regent run`.

use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};

use regent_dataops::archiver::ArchiverProcess;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

/// Passes the supervisor's process ID across a reload.
const SUPERVISOR_PID_ENV: &str = "REGENT_RELOAD_SUPERVISOR";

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
