//! Runs scheduled restore drills, each as `regent restore --drill`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Child, Command};

use jiff::Timestamp;
use regent_core::backup::{BackupStatus, Drill};
use regent_node::clock::unix_ms;
use regent_node::config::{Backup, Method};

use super::drill_schedule::DrillSchedule;
use super::terminate;
use crate::backup::report;

pub(super) struct Drills {
    schedule: Option<DrillSchedule>,
    /// Whether a drill follows each base backup. This is the default with `backup.method: stream`, because only a drill verifies
    /// a streamed backup.
    runs_after_backup: bool,
    /// The ID of the newest base backup when this member's last drill began.
    last_drilled_backup: Option<String>,
    /// Arguments that locate the configuration.
    config_args: Vec<OsString>,
    shared_dir: PathBuf,
    running: Option<RunningDrill>,
    last_ended_at: Option<Timestamp>,
}

struct RunningDrill {
    child: Child,
    started: Timestamp,
    is_cancelled: bool,
}

impl Drills {
    pub(super) fn new(schedule: Option<DrillSchedule>, backup: &Backup, config_args: Vec<OsString>, shared_dir: PathBuf) -> Self {
        let runs_after_backup = backup.method == Method::Stream && backup.drill_at.is_none();
        Self {
            schedule,
            runs_after_backup,
            last_drilled_backup: None,
            config_args,
            shared_dir,
            running: None,
            last_ended_at: None,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn start_if_due(&mut self, status: &BackupStatus) {
        let started = Timestamp::now();
        let next = self.schedule.as_ref().and_then(|schedule| schedule.next(status, self.last_ended_at));
        let is_new = status.newest().is_some_and(|base| !base.verified && self.last_drilled_backup.as_ref() != Some(&base.id));
        if !next.is_some_and(|due| due <= started || self.runs_after_backup && is_new) {
            return;
        }
        self.last_drilled_backup = status.newest().map(|base| base.id.clone());
        let _manual_run_failure = report::take_failure(&self.shared_dir);
        let mut command = Command::new(regent_node::own_binary::path());
        command.args(["restore", "--drill", "--bound-to", &std::process::id().to_string()]).args(&self.config_args);
        match command.spawn() {
            Ok(child) => self.running = Some(RunningDrill { child, started, is_cancelled: false }),
            Err(error) => tracing::error!(%error, "Cannot start the restore drill"),
        }
    }

    /// Sends SIGTERM to the running drill, which then deletes its restored data. The drill stays due, so it runs again later.
    pub(super) fn cancel(&mut self) {
        if let Some(running) = &mut self.running {
            running.is_cancelled = true;
            self.last_drilled_backup = None;
            terminate(&running.child);
        }
    }

    /// Reaps a finished drill process. If it failed, returns a failure record with its start time.
    pub(super) fn reap(&mut self) -> Option<Drill> {
        let status = self.running.as_mut()?.child.try_wait().ok()??;
        let started = self.running.take().filter(|running| !running.is_cancelled)?.started;
        self.last_ended_at = Some(Timestamp::now());
        let error =
            || report::take_failure(&self.shared_dir).unwrap_or_else(|| format!("the drill's process ended with {status}"));
        (!status.success()).then(|| Drill { at_ms: unix_ms(started), error: error(), ..Drill::default() })
    }
}
