//! Decides the next archive maintenance action. `Postgres::maintain_archive` executes it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::progress::{ArchiveProgress, ArchiverStatus};
use crate::error::{EngineError, Fault};

/// A file is skipped permanently after this many failed rounds while the archive accepts other files.
const MAX_ROUNDS: u32 = 3;

/// A round ends after this many failures of one file, which is then dequeued.
const FAILURES_PER_ROUND: u64 = 2;

/// An archive that accepts nothing for this long is reported. A skipped or lost file is reported for the same duration.
const ALERT_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq)]
pub(super) enum ArchiveAction {
    Nothing,
    Enqueue(Vec<String>),
    /// Removes the file from the archiver's queue, temporarily or permanently.
    Dequeue(String),
    SaveProgress(ArchiveProgress),
}

/// The archiver's state since the server started.
#[derive(Debug, Default)]
pub(in crate::postgres) struct ArchiveState {
    /// The primary's timeline, and when it was first observed.
    primary_since: Option<(u32, Instant)>,
    /// The unconfirmed files that were enqueued last.
    enqueued: Vec<String>,
    /// The currently failing file, and the archiver's failure count before that file first failed.
    failing: Option<(String, u64)>,
    /// The number of failed rounds per file.
    failed_rounds: BTreeMap<String, u32>,
    /// Failed files that await a retry.
    dequeued: BTreeSet<String>,
    /// The archiver's success count when a file was last dequeued.
    archived_count: u64,
    /// Permanently skipped files.
    skipped: BTreeSet<String>,
    failing_since: Option<Instant>,
    alert: Option<(String, Instant)>,
}

impl ArchiveState {
    pub(super) fn decide(&mut self, status: &ArchiverStatus) -> ArchiveAction {
        if let Some(name) =
            status.failing_file.as_ref().filter(|name| status.queued_files.contains(*name) && is_skippable(name, status.timeline))
        {
            return self.dequeue_failing_file(status, name);
        }
        self.failing = None;
        // Another file was archived meanwhile, so the archive is available: retry a dequeued file.
        if status.archived_count != self.archived_count
            && status.queued_files.is_empty()
            && let Some(name) = self.dequeued.pop_first()
        {
            return ArchiveAction::Enqueue(vec![name]);
        }
        status.timeline.map_or(ArchiveAction::Nothing, |timeline| self.archive_unconfirmed(status, timeline))
    }

    pub(super) fn time_as_primary(&mut self, timeline: u32) -> Duration {
        let since = self.primary_since.filter(|(known, _)| *known == timeline).map_or_else(Instant::now, |(_, since)| since);
        self.primary_since = Some((timeline, since));
        since.elapsed()
    }

    /// Dequeues a file that keeps failing. Whether later files succeed then shows if the archive rejects this one or is
    /// unavailable.
    fn dequeue_failing_file(&mut self, status: &ArchiverStatus, name: &str) -> ArchiveAction {
        match &self.failing {
            Some((failing, before)) if failing == name && *before <= status.failed_count => {
                if status.failed_count < before + FAILURES_PER_ROUND {
                    return ArchiveAction::Nothing;
                }
                let rounds = self.failed_rounds.entry(name.to_owned()).or_default();
                *rounds += 1;
                let files = if *rounds < MAX_ROUNDS { &mut self.dequeued } else { &mut self.skipped };
                files.insert(name.to_owned());
                self.archived_count = status.archived_count;
                self.failing = None;
                ArchiveAction::Dequeue(name.to_owned())
            }
            _ => {
                self.failing = Some((name.to_owned(), status.failed_count.saturating_sub(1)));
                ArchiveAction::Nothing
            }
        }
    }

    /// Enqueues the files that the archive may lack, and saves the progress once it has them all.
    fn archive_unconfirmed(&mut self, status: &ArchiverStatus, timeline: u32) -> ArchiveAction {
        if status.unconfirmed_files.is_empty() {
            let is_current = status.last_archived.len() == 24 && status.last_archived.starts_with(&format!("{timeline:08X}"));
            let progress = ArchiveProgress { timeline, segment: Some(status.last_archived.clone()).filter(|_| is_current) };
            let is_new = is_current && status.confirmed.as_ref() != Some(&progress);
            return if is_new { ArchiveAction::SaveProgress(progress) } else { ArchiveAction::Nothing };
        }
        if self.enqueued != status.unconfirmed_files {
            self.enqueued.clone_from(&status.unconfirmed_files);
            let missing: Vec<String> =
                status.unconfirmed_files.iter().filter(|name| !status.queued_files.contains(*name)).cloned().collect();
            if !missing.is_empty() {
                return ArchiveAction::Enqueue(missing);
            }
        }
        if !self.dequeued.is_empty() || !status.queued_files.is_empty() {
            return ArchiveAction::Nothing;
        }
        self.failed_rounds.clear();
        ArchiveAction::SaveProgress(status.next_progress.clone())
    }

    /// Raises an alert if the completed `action` skipped a file permanently or found WAL missing. Returns the number of skipped
    /// files. `lost` lists WAL segments that no longer exist.
    pub(super) fn on_success(&mut self, action: &ArchiveAction, lost: &[String]) -> u32 {
        if let [first, ..] = lost {
            let message =
                format!("it lacks the WAL from {first} on, which is gone: recovery past that gap needs a new base backup");
            tracing::error!(count = lost.len(), "the archive: {message}");
            self.alert = Some((message, Instant::now()));
        }
        let ArchiveAction::Dequeue(name) = action else { return 0 };
        if !self.skipped.contains(name) {
            return 0;
        }
        let message = format!("it refuses {name} but accepts other files, so it already has one of that name: skipping the file");
        tracing::warn!("the archive: {message}");
        self.alert = Some((message, Instant::now()));
        1
    }

    /// Handles an action that failed, entirely or in part.
    pub(super) fn on_failure(&mut self, action: ArchiveAction) {
        match action {
            ArchiveAction::Enqueue(names) => self.dequeued.extend(names),
            ArchiveAction::Dequeue(name) => {
                self.dequeued.remove(&name);
                self.skipped.remove(&name);
                self.failed_rounds.remove(&name);
            }
            ArchiveAction::Nothing | ArchiveAction::SaveProgress(_) => {}
        }
    }

    pub(super) fn error_to_report(&mut self, status: &ArchiverStatus) -> Option<EngineError> {
        let since = self.failing_since.filter(|_| status.failing_file.is_some());
        self.failing_since = status.failing_file.as_ref().map(|_| since.unwrap_or_else(Instant::now));
        let stuck = status.failing_file.as_ref().filter(|_| since.is_some_and(|since| since.elapsed() >= ALERT_PERIOD));
        let alert = self.alert.as_ref().filter(|(_, at)| at.elapsed() < ALERT_PERIOD).map(|(message, _)| message.clone());
        let message = stuck.map(|file| format!("it does not accept {file}, and the backlog is filling pg_wal")).or(alert)?;
        Some(EngineError::new("archive the WAL", Fault::Archive, message))
    }
}

/// Whether an archived file of the same name can stand in for this one. Never true for WAL that this primary wrote.
fn is_skippable(name: &str, timeline: Option<u32>) -> bool {
    name.len() != 24 || timeline.is_some_and(|timeline| !name.starts_with(&format!("{timeline:08X}")))
}

#[cfg(test)]
mod tests;
