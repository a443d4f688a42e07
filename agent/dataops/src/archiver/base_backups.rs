//! Runs scheduled base backups, each as a `regent backup` process, so that a crashed or hung run blocks no other.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::thread;
use std::time::Duration;

use futures_util::future::join_all;
use jiff::Timestamp;
use regent_archive::{Agent, Repository, Schedule, Task};
use regent_core::MemberId;
use regent_core::backup::{BackupStatus, backup_member};
use regent_core::view::{ClusterView, MemberView};
use regent_node::config::source::ConfigSource;
use regent_node::config::{Backup, Config};
use regent_node::state::{backup_request, backup_status};
use regent_sys::fs;
use tokio::time::Instant;

use super::backup_attempt::BackupAttempt;
use super::backup_schedule::BackupSchedule;
use super::drill_schedule::DrillSchedule;
use super::drills::Drills;
use super::periodic::PeriodicTask;
use super::status::StatusWriter;
use crate::backup::heartbeat::HeartbeatMonitor;
use crate::backup::report;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long a primary waits for an unavailable replica, which is often just restarting, before running dumps and scrubs itself.
const REPLICA_GRACE: Duration = Duration::from_secs(1800);

pub(super) struct BaseBackups {
    config: Config,
    /// Arguments that tell `regent backup` where the configuration is.
    config_args: Vec<OsString>,
    /// The directory shared with the agent.
    shared_dir: PathBuf,
    request_file: PathBuf,
    schedule: Option<Schedule>,
    /// Whether a dedicated backup host takes the base backups, and whether it runs the restore drills.
    runs_on_backup_host: [bool; 2],
    is_backup_host: bool,
    polled_at: Option<Instant>,
    /// The last time that a healthy replica was available to take backups.
    replica_available_at: Instant,
    /// The running backup's process, progress monitor and record.
    running: Option<(Child, HeartbeatMonitor, BackupAttempt)>,
    attempts: BackupSchedule,
    /// Why a backup failed that was killed before it could record that in the repository.
    pub(super) unrecorded_failure: Option<String>,
    pub(super) drills: Drills,
    pub(super) dumps: PeriodicTask,
    pub(super) scrubs: PeriodicTask,
    /// The thread that removes the temporary data left by the tasks of an earlier archiver process.
    cleanup: thread::JoinHandle<()>,
}

impl BaseBackups {
    pub(super) fn new(source: &ConfigSource, backup: &Backup, config: &Config, store: &Repository) -> Self {
        let drills = DrillSchedule::from_config(backup, &config.cluster).filter(|_| store.can_restore());
        let own_config = config.clone();
        Self {
            cleanup: thread::spawn(move || crate::scratch::clear_leftovers(&own_config)),
            config: config.clone(),
            config_args: source.to_args(),
            shared_dir: config.exchange().to_owned(),
            request_file: config.exchange().join(backup_status::REQUEST_FILE),
            schedule: Schedule::parse(backup.at.as_deref(), &config.cluster).ok(),
            runs_on_backup_host: [backup.remote_copier().is_some(), backup.member.is_some()],
            is_backup_host: config.is_backup_host(),
            polled_at: None,
            replica_available_at: Instant::now(),
            running: None,
            attempts: BackupSchedule::default(),
            unrecorded_failure: None,
            dumps: PeriodicTask::new(Task::Dump, backup, source.to_args()),
            scrubs: PeriodicTask::new(Task::Scrub, backup, source.to_args()),
            drills: Drills::new(drills, backup, source.to_args(), config.exchange().to_owned()),
        }
    }

    /// Repeats a requested backup that the last archiver process did not finish. A scheduled one is still due anyway.
    pub(super) fn resume(&mut self, status: &mut StatusWriter) {
        let Some(attempt) = BackupAttempt::read(&self.shared_dir) else { return };
        if attempt.failures() == 0 {
            return self.repeat_request(attempt);
        }
        self.attempts.back_off(attempt.failures(), Timestamp::now());
        if !attempt.is_reported {
            let reason = format!("`regent archive` was killed in each of {} attempts: give it more memory", attempt.number);
            status.backup_ended(attempt.started, Some(format!("the last backup failed: {reason}")));
            attempt.report(&self.shared_dir, Some(reason.clone()));
            self.unrecorded_failure = Some(reason);
            BackupAttempt { is_reported: true, ..attempt }.write(&self.shared_dir);
        }
    }

