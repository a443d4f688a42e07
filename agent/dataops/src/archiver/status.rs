//! Writes the backup status, which the agent displays, to `backup.json` in the agent's directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;
use regent_archive::{Repository, Shipped};
use regent_core::Reason;
use regent_core::backup::{BackupStatus, Requests, WithComparison};
use regent_node::clock::unix_ms;
use regent_node::disk_reserve;
use regent_node::state::backup_status;
use regent_node::state::backup_status::FILE;
use tokio::time::Instant;

use super::inventory::merge_spans;
use super::retention::RetentionReport;
use crate::restore;

/// Warn about an unverified base backup after this time. Verification happens soon after the upload, or never.
const VERIFICATION_DEADLINE: Duration = Duration::from_secs(2 * 3600);

pub(super) struct StatusWriter {
    file: PathBuf,
    data_dir: PathBuf,
    /// The server's WAL or binlog directory.
    log_dir: PathBuf,
    report: BackupStatus,
    /// Counts this process's requests. `child_requests` has those of finished backup processes.
    repository: Repository,
    child_requests: Requests,
    state: RepositoryState,
    archived_until: Option<Timestamp>,
    /// The local wall-clock time of the last upload.
    last_upload_at: Option<Timestamp>,
    is_primary: bool,
    /// Why WAL or binlog archiving fails. Empty if it works.
    archiving_error: String,
    /// Error and start time of the last local base backup, if it failed. Cleared when any member takes a later backup.
    backup_failure: Option<(String, Timestamp)>,
    member: String,
    interval_s: u64,
    history_id: String,
    world_readable: bool,
    permission_check: Option<std::thread::JoinHandle<bool>>,
}

/// What this member has observed in the repository since it started archiving.
#[derive(Default)]
struct RepositoryState {
    /// Start of the scan that is being reported.
    scanned_at: Option<Instant>,
    /// Recovery windows of the current history, and of histories that a restore has replaced.
    windows: Vec<(u64, u64)>,
    older_windows: Vec<(u64, u64)>,
    /// The archived WAL or binlog has no gap after the newest base backup.
    is_continuous: bool,
    /// When archiving last resumed after a gap.
    gap_at: Option<Instant>,
    retention_problem: String,
    /// Warning that the newest base backup is unverified, and when it first appeared.
    unverified_warning: Option<(String, Instant)>,
    backup_host_problem: String,
    scan_problems: Vec<String>,
    /// An earlier scan found a recovery window.
    was_restorable: bool,
    drill_not_compared: String,
}

/// Reports why the archiver cannot start.
pub(super) async fn record_failure(directory: &Path, reason: &str) {
    // Set `archives` on every member, although normally only the primary sets it. Metrics and alerts must show the failure, and
    // this member may be promoted.
    let last = backup_status::read(directory).unwrap_or_default();
    let (stored, stored_ms, log_free) = (last.stored, last.stored_ms, last.log_room);
    let (problem, at_ms) = (reason.to_owned(), unix_ms(Timestamp::now()));
    let (kept, member, history) = (last.kept, last.member, last.history);
    let report = BackupStatus {
        archives: true,
        trouble: problem,
        at_ms,
        stored,
        stored_ms,
        log_room: log_free,
        kept,
        member,
        history,
        ..BackupStatus::default()
    };
    write(&directory.join(FILE), &report).await;
}

/// Replaces the file atomically. It need not survive a power failure.
async fn write(file: &Path, report: &impl serde::Serialize) {
    let (path, text) = (file.to_owned(), serde_json::to_vec(report).unwrap_or_default());
    let write = move || regent_sys::file::write_shared(&path, text);
    if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
        tracing::warn!(%error, path = %file.display(), "Cannot write the backup status");
    }
}

fn has_base_backup_since(status: &BackupStatus, since: Timestamp) -> bool {
    status.newest().is_some_and(|base| base.at_ms >= unix_ms(since))
}

