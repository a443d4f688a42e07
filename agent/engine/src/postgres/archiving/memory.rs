//! Decides the next archive maintenance action. The caller executes it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::progress::{ArchiveProgress, ArchiverStatus};
use crate::error::{EngineError, Fault};

/// A file is refused for good when it fails so often while the archive takes others.
const ROUNDS: u32 = 3;

/// Failures of one round.
const FAILURES: u64 = 2;

/// An archive that takes nothing for this long needs a human, and so long is told what was left out.
const LASTS: Duration = Duration::from_secs(30);

/// What is to be done.
#[derive(Debug, PartialEq)]
pub(super) enum ArchiveAction {
    Nothing,
    Offer(Vec<String>),
    /// Also for good.
    Withdraw(String),
    Know(ArchiveProgress),
}

/// What is known of the archiver in this run of the server.
#[derive(Debug, Default)]
pub(in crate::postgres) struct Memory {
    /// The primary's timeline, since when it is seen.
    serves: Option<(u32, Instant)>,
    /// What was offered last.
    offered: Vec<String>,
    /// The file that fails now, and how many attempts had failed before.
    failing: Option<(String, u64)>,
    /// Files that failed: in how many rounds.
    rounds: BTreeMap<String, u32>,
    /// Those of them that are withdrawn, and how many files were archived when the last one was.
    aside: BTreeSet<String>,
    archived: u64,
    /// Left out for good.
    refused: BTreeSet<String>,
    fails_since: Option<Instant>,
    told: Option<(String, Instant)>,
}

// === impl Memory ===

impl Memory {
    pub(super) fn decide(&mut self, look: &ArchiverStatus) -> ArchiveAction {
        if let Some(name) = look.failing.as_ref().filter(|name| look.ready.contains(*name) && is_spare(name, look.own)) {
            return self.try_out(look, name);
        }
        self.failing = None;
        // Something else was taken meanwhile: the archive is there.
        if look.archived != self.archived
            && look.ready.is_empty()
            && let Some(name) = self.aside.pop_first()
        {
            return ArchiveAction::Offer(vec![name]);
        }
        look.own.map_or(ArchiveAction::Nothing, |own| self.fill_up(look, own))
    }

    pub(super) fn serves_for(&mut self, own: u32) -> Duration {
        let since = self.serves.filter(|(known, _)| *known == own).map_or_else(Instant::now, |(_, since)| since);
        self.serves = Some((own, since));
        since.elapsed()
    }

    /// The archive does not take this file: or nothing, if it is away. Withdrawn, the file shows which.
    fn try_out(&mut self, look: &ArchiverStatus, name: &str) -> ArchiveAction {
        match &self.failing {
            Some((known, before)) if known == name && *before <= look.failed => {
                if look.failed < before + FAILURES {
                    return ArchiveAction::Nothing;
                }
                let rounds = self.rounds.entry(name.to_owned()).or_default();
                *rounds += 1;
                let kept = if *rounds < ROUNDS { &mut self.aside } else { &mut self.refused };
                kept.insert(name.to_owned());
                self.archived = look.archived;
                self.failing = None;
                ArchiveAction::Withdraw(name.to_owned())
            }
            _ => {
                self.failing = Some((name.to_owned(), look.failed.saturating_sub(1)));
                ArchiveAction::Nothing
            }
        }
    }

    /// Offers what the archive may lack, and notes when it has everything.
    fn fill_up(&mut self, look: &ArchiverStatus, own: u32) -> ArchiveAction {
        if look.gap.is_empty() {
            let is_own = look.newest.len() == 24 && look.newest.starts_with(&format!("{own:08X}"));
            let known = ArchiveProgress { timeline: own, segment: Some(look.newest.clone()).filter(|_| is_own) };
            let is_new = is_own && look.known.as_ref() != Some(&known);
            return if is_new { ArchiveAction::Know(known) } else { ArchiveAction::Nothing };
        }
        if self.offered != look.gap {
            self.offered.clone_from(&look.gap);
            let missing: Vec<String> = look.gap.iter().filter(|name| !look.ready.contains(*name)).cloned().collect();
            if !missing.is_empty() {
                return ArchiveAction::Offer(missing);
            }
        }
        if !self.aside.is_empty() || !look.ready.is_empty() {
            return ArchiveAction::Nothing;
        }
        self.rounds.clear();
        ArchiveAction::Know(look.then.clone())
    }

    /// It was done; `lost` is WAL that nobody has any more. How many files are left out for good by that.
    pub(super) fn done(&mut self, act: &ArchiveAction, lost: &[String]) -> u32 {
        if let [first, ..] = lost {
            let words = format!("it lacks the WAL from {first} on, which is gone: a restore from before needs a new base backup");
            tracing::error!(count = lost.len(), "the archive: {words}");
            self.told = Some((words, Instant::now()));
        }
        let ArchiveAction::Withdraw(name) = act else { return 0 };
        if !self.refused.contains(name) {
            return 0;
        }
        let words = format!("it refuses {name} but accepts other files, so it already has one of that name: skipping the file");
        tracing::warn!("the archive: {words}");
        self.told = Some((words, Instant::now()));
        1
    }

    /// It was not done, or not as a whole.
    pub(super) fn failed(&mut self, act: ArchiveAction) {
        match act {
            ArchiveAction::Offer(names) => self.aside.extend(names),
            ArchiveAction::Withdraw(name) => {
                self.aside.remove(&name);
                self.refused.remove(&name);
                self.rounds.remove(&name);
            }
            ArchiveAction::Nothing | ArchiveAction::Know(_) => {}
        }
    }

    pub(super) fn trouble(&mut self, look: &ArchiverStatus) -> Option<EngineError> {
        let since = self.fails_since.filter(|_| look.failing.is_some());
        self.fails_since = look.failing.as_ref().map(|_| since.unwrap_or_else(Instant::now));
        let away = look.failing.as_ref().filter(|_| since.is_some_and(|since| since.elapsed() >= LASTS));
        let told = self.told.as_ref().filter(|(_, at)| at.elapsed() < LASTS).map(|(words, _)| words.clone());
        let words = away.map(|file| format!("it does not accept {file}, and the backlog is filling pg_wal")).or(told)?;
        Some(EngineError::new("archive the WAL", Fault::Archive, words))
    }
}

/// Whether the archive may do without the file, if it has one of that name: never what this primary wrote.
fn is_spare(name: &str, own: Option<u32>) -> bool {
    name.len() != 24 || own.is_some_and(|own| !name.starts_with(&format!("{own:08X}")))
}

#[cfg(test)]
mod tests;