    fn repeat_request(&self, attempt: BackupAttempt) {
        if attempt.is_requested
            && backup_request::pending(&self.shared_dir).is_none()
            && let Err(error) = backup_request::submit(&self.shared_dir, attempt.key)
        {
            tracing::error!(%error, "Cannot repeat the requested backup");
        }
    }

    /// Whether a backup, drill, dump, restore or cleanup is running.
    pub(super) fn is_busy(&self) -> bool {
        !self.cleanup.is_finished()
            || self.running.is_some()
            || self.drills.is_running()
            || self.dumps.is_running()
            || self.request_file.parent().is_some_and(super::restores::is_pending)
    }

    /// Forgets earlier backup and dump attempts. Call this when the backup history changes, as after a restore.
    pub(super) fn reset(&mut self, status: &mut StatusWriter) {
        // No member should wait for a backup that goes into the old history.
        status.set_activity("");
        (self.attempts, self.unrecorded_failure) = (BackupSchedule::default(), None);
        BackupAttempt::end(&self.shared_dir);
        self.dumps.reset();
    }

    /// Reaps a finished backup, and starts the tasks that are due.
    pub(super) async fn tick(&mut self, view: &ClusterView, me: Option<MemberId>, status: &mut StatusWriter) {
        self.reap(status);
        let waits_for_replica = self.waits_for_replica(view, me);
        let request = self.pending_request();
        // A backup or restore that a user has requested takes priority over a running drill or dump.
        if request.is_some() || super::restores::is_pending(&self.shared_dir) {
            self.drills.cancel();
            self.dumps.cancel();
        }
        if self.running.is_some() || (request.is_none() && self.polled_at.is_some_and(|at| at.elapsed() < POLL_INTERVAL)) {
            return;
        }
        self.polled_at = Some(Instant::now());
        // Start nothing while another task runs, because both tasks would fill the same volume.
        if self.is_busy() {
            return;
        }
        let [takes_base_backups, runs_drills] =
            self.runs_on_backup_host.map(|on_host| if on_host { self.is_backup_host } else { backup_member(view) == me });
        let is_eligible = me.is_some() && (takes_base_backups || runs_drills) && !self.attempts.is_backing_off(Timestamp::now());
        if request.is_none() {
            let Some(report) = (if is_eligible { primary_status(view).await } else { None }) else { return };
            if !takes_base_backups || !self.attempts.is_due(&report, self.schedule.as_ref(), Timestamp::now()) {
                if runs_drills {
                    self.drills.start_if_due(&report);
                }
                if runs_drills && !waits_for_replica {
                    self.scrubs.start_if_due(&report);
                }
                if takes_base_backups && !waits_for_replica && !report.needs_base && !self.is_busy() {
                    self.dumps.start_if_due(&report);
                }
                return;
            }
            let was_waiting = self.attempts.is_waiting();
            if self.attempts.waits_for_others(&other_statuses(view, me).await, Timestamp::now()) {
                if !was_waiting {
                    tracing::info!("Leaving the base backup to another member");
                }
                return;
            }
        }
        self.start(request, status);
    }

    /// The key of the requested backup. It drops a request that was cancelled.
    fn pending_request(&self) -> Option<u64> {
        let key = backup_request::pending(&self.shared_dir)?;
        if !backup_request::is_cancelled(&self.shared_dir, key) {
            return Some(key);
        }
        let _removed = fs::remove_file(&self.request_file);
        None
    }

    fn waits_for_replica(&mut self, view: &ClusterView, me: Option<MemberId>) -> bool {
        if backup_member(view) != view.primary {
            self.replica_available_at = Instant::now();
        }
        let has_replicas = view.members.iter().any(|member| Some(member.id) != me && !member.database_address.is_empty());
        me == view.primary && has_replicas && self.replica_available_at.elapsed() < REPLICA_GRACE
    }

