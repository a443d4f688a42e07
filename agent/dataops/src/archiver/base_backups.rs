//! Runs scheduled base backups, each as a `regent backup` process, so that a crashed or hung run blocks no other.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::thread;
use std::time::Duration;

use jiff::Timestamp;
use regent_archive::{Agent, Schedule, Store, Task};
use regent_core::MemberId;
use regent_core::backup::{BackupStatus, maker};
use regent_core::view::ClusterView;
use regent_node::config::source::Source;
use regent_node::config::{Backup, Config};
use regent_node::state::backup_status;
use regent_sys::fs;
use tokio::time::Instant;

use super::backup_schedule::BackupSchedule;
use super::drill_schedule::DrillSchedule;
use super::drills::Drills;
use super::periodic::Periodic;
use super::status::Status;
use crate::backup::heartbeat::HeartbeatMonitor;
use crate::backup::report;

/// How often it is looked whether one is due.
const LOOK: Duration = Duration::from_secs(10);
/// A backup that has not come further for so long hangs: to read all tables once may take a day.
const SILENT: Duration = Duration::from_secs(26 * 3600);
/// A primary leaves dumps and scrubs to its replicas for so long, which are often just restarting.
const REPLICAS_RETURN: Duration = Duration::from_secs(1800);

/// Makes the bases of this member.
pub(super) struct BaseBackups {
    /// Where the settings are, as `regent backup` is told.
    settings: Vec<OsString>,
    directory: PathBuf,
    wanted: PathBuf,
    schedule: Option<Schedule>,
    /// Whether a backup host takes the base backups, and whether one runs the drills.
    on_host: [bool; 2],
    is_host: bool,
    looked: Option<Instant>,
    /// When a replica could last take backups.
    had_replica: Instant,
    /// With the instant at which it was begun.
    running: Option<(Child, HeartbeatMonitor, Timestamp)>,
    pace: BackupSchedule,
    pub(super) drills: Drills,
    pub(super) dumps: Periodic,
    pub(super) scrubs: Periodic,
    /// What runs before this process have left is removed.
    clears: thread::JoinHandle<()>,
}

// === impl BaseBackups ===

impl BaseBackups {
    pub(super) fn new(source: &Source, backup: &Backup, config: &Config, store: &Store) -> Self {
        let drills = DrillSchedule::of(backup, &config.cluster).filter(|_| store.can_restore());
        let all = config.clone();
        Self {
            clears: thread::spawn(move || crate::scratch::clear_leftovers(&all)),
            settings: source.words(),
            directory: config.exchange().to_owned(),
            wanted: config.exchange().join(backup_status::WANTED),
            schedule: Schedule::read(backup.at.as_deref(), &config.cluster).ok(),
            on_host: [backup.remote_copier().is_some(), backup.member.is_some()],
            is_host: config.is_backup_host(),
            looked: None,
            had_replica: Instant::now(),
            running: None,
            pace: BackupSchedule::default(),
            dumps: Periodic::new(Task::Dump, backup, source.words()),
            scrubs: Periodic::new(Task::Scrub, backup, source.words()),
            drills: Drills::new(drills, backup, source.words(), config.exchange().to_owned()),
        }
    }

    /// A backup is being made, or a restore is under way; or an earlier one is still being removed.
    pub(super) fn is_busy(&self) -> bool {
        !self.clears.is_finished()
            || self.running.is_some()
            || self.drills.is_running()
            || self.dumps.is_running()
            || self.wanted.parent().is_some_and(super::restores::is_under_way)
    }

    /// A restore has replaced the data.
    pub(super) fn begins_anew(&mut self) {
        self.pace = BackupSchedule::default();
        self.dumps.forget();
    }

