//! Runs scheduled scrubs (repository integrity checks) and logical dumps, each in a child process.

use std::ffi::OsString;
use std::process::{Child, Command};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use regent_archive::{Schedule, Task};
use regent_core::backup::BackupStatus;
use regent_node::clock::from_unix_ms;
use regent_node::config::Backup;
use tokio::time::Instant;

use super::backup_schedule::last_taken;
use super::terminate;

const SCRUB_INTERVAL: SignedDuration = SignedDuration::from_hours(7 * 24);
/// Delay before a failed task runs again.
const RETRY_DELAY: SignedDuration = SignedDuration::from_hours(1);
/// A dump is cancelled after this time, because no base backup can start while it runs.
const DUMP_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// When a task runs. No I/O.
#[derive(Clone, Debug)]
pub(super) enum Timing {
    Off,
    Dump(Schedule),
    /// `None`: a week after the last scrub.
    Scrub(Option<Schedule>),
}

pub(super) struct PeriodicTask {
    task: Task,
    timing: Timing,
    args: Vec<OsString>,
    running: Option<(Child, Instant)>,
    /// When the task last succeeded on this member. The primary's status may not show that run yet.
    succeeded_at: Option<Timestamp>,
    failed_at: Option<Timestamp>,
}

impl Timing {
    pub(super) fn of(task: Task, backup: &Backup) -> Self {
        let read = |at: &str| Schedule::parse(Some(at), "").ok();
        match (task, backup.dump_at.as_deref().and_then(read), backup.scrub_at.as_deref()) {
            (Task::Dump, Some(schedule), _) => Self::Dump(schedule),
            (Task::Scrub, _, at) if at != Some("off") => Self::Scrub(at.and_then(read)),
            _ => Self::Off,
        }
    }

    /// Returns when the task is next due. Neither a dump nor a scrub starts before the first base backup. The first dump is due
    /// right after that backup.
    fn next_due(&self, report: &BackupStatus, succeeded: Option<Timestamp>, now: Timestamp) -> Option<Timestamp> {
        let first = from_unix_ms(report.bases.iter().find(|base| base.founding.is_empty())?.at_ms)?;
        match self {
            Self::Off => None,
            Self::Dump(schedule) => last_taken(&report.dumps, now).max(succeeded).map_or(Some(now), |last| schedule.next(last)),
            Self::Scrub(schedule) => {
                let last = report.scrub_ms.and_then(from_unix_ms).max(succeeded).unwrap_or(first);
                schedule.as_ref().map_or_else(|| last.checked_add(SCRUB_INTERVAL).ok(), |schedule| schedule.next(last))
            }
        }
    }
}

impl PeriodicTask {
    pub(super) fn new(task: Task, backup: &Backup, config_args: Vec<OsString>) -> Self {
        let [command, subcommand] = if task == Task::Dump { ["dump", "create"] } else { ["repository", "scrub"] };
        let args = [command, subcommand, &format!("--bound-to={}", std::process::id())].map(OsString::from);
        let args = args.into_iter().chain(config_args).collect();
        Self { task, timing: Timing::of(task, backup), args, running: None, succeeded_at: None, failed_at: None }
    }

    /// Forgets when the task last succeeded or failed. Call this when the backup history changes.
    pub(super) fn reset(&mut self) {
        (self.succeeded_at, self.failed_at) = (None, None);
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn start_if_due(&mut self, report: &BackupStatus) {
        let now = Timestamp::now();
        let must_wait = self.is_running() || self.failed_at.is_some_and(|failed| now.duration_since(failed).abs() < RETRY_DELAY);
        if must_wait || self.timing.next_due(report, self.succeeded_at, now).is_none_or(|due| due > now) {
            return;
        }
        tracing::info!("Starting a {}", self.task.name());
        match Command::new(regent_node::own_binary::path()).args(&self.args).spawn() {
            Ok(child) => self.running = Some((child, Instant::now())),
            Err(error) => tracing::error!(%error, "Cannot start the {}", self.task.name()),
        }
    }

    /// Terminates the child process, which removes its temporary data. The task is repeated later.
    pub(super) fn cancel(&self) {
        self.running.iter().for_each(|(child, _)| terminate(child));
    }

    /// Reaps a finished run. Returns a failure that the run could not record itself.
    pub(super) fn reap(&mut self) -> Option<(Task, String)> {
        let (child, started) = self.running.as_mut()?;
        let is_late = self.task == Task::Dump && started.elapsed() > DUMP_TIMEOUT;
        let Some(status) = child.try_wait().ok()? else {
            if is_late {
                self.cancel();
            }
            return None;
        };
        self.running = None;
        *(if status.success() { &mut self.succeeded_at } else { &mut self.failed_at }) = Some(Timestamp::now());
        let reason = if is_late { "it took more than a day".to_owned() } else { format!("its process ended with {status}") };
        (status.code().is_none() || is_late && !status.success()).then_some((self.task, reason))
    }
}

impl Drop for PeriodicTask {
    fn drop(&mut self) {
        if let Some((mut child, _)) = self.running.take() {
            // A killed dump leaves its temporary data directory behind. The next archiver process removes it.
            let _ended = child.kill().and_then(|()| child.wait());
        }
    }
}

#[cfg(test)]
mod tests {
    use regent_core::backup::BaseStatus;

    use super::*;

    #[test]
    fn dumps_are_opt_in_and_scrubs_are_weekly() {
        let report = BackupStatus { bases: vec![BaseStatus::default()], ..BackupStatus::default() };
        let hours = |task, key: &str, at: &str, succeeded| {
            let backup = serde_json::from_value(serde_json::json!({ "store": "", key: at })).unwrap();
            Timing::of(task, &backup).next_due(&report, succeeded, Timestamp::UNIX_EPOCH).map(|due| due.as_second() / 3600)
        };
        assert_eq!([Task::Dump, Task::Scrub].map(|task| hours(task, "at", "01:00", None)), [None, Some(168)]);
        assert_eq!(["off", "04:00"].map(|at| hours(Task::Scrub, "scrub_at", at, None)), [None, Some(4)]);
        assert_eq!(
            [None, Some(Timestamp::UNIX_EPOCH)].map(|last| hours(Task::Dump, "dump_at", "04:00", last)),
            [Some(0), Some(4)]
        );
    }
}