    fn start(&mut self, request: Option<u64>, status: &mut StatusWriter) {
        let heartbeat_file = self.shared_dir.join(backup_request::HEARTBEAT_FILE);
        let _stale = fs::remove_file(&heartbeat_file);
        let (attempt, asked) = (BackupAttempt::begin(&self.shared_dir, request, Timestamp::now()), request.is_some());
        // A request that has arrived meanwhile gets its own backup.
        if asked && backup_request::pending(&self.shared_dir) == request {
            let _removed = fs::remove_file(&self.request_file);
        }
        let _manual_run_failure = report::take_failure(&self.shared_dir);
        let binary = regent_node::own_binary::path();
        // The next archiver repeats an interrupted backup, and would fail on the lock of one that still ran.
        match Command::new(binary).args(["backup", "--bound-to", &std::process::id().to_string()]).args(&self.config_args).spawn()
        {
            Ok(child) => {
                tracing::info!(asked, "Starting a base backup");
                self.running = Some((child, HeartbeatMonitor::of(heartbeat_file), attempt));
                self.attempts.record_start(attempt.started);
                status.set_activity("taking a base backup");
            }
            Err(error) => {
                let failure = Some(format!("cannot start `regent backup`: {error}"));
                attempt.report(&self.shared_dir, failure.clone());
                BackupAttempt::end(&self.shared_dir);
                status.backup_ended(attempt.started, failure);
            }
        }
    }

    fn reap(&mut self, status: &mut StatusWriter) {
        let Some((child, heartbeat, attempt)) = &mut self.running else { return };
        let (attempt, is_cancelled) = (*attempt, attempt.is_cancelled(&self.shared_dir));
        let failure = match child.try_wait() {
            // A hung process may not act on SIGTERM.
            Ok(None) if heartbeat.is_stalled() => return drop(child.kill()),
            Ok(None) if is_cancelled => return terminate(child),
            Ok(None) => return,
            Ok(Some(exit)) if exit.success() => None,
            Ok(Some(_)) if is_cancelled => return self.forget_cancelled(status),
            Ok(Some(exit)) => {
                let reason = report::take_failure(&self.shared_dir).unwrap_or_else(|| {
                    self.unrecorded_failure = self.attempts.is_running().then(|| exit.to_string());
                    exit.to_string()
                });
                Some(format!("the last backup failed: {reason}"))
            }
            Err(error) => Some(error.to_string()),
        };
        self.running = None;
        attempt.report(&self.shared_dir, failure.clone());
        BackupAttempt::end(&self.shared_dir);
        status.set_activity("");
        status.add_requests(report::take_requests(&self.request_file));
        let is_current = self.attempts.is_running();
        self.attempts.record_end(failure.is_none(), Timestamp::now());
        status.backup_ended(attempt.started, failure.filter(|_| is_current));
    }

    /// A cancelled backup is neither a success nor a failure.
    fn forget_cancelled(&mut self, status: &mut StatusWriter) {
        self.running = None;
        BackupAttempt::end(&self.shared_dir);
        self.attempts.record_cancellation();
        status.set_activity("");
        let config = self.config.clone();
        self.cleanup = thread::spawn(move || crate::scratch::clear_leftovers(&config));
    }

    pub(super) fn stop(&mut self) {
        if let Some((mut child, _, attempt)) = self.running.take() {
            terminate(&child);
            match child.wait().is_ok_and(|exit| exit.success()) {
                true => attempt.report(&self.shared_dir, None),
                false => self.repeat_request(attempt),
            }
            BackupAttempt::end(&self.shared_dir);
        }
    }
}

/// Fetches the backup status from the primary's agent. That status is authoritative, because the primary's archiver scans the
/// repository.
async fn primary_status(view: &ClusterView) -> Option<BackupStatus> {
    let primary = view.members.iter().find(|member| Some(member.id) == view.primary)?;
    status_of(primary).await
}

async fn other_statuses(view: &ClusterView, me: Option<MemberId>) -> Vec<BackupStatus> {
    let others = view.members.iter().filter(|member| Some(member.id) != me && !member.id.is_source());
    join_all(others.map(status_of)).await.into_iter().flatten().collect()
}

async fn status_of(member: &MemberView) -> Option<BackupStatus> {
    Agent::at(&member.api_address).ok()?.backups().await.ok()
}

pub fn terminate(child: &Child) {
    if let Some(pid) = rustix::process::Pid::from_raw(i32::try_from(child.id()).unwrap_or(0)) {
        let _gone = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
    }
}