    /// Starts one when it is due, and takes note of its end.
    pub(super) async fn tend(&mut self, view: &ClusterView, me: Option<MemberId>, status: &mut Status) {
        self.end_of_run(status);
        let waits_for_replica = self.waits_for_replica(view, me);
        // What an operator asks for goes first.
        if self.wanted.exists() || super::restores::is_under_way(&self.directory) {
            self.drills.cancel();
            self.dumps.cancel();
        }
        if self.running.is_some() || self.looked.is_some_and(|at| at.elapsed() < LOOK) {
            return;
        }
        self.looked = Some(Instant::now());
        // Both would fill the same volume.
        if self.is_busy() {
            return;
        }
        let asked = self.wanted.exists();
        let [takes_bases, runs_drills] = self.on_host.map(|on_host| if on_host { self.is_host } else { maker(view) == me });
        let is_mine = me.is_some() && (takes_bases || runs_drills) && !self.pace.rests(Timestamp::now());
        if !asked {
            let Some(told) = (if is_mine { told_by_primary(view).await } else { None }) else { return };
            if !takes_bases || !self.pace.is_due(&told, self.schedule.as_ref(), Timestamp::now()) {
                if runs_drills {
                    self.drills.start_if_due(&told);
                }
                if runs_drills && !waits_for_replica {
                    self.scrubs.start_if_due(&told);
                }
                if takes_bases && !waits_for_replica && !told.needs_base && !self.is_busy() {
                    self.dumps.start_if_due(&told);
                }
                return;
            }
        }
        self.start(asked, status);
    }

    fn waits_for_replica(&mut self, view: &ClusterView, me: Option<MemberId>) -> bool {
        if maker(view) != view.primary {
            self.had_replica = Instant::now();
        }
        let has_replicas = view.members.iter().any(|member| Some(member.id) != me && !member.database_address.is_empty());
        me == view.primary && has_replicas && self.had_replica.elapsed() < REPLICAS_RETURN
    }

    fn start(&mut self, asked: bool, status: &mut Status) {
        let _taken = fs::remove_file(&self.wanted);
        let _of_a_run_by_hand = report::take_failure(&self.directory);
        let program = regent_node::own_binary::path();
        match Command::new(program).arg("backup").args(&self.settings).spawn() {
            Ok(child) => {
                tracing::info!(asked, "Starting a base backup");
                self.running = Some((child, HeartbeatMonitor::of(&self.directory), Timestamp::now()));
                self.pace.begun();
                status.doing("taking a base backup");
            }
            Err(error) => status.base_ended(Timestamp::now(), Some(format!("cannot start `regent backup`: {error}"))),
        }
    }

    fn end_of_run(&mut self, status: &mut Status) {
        let Some((child, pulse, begun)) = &mut self.running else { return };
        let begun = *begun;
        let failed = match child.try_wait() {
            Ok(None) if pulse.silence() < SILENT => return,
            Ok(None) => {
                terminate(child);
                return;
            }
            Ok(Some(ended)) if ended.success() => None,
            Ok(Some(ended)) => {
                let why = report::take_failure(&self.directory).unwrap_or_else(|| ended.to_string());
                Some(format!("the last backup failed: {why}"))
            }
            Err(error) => Some(error.to_string()),
        };
        self.running = None;
        status.doing("");
        status.add(report::take(&self.wanted));
        let counts = self.pace.is_begun();
        self.pace.ended(failed.is_none(), Timestamp::now());
        status.base_ended(begun, failed.filter(|_| counts));
    }

    pub(super) fn end(&mut self) {
        if let Some((mut child, ..)) = self.running.take() {
            terminate(&child);
            let _ended = child.wait();
        }
    }
}

/// What the primary's process knows decides: it looks at the store.
async fn told_by_primary(view: &ClusterView) -> Option<BackupStatus> {
    let primary = view.members.iter().find(|member| Some(member.id) == view.primary)?;
    Agent::at(&primary.api_address).ok()?.backups().await.ok()
}

/// Asks a child to end.
pub fn terminate(child: &Child) {
    if let Some(pid) = rustix::process::Pid::from_raw(i32::try_from(child.id()).unwrap_or(0)) {
        let _gone = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
    }
}
