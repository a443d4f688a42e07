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
    /// Only a drill verifies a streamed backup, so by default one follows each.
    after_backup: bool,
    /// The newest base backup when the last drill began here.
    drilled: Option<String>,
    /// Arguments that locate the configuration.
    config_args: Vec<OsString>,
    exchange: PathBuf,
    running: Option<Running>,
    ended: Option<Timestamp>,
}

struct Running {
    child: Child,
    started: Timestamp,
    is_cancelled: bool,
}

impl Drills {
    pub(super) fn new(schedule: Option<DrillSchedule>, backup: &Backup, config_args: Vec<OsString>, exchange: PathBuf) -> Self {
        let after_backup = backup.method == Method::Stream && backup.drill_at.is_none();
        Self { schedule, after_backup, drilled: None, config_args, exchange, running: None, ended: None }
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn start_if_due(&mut self, status: &BackupStatus) {
        let started = Timestamp::now();
        let next = self.schedule.as_ref().and_then(|schedule| schedule.next(status, self.ended));
        let is_new = status.newest().is_some_and(|base| !base.verified && self.drilled.as_ref() != Some(&base.id));
        if !next.is_some_and(|due| due <= started || self.after_backup && is_new) {
            return;
        }
        self.drilled = status.newest().map(|base| base.id.clone());
        let _manual_run_failure = report::take_failure(&self.exchange);
        let mut command = Command::new(regent_node::own_binary::path());
        command.args(["restore", "--drill", "--bound-to", &std::process::id().to_string()]).args(&self.config_args);
        match command.spawn() {
            Ok(child) => self.running = Some(Running { child, started, is_cancelled: false }),
            Err(error) => tracing::error!(%error, "Cannot start the restore drill"),
        }
    }

    /// A cancelled drill removes its copy, and is due again.
    pub(super) fn cancel(&mut self) {
        if let Some(running) = &mut self.running {
            running.is_cancelled = true;
            self.drilled = None;
            terminate(&running.child);
        }
    }

    /// Reaps a finished drill. Returns it, dated by its start, if it failed.
    pub(super) fn reap(&mut self) -> Option<Drill> {
        let status = self.running.as_mut()?.child.try_wait().ok()??;
        let started = self.running.take().filter(|running| !running.is_cancelled)?.started;
        self.ended = Some(Timestamp::now());
        let error = || report::take_failure(&self.exchange).unwrap_or_else(|| format!("the drill's process ended with {status}"));
        (!status.success()).then(|| Drill { at_ms: unix_ms(started), error: error(), ..Drill::default() })
    }
}