impl StatusWriter {
    pub(super) fn new(directory: &Path, (data, log_dir): (&Path, PathBuf), store: &Repository) -> Self {
        // Keep the archive position across restarts, so that the server still retains unarchived WAL or binlog.
        let last = backup_status::read(directory).unwrap_or_default();
        let (stored, stored_ms) = (last.stored, last.stored_ms);
        Self {
            file: directory.join(FILE),
            report: BackupStatus { store: store.url().to_owned(), stored, stored_ms, ..BackupStatus::default() },
            data_dir: data.to_owned(),
            log_dir,
            repository: store.clone(),
            child_requests: Requests::default(),
            state: RepositoryState::default(),
            archived_until: None,
            last_upload_at: None,
            is_primary: false,
            archiving_error: String::new(),
            backup_failure: None,
            member: String::new(),
            interval_s: 0,
            history_id: last.history,
            world_readable: false,
            permission_check: None,
        }
    }

    pub(super) fn with_member(self, name: &str, interval_s: u64) -> Self {
        Self { member: name.to_owned(), interval_s, ..self }
    }

    pub(super) fn set_history(&mut self, history: String) {
        self.history_id = history;
    }

    /// The end of the archive, as this member last knew it.
    pub(super) fn archive_end(&self) -> Option<Timestamp> {
        regent_node::clock::from_unix_ms(self.report.stored_ms?)
    }

    /// Clears the state that only a primary reports.
    pub(super) fn set_replica(&mut self) {
        let BackupStatus { store, doing, stored, stored_ms, .. } = std::mem::take(&mut self.report);
        self.report = BackupStatus { store, doing, stored, stored_ms, ..BackupStatus::default() };
        (self.state, self.archived_until, self.last_upload_at, self.is_primary) = (RepositoryState::default(), None, None, false);
    }

    pub(super) fn set_primary(&mut self) {
        self.is_primary = true;
    }

    /// Clears the repository state, the archive position and the last backup failure. Call this when the backup history changes.
    pub(super) fn reset(&mut self) {
        self.set_replica();
        (self.report.stored, self.report.stored_ms) = (None, None);
        // Clear the failure here: after a rolled-back restore the old history has backups, so no new backup would clear it.
        self.backup_failure = None;
    }

    /// Copies the archive position from the primary's status.
    pub(super) fn copy_from_primary(&mut self, primary: BackupStatus) {
        self.backup_failure.take_if(|(_, started)| has_base_backup_since(&primary, *started));
        if primary.stored.is_some() {
            (self.report.stored, self.report.stored_ms) = (primary.stored, primary.stored_ms);
        }
    }

    pub(super) fn record_upload(&mut self, shipped: &Shipped) {
        (self.report.stored, self.report.stored_ms) = (Some(shipped.reaches.clone()), Some(unix_ms(shipped.complete)));
        self.report.stored_bytes += shipped.stored;
        (self.archived_until, self.last_upload_at) = (Some(shipped.complete), Some(Timestamp::now()));
        if shipped.gap {
            // The gap breaks the WAL or binlog chain from every existing base backup to the present.
            (self.state.gap_at, self.state.is_continuous) = (Some(Instant::now()), false);
        }
        self.extend_window();
    }

    pub(super) fn collect_permission_check(&mut self) {
        if let Some(ended) = self.permission_check.take_if(|check| check.is_finished()) {
            self.world_readable = ended.join().unwrap_or(false);
        }
    }

    /// Checks in a thread whether other users can read the backups, so that a hung mount delays nothing.
    pub(super) fn start_permission_check(&mut self, cluster: &str) {
        self.collect_permission_check();
        if self.permission_check.is_none() && self.repository.is_directory() {
            let (store, cluster) = (self.repository.clone(), cluster.to_owned());
            self.permission_check = std::thread::Builder::new().spawn(move || store.is_world_readable(&cluster)).ok();
        }
    }

    pub(super) fn set_host_problem(&mut self, problem: String) {
        if !problem.is_empty() && problem != self.state.backup_host_problem {
            tracing::warn!("{problem}");
        }
        self.state.backup_host_problem = problem;
    }

