//! The files by which the agent asks the archiver for a restore, and learns the result.

use std::path::Path;

use regent_core::backup::{RestoreAction, RestoreOptions};
use regent_sys::file::write_shared;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

use super::exchange;
pub use crate::compat::state_restore_request::*;

pub const REQUEST_FILE: &str = "restore-wish.json";
const RESULT_FILE: &str = "restore-told.json";
pub const OUTPUT_FILE: &str = "restore.log";
const OUTPUT_TAIL_BYTES: u64 = 8 << 10;

/// The arguments for one run of `regent restore`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// A random ID that matches the result to this request.
    pub id: u64,
    /// The recovery target. `None` discards restored data that were not swapped in.
    pub to: Option<RestoreAction>,
    /// The backup history ID. `None` selects the cluster's own.
    #[serde(default)]
    pub founding: Option<String>,
    #[serde(default)]
    pub options: RestoreOptions,
    pub dry_run: bool,
    /// PostgreSQL's system identifier.
    pub system_id: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreResult {
    /// The request's ID.
    id: u64,
    #[serde(rename = "good")]
    succeeded: bool,
}

impl RestoreRequest {
    /// The command-line arguments for `regent restore`. They have the form `--option=value`, so that no value can be parsed as
    /// another option.
    pub fn args(&self) -> Vec<String> {
        let target = match &self.to {
            Some(RestoreAction::At(at)) => format!("--at={at}"),
            Some(RestoreAction::Before(transaction)) => format!("--before={transaction}"),
            Some(RestoreAction::Latest) => "--latest".to_owned(),
            Some(RestoreAction::Done) => "--done".to_owned(),
            Some(RestoreAction::Undo) => "--undo".to_owned(),
            Some(RestoreAction::Upgrade(step)) => format!("--upgrade={}", step.as_str()),
            None => "--forget".to_owned(),
        };
        // `--founding` is the older name of `--backup-history`. Every release accepts it.
        let history = self.founding.as_ref().map(|history| format!("--founding={history}"));
        let system = (!self.system_id.is_empty()).then(|| format!("--system-id={}", self.system_id));
        let backup = self.options.backup.as_ref().map(|backup| format!("--backup={backup}"));
        let flags = [(self.options.hold_events, "--hold-events"), (self.dry_run, "--dry-run")];
        let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned());
        let skips = self.options.skip_transactions.iter().map(|transaction| format!("--skip-transaction={transaction}"));
        [target].into_iter().chain(history).chain(backup).chain(skips).chain(system).chain(flags).collect()
    }

    /// Submits the request to the archiver. Blocking I/O.
    pub fn submit(&self, dir: &Path) -> std::io::Result<()> {
        // Remove the previous run's output, such as a dry run's, which the status would otherwise show until this restore starts.
        let _removed = fs::remove_file(dir.join(OUTPUT_FILE));
        write_shared(&dir.join(REQUEST_FILE), &serde_json::to_vec(self)?)
    }

    pub fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&exchange::read(&dir.join(REQUEST_FILE)).ok()?).ok()
    }
}

impl RestoreResult {
    /// Whether request `id` succeeded, or `None` if it has not ended. Blocking I/O.
    pub fn outcome(dir: &Path, id: u64) -> Option<bool> {
        let result: Self = serde_json::from_slice(&exchange::read(&dir.join(RESULT_FILE)).ok()?).ok()?;
        (result.id == id).then_some(result.succeeded)
    }

    /// The tail of the last run's output. Blocking I/O.
    pub fn output(dir: &Path) -> String {
        let tail = exchange::read_tail(&dir.join(OUTPUT_FILE), OUTPUT_TAIL_BYTES).unwrap_or_default();
        String::from_utf8_lossy(&tail).trim().trim_start_matches("regent: ").replace("\nregent: ", "\n")
    }

    pub fn write(id: u64, succeeded: bool, dir: &Path) {
        let json = serde_json::to_vec(&Self { id, succeeded }).map_err(std::io::Error::from);
        if let Err(error) = json.and_then(|json| write_shared(&dir.join(RESULT_FILE), &json)) {
            tracing::warn!(%error, "Cannot report the result of the restore");
        }
    }
}
