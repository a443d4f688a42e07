//! Decides the next archive maintenance action. The caller executes it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::progress::{ArchiveProgress, ArchiverStatus};
use crate::error::{EngineError, Fault};

/// A file is skipped permanently after this many failed rounds while the archive accepts other files.
const MAX_ROUNDS: u32 = 3;

const FAILURES_PER_ROUND: u64 = 2;

/// An archive that accepts nothing for this long is reported. A skipped or lost file is reported for the same duration.
const ALERT_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, PartialEq)]
pub(super) enum ArchiveAction {
    Nothing,
    Enqueue(Vec<String>),
    /// Removes the file from the archiver's queue, temporarily or permanently.
    Withdraw(String),
    SaveProgress(ArchiveProgress),
}

/// The archiver's state since the server started.
#[derive(Debug, Default)]
pub(in crate::postgres) struct ArchiveState {
    /// The primary's timeline, and when it was first observed.
    primary_since: Option<(u32, Instant)>,
    /// The gap that was enqueued last.
    enqueued: Vec<String>,
    /// The currently failing file, and the archiver's failure count before it.
    failing: Option<(String, u64)>,
    /// The number of failed rounds per file.
    rounds: BTreeMap<String, u32>,
    /// Failed files that await a retry.
    withdrawn: BTreeSet<String>,
    /// The archiver's success count at the last withdrawal.
    archived: u64,
    /// Permanently skipped files.
    skipped: BTreeSet<String>,
    failing_since: Option<Instant>,
    alert: Option<(String, Instant)>,
}

impl ArchiveState {
    pub(super) fn decide(&mut self, status: &ArchiverStatus) -> ArchiveAction {
        if let Some(name) =
            status.failing.as_ref().filter(|name| status.ready.contains(*name) && is_skippable(name, status.timeline))
        {
            return self.isolate_failure(status, name);
        }
        self.failing = None;
        // Another file was archived meanwhile, so the archive is available.
        if status.archived != self.archived
            && status.ready.is_empty()
            && let Some(name) = self.withdrawn.pop_first()
        {
            return ArchiveAction::Enqueue(vec![name]);
        }
        status.timeline.map_or(ArchiveAction::Nothing, |timeline| self.fill_gap(status, timeline))
    }

    pub(super) fn primary_age(&mut self, timeline: u32) -> Duration {
        let since = self.primary_since.filter(|(known, _)| *known == timeline).map_or_else(Instant::now, |(_, since)| since);
        self.primary_since = Some((timeline, since));
        since.elapsed()
    }

    /// Either the archive rejects this file, or it is unavailable. Withdrawing the file shows which.
    fn isolate_failure(&mut self, status: &ArchiverStatus, name: &str) -> ArchiveAction {
        match &self.failing {
            Some((failing, before)) if failing == name && *before <= status.failed => {
                if status.failed < before + FAILURES_PER_ROUND {
                    return ArchiveAction::Nothing;
                }
                let rounds = self.rounds.entry(name.to_owned()).or_default();
                *rounds += 1;
                let files = if *rounds < MAX_ROUNDS { &mut self.withdrawn } else { &mut self.skipped };
                files.insert(name.to_owned());
                self.archived = status.archived;
                self.failing = None;
                ArchiveAction::Withdraw(name.to_owned())
            }
            _ => {
                self.failing = Some((name.to_owned(), status.failed.saturating_sub(1)));
                ArchiveAction::Nothing
            }
        }
    }

    /// Enqueues the files that the archive may lack, and saves the progress once it has them all.
    fn fill_gap(&mut self, status: &ArchiverStatus, timeline: u32) -> ArchiveAction {
        if status.gap.is_empty() {
            let is_current = status.last_archived.len() == 24 && status.last_archived.starts_with(&format!("{timeline:08X}"));
            let progress = ArchiveProgress { timeline, segment: Some(status.last_archived.clone()).filter(|_| is_current) };
            let is_new = is_current && status.confirmed.as_ref() != Some(&progress);
            return if is_new { ArchiveAction::SaveProgress(progress) } else { ArchiveAction::Nothing };
        }
        if self.enqueued != status.gap {
            self.enqueued.clone_from(&status.gap);
            let missing: Vec<String> = status.gap.iter().filter(|name| !status.ready.contains(*name)).cloned().collect();
            if !missing.is_empty() {
                return ArchiveAction::Enqueue(missing);
            }
        }
        if !self.withdrawn.is_empty() || !status.ready.is_empty() {
            return ArchiveAction::Nothing;
        }
        self.rounds.clear();
        ArchiveAction::SaveProgress(status.after_gap.clone())
    }

    /// Returns how many files `action` skipped permanently. `lost` lists WAL segments that no longer exist.
    pub(super) fn on_success(&mut self, action: &ArchiveAction, lost: &[String]) -> u32 {
        if let [first, ..] = lost {
            let message =
                format!("it lacks the WAL from {first} on, which is gone: a restore from before needs a new base backup");
            tracing::error!(count = lost.len(), "the archive: {message}");
            self.alert = Some((message, Instant::now()));
        }
        let ArchiveAction::Withdraw(name) = action else { return 0 };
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
            ArchiveAction::Enqueue(names) => self.withdrawn.extend(names),
            ArchiveAction::Withdraw(name) => {
                self.withdrawn.remove(&name);
                self.skipped.remove(&name);
                self.rounds.remove(&name);
            }
            ArchiveAction::Nothing | ArchiveAction::SaveProgress(_) => {}
        }
    }

    pub(super) fn problem(&mut self, status: &ArchiverStatus) -> Option<EngineError> {
        let since = self.failing_since.filter(|_| status.failing.is_some());
        self.failing_since = status.failing.as_ref().map(|_| since.unwrap_or_else(Instant::now));
        let stuck = status.failing.as_ref().filter(|_| since.is_some_and(|since| since.elapsed() >= ALERT_PERIOD));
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