    pub(super) fn set_activity(&mut self, activity: &str) {
        activity.clone_into(&mut self.report.doing);
    }

    /// `reason` is set if the local base backup failed.
    pub(super) fn backup_ended(&mut self, started: Timestamp, reason: Option<String>) {
        self.backup_failure = reason.inspect(|reason| tracing::error!("{reason}")).map(|reason| (reason, started));
    }

    pub(super) fn apply_report(&mut self, update: RetentionReport) {
        let RetentionReport { inventory: scan, problem, drill } = update;
        self.state.drill_not_compared = drill.as_ref().map(|drill| drill.drill_not_compared.clone()).unwrap_or_default();
        (self.state.retention_problem, self.report.drill) = (problem, drill.map(|drill| drill.inner));
        // Skip a repeated report of the same scan: it would overwrite the size and recovery window that uploads have updated
        // since.
        if let Some((started, scan)) = scan.filter(|(started, _)| self.state.scanned_at != Some(*started)) {
            let report = &mut self.report;
            (report.bases, report.stored_bytes) = (scan.base_backups.clone(), scan.stored_bytes);
            (report.planned, report.made, report.gaps) = (scan.scheduled_backups, scan.completed_backups, scan.gaps);
            (report.dumps, report.scrub_ms, report.damaged) = (scan.dumps.clone(), scan.last_scrub_ms, scan.damage.len() as u64);
            (report.base_due_ms, report.verification_due_ms) = (scan.base_due_ms, scan.verification_due_ms);
            let state = &mut self.state;
            scan.problems.iter().filter(|new| !state.scan_problems.contains(new)).for_each(|new| tracing::warn!("{new}"));
            state.scan_problems.clone_from(&scan.problems);
            state.was_restorable |= !scan.windows.is_empty();
            state.scanned_at = Some(started);
            (state.windows, state.older_windows) = (scan.windows.clone(), scan.older_windows.clone());
            if state.unverified_warning.as_ref().is_none_or(|(text, _)| *text != scan.unverified_warning) {
                state.unverified_warning = Some((scan.unverified_warning.clone(), started));
            }
            state.is_continuous = scan.is_continuous && state.gap_at.is_none_or(|gap| gap < started);
            report.needs_base = !state.is_continuous || scan.wants_base_backup;
        }
        self.extend_window();
        self.update_problems();
    }

    /// Extends the recovery window by what was archived since the scan.
    fn extend_window(&mut self) {
        // Set `archives` only after a scan or an error. A repository that is not scanned yet must not be reported as empty, but
        // an unreadable one must raise alerts.
        let is_known =
            self.archived_until.is_some() && (self.state.scanned_at.is_some() || !self.state.retention_problem.is_empty());
        self.report.archives = is_known || (self.is_primary && !self.archiving_error.is_empty());
        let archived = self.archived_until.filter(|_| self.state.is_continuous).map(unix_ms);
        if let (Some(archived), Some((_, last))) = (archived, self.state.windows.last_mut()) {
            *last = archived.max(*last);
        }
        // Cap at the time of the last upload: after the clock is set back, a future timestamp would suppress alerts.
        let latest = self.last_upload_at.map_or(u64::MAX, unix_ms);
        self.report.restorable_ms = self.state.windows.last().map(|(_, last)| latest.min(*last));
        self.report.window = merge_spans(self.state.older_windows.iter().chain(&self.state.windows).copied());
    }

    /// Sets or clears the WAL or binlog archiving error. Other problems are reported alongside it.
    pub(super) fn set_archiving_error(&mut self, error: Option<String>) {
        let error = error.unwrap_or_default();
        if !error.is_empty() && error != self.archiving_error {
            tracing::warn!("{error}");
        }
        self.archiving_error = error;
        self.extend_window();
        self.update_problems();
    }

