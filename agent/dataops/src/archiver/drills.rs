//! Runs scheduled restore drills, each as `regent restore --drill`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Child, Command};

use jiff::Timestamp;
use regent_core::backup::{BackupStatus, Drill};

use super::drill_schedule::DrillSchedule;
use super::inventory::ms;
use super::terminate;
use crate::backup::report;

pub(super) struct Drills {
    schedule: Option<DrillSchedule>,
    /// Where the settings are.
    settings: Vec<OsString>,
    exchange: PathBuf,
    running: Option<Running>,
    ended: Option<Timestamp>,
}

struct Running {
    child: Child,
    began: Timestamp,
    is_cancelled: bool,
}

impl Drills {
    pub(super) fn new(schedule: Option<DrillSchedule>, settings: Vec<OsString>, exchange: PathBuf) -> Self {
        Self { schedule, settings, exchange, running: None, ended: None }
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn start_if_due(&mut self, told: &BackupStatus) {
        let began = Timestamp::now();
        if self.schedule.as_ref().and_then(|schedule| schedule.next(told, self.ended)).is_none_or(|due| due > began) {
            return;
        }
        let _of_a_run_by_hand = report::take_failure(&self.exchange);
        let mut command = Command::new(std::env::current_exe().unwrap_or_else(|_| "regent".into()));
        command.args(["restore", "--drill", "--bound-to", &std::process::id().to_string()]).args(&self.settings);
        match command.spawn() {
            Ok(child) => self.running = Some(Running { child, began, is_cancelled: false }),
            Err(error) => tracing::error!(%error, "Cannot start the restore drill"),
        }
    }

    /// A cancelled drill removes its copy, and is due again.
    pub(super) fn cancel(&mut self) {
        if let Some(running) = &mut self.running {
            running.is_cancelled = true;
            terminate(&running.child);
        }
    }

    /// Notes the end of a drill. Returns a failed one, with the time at which it began.
    pub(super) fn reap(&mut self) -> Option<Drill> {
        let status = self.running.as_mut()?.child.try_wait().ok()??;
        let began = self.running.take().filter(|running| !running.is_cancelled)?.began;
        self.ended = Some(Timestamp::now());
        let error = || report::take_failure(&self.exchange).unwrap_or_else(|| format!("the drill's process ended with {status}"));
        (!status.success()).then(|| Drill { at_ms: ms(began), error: error(), ..Drill::default() })
    }
}
