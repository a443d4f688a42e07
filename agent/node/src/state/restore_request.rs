//! The files by which the agent asks the archiver for a restore, and learns the result.

use std::path::Path;

use regent_core::backup::{RestoreOptions, RestoreWish};
use regent_sys::file::write_shared;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

use super::exchange;

pub const WANTED: &str = "restore-wish.json";
const TOLD: &str = "restore-told.json";
pub const SAID: &str = "restore.log";
/// So much of what was said is shown, bytes.
const SAID_MAX: u64 = 8 << 10;

/// What is wanted of `regent restore`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// Random.
    pub id: u64,
    /// `None`: what was restored and is not taken in goes.
    pub to: Option<RestoreWish>,
    /// Out of these backups; `None`: the cluster's own.
    #[serde(default)]
    pub founding: Option<String>,
    #[serde(default)]
    pub options: RestoreOptions,
    pub dry_run: bool,
    /// PostgreSQL: the identity of the cluster's database.
    pub system_id: String,
}

/// What became of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreResult {
    /// Of the wish.
    id: u64,
    good: bool,
}

// === impl RestoreRequest ===

impl RestoreRequest {
    /// Each value in one word with its option: whatever it is, it is no other option.
    pub fn args(&self) -> Vec<String> {
        let wish = match &self.to {
            Some(RestoreWish::At(at)) => format!("--at={at}"),
            Some(RestoreWish::Before(transaction)) => format!("--before={transaction}"),
            Some(RestoreWish::Latest) => "--latest".to_owned(),
            Some(RestoreWish::Done) => "--done".to_owned(),
            Some(RestoreWish::Undo) => "--undo".to_owned(),
            Some(RestoreWish::Upgrade(step)) => format!("--upgrade={}", step.as_str()),
            None => "--forget".to_owned(),
        };
        let founding = self.founding.as_ref().map(|founding| format!("--founding={founding}"));
        let system = (!self.system_id.is_empty()).then(|| format!("--system-id={}", self.system_id));
        let backup = self.options.backup.as_ref().map(|backup| format!("--backup={backup}"));
        let flags = [(self.options.hold_events, "--hold-events"), (self.dry_run, "--dry-run")];
        let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned());
        [wish].into_iter().chain(founding).chain(backup).chain(system).chain(flags).collect()
    }

    /// Asks the archive process for it. Blocks.
    pub fn ask(&self, home: &Path) -> std::io::Result<()> {
        // Until this one begins, the status would show the output of the last one, such as a dry run.
        let _none = fs::remove_file(home.join(SAID));
        write_shared(&home.join(WANTED), &serde_json::to_vec(self)?)
    }

    pub fn read(home: &Path) -> Option<Self> {
        serde_json::from_slice(&exchange::read(&home.join(WANTED)).ok()?).ok()
    }
}

// === impl RestoreResult ===

impl RestoreResult {
    /// How wish `id` has ended, if it has. Blocks.
    pub fn of(home: &Path, id: u64) -> Option<bool> {
        let told: Self = serde_json::from_slice(&exchange::read(&home.join(TOLD)).ok()?).ok()?;
        (told.id == id).then_some(told.good)
    }

    /// The end of what the last one has said. Blocks.
    pub fn said(home: &Path) -> String {
        let end = exchange::read_end(&home.join(SAID), SAID_MAX).unwrap_or_default();
        String::from_utf8_lossy(&end).trim().trim_start_matches("regent: ").replace("\nregent: ", "\n")
    }

    pub fn write(id: u64, good: bool, home: &Path) {
        let told = serde_json::to_vec(&Self { id, good }).map_err(std::io::Error::from);
        if let Err(error) = told.and_then(|told| write_shared(&home.join(TOLD), &told)) {
            tracing::warn!(%error, "Cannot report the result of the restore");
        }
    }
}