    fn update_problems(&mut self) {
        // An unreachable repository fails both archiving and scans. Report it once.
        let retention_problem = if self.archiving_error.is_empty() { self.state.retention_problem.as_str() } else { "" };
        let unverified = self.state.unverified_warning.as_ref().filter(|(_, since)| since.elapsed() >= VERIFICATION_DEADLINE);
        self.backup_failure.take_if(|(_, started)| has_base_backup_since(&self.report, *started));
        let problems = self.state.scan_problems.join("; ");
        let failed = self
            .backup_failure
            .as_ref()
            .filter(|(reason, _)| !problems.contains(reason))
            .map_or("", |(reason, _)| reason.as_str());
        let drill = self.report.drill.as_ref().filter(|drill| !drill.error.is_empty());
        let drill = drill
            .map(|drill| format!("the last restore or drill failed on {}: {}", drill.member, drill.error))
            .unwrap_or_default();
        let is_lost = self.state.was_restorable && self.state.windows.is_empty();
        let lost =
            if is_lost { Reason::NoBaseBackup.tag("the repository no longer has a usable base backup") } else { String::new() };
        let all = [
            self.archiving_error.as_str(),
            failed,
            &problems,
            &self.state.backup_host_problem,
            retention_problem,
            &drill,
            &lost,
            unverified.map_or("", |(text, _)| text.as_str()),
        ];
        let messages: Vec<&str> = all.into_iter().filter(|text| !text.is_empty()).collect();
        self.report.trouble = messages.join("; ");
    }

    /// Adds the repository requests of a finished backup process.
    pub(super) fn add_requests(&mut self, requests: Requests) {
        self.child_requests = self.child_requests.plus(requests);
    }

    pub(super) async fn write(&mut self) {
        self.report.requests = self.repository.requests().plus(self.child_requests);
        self.report.at_ms = unix_ms(Timestamp::now());
        (self.report.member, self.report.history, self.report.interval_s) =
            (self.member.clone(), self.history_id.clone(), self.interval_s);
        self.report.world_readable = self.world_readable;
        self.report.kept = restore::has_retained_data(&self.data_dir);
        self.report.log_room = disk_reserve::free(&self.log_dir).ok();
        write(&self.file, &WithComparison::new(&self.report, self.state.drill_not_compared.clone())).await;
    }
}

#[cfg(test)]
mod tests {
    use regent_archive::StoreSettings;
    use regent_core::backup::BaseStatus;

    use super::*;

    fn status(dir: &Path) -> StatusWriter {
        let store = StoreSettings { store: format!("file://{}", dir.display()), ..StoreSettings::default() };
        StatusWriter::new(dir, (dir, dir.to_owned()), &Repository::open(&store).expect("open the repository"))
    }

    #[test]
    fn archiving_error_raises_alerts_only_on_the_primary() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut status = status(dir.path());
        status.set_archiving_error(Some("the agent does not answer".to_owned()));
        assert!(!status.report.archives);
        status.set_primary();
        status.set_archiving_error(Some("there is no such bucket".to_owned()));
        assert!(status.report.archives && status.report.restorable_ms.is_none() && status.report.trouble.contains("bucket"));
    }

    #[test]
    fn backup_failure_is_reported_until_a_later_backup_exists() {
        let dir = tempfile::tempdir().expect("a directory");
        let (mut status, started) = (status(dir.path()), Timestamp::now());
        status.backup_ended(started, Some("no room".to_owned()));
        let reported = [unix_ms(started) - 1, unix_ms(started) + 1].map(|at_ms| {
            status.report.bases.push(BaseStatus { at_ms, ..BaseStatus::default() });
            status.set_archiving_error(None);
            status.report.trouble.clone()
        });
        assert_eq!(reported, ["no room", ""]);
    }

    #[test]
    fn backup_failure_is_cleared_when_the_history_changes() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut status = status(dir.path());
        status.backup_ended(Timestamp::now(), Some("the primary is closed".to_owned()));
        status.reset();
        status.set_archiving_error(None);
        assert_eq!(status.report.trouble, "");
    }
}
