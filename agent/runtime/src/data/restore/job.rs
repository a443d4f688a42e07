//! The member's own file about its last restore. With it, a restarted agent resumes and never swaps twice.

use std::path::Path;

use regent_core::backup::{RestoreStatus, UpgradeStep};
use regent_core::operation::{Kind, Operation, PROGRESS_TIMEOUT, Status};
use regent_core::restore::Swap;
use regent_node::state::backup_status;
use regent_node::state::exchange::PROGRESS_FILE;
use regent_node::state::restore_request::{RestoreRequest, RestoreResult};
use regent_sys::file::write_private;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

use crate::operations::record;
use crate::shared::Shared;

/// The durable progress of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RestoreJob {
    /// The ID of the request to the archiver, and the key of the operation's record.
    pub(super) id: u64,
    /// That request, because its own file does not survive a power failure. `None` for a rollback, and from an older agent.
    pub(super) request: Option<RestoreRequest>,
    /// `false` if an older agent has started it.
    pub(super) is_recorded: bool,
    /// A description of the recovery target.
    #[serde(rename = "wish")]
    pub(super) target: String,
    /// The job is a `restore --undo`, which swaps the data from before the last restore back in.
    #[serde(rename = "back")]
    pub(super) is_undo: bool,
    /// How many data swaps the cluster had committed when this one was proposed. `None` until then.
    #[serde(rename = "since")]
    pub(super) prior_swaps: Option<u64>,
    /// The number that identifies the cluster's data after a successful restore.
    #[serde(rename = "life")]
    pub(super) incarnation: u64,
    /// An upgrade of a copy only, which leaves the cluster unchanged.
    #[serde(rename = "rehearses")]
    pub(super) is_rehearsal: bool,
    /// The time limit of a major upgrade. `None` for any other job.
    #[serde(rename = "limit_s")]
    pub(super) upgrade_limit_s: Option<u32>,
    /// Unix time of the data swap.
    #[serde(rename = "exchanged_ms")]
    pub(super) swapped_ms: Option<u64>,
    /// The switchovers requested so far. Stored, so that the retry limit holds across agent restarts.
    #[serde(rename = "switchovers")]
    pub(super) switchover_attempts: u32,
    /// Why the next switchover is not requested yet.
    pub(super) blocker: String,
    #[serde(rename = "over")]
    pub(super) finished: bool,
    pub(super) error: String,
    /// Unix time.
    pub(super) ended_ms: u64,
}

impl RestoreJob {
    pub(super) fn swap(&self, shared: &Shared) -> Swap {
        Swap { member: shared.me, undo: self.is_undo, upgrade_limit_s: self.upgrade_limit_s, description: self.target.clone() }
    }

    pub(super) fn kind(&self) -> Kind {
        match self.upgrade_limit_s {
            _ if self.is_undo => Kind::Undo,
            _ if self.is_rehearsal => Kind::Rehearsal,
            Some(_) => Kind::Upgrade,
            None => Kind::Restore,
        }
    }

    pub(super) fn operation(&self, shared: &Shared, actor: &str) -> Operation {
        let mut operation = record::own(shared, self.kind(), actor);
        (operation.key, operation.timeout_s) = (self.id, PROGRESS_TIMEOUT.as_secs());
        operation.subject = if operation.kind == Kind::Restore { format!("of {}", self.target) } else { String::new() };
        operation
    }

    /// Records why the switchover waits. Without a `blocker`, counts the attempt that is about to be made.
    pub(super) fn note_switchover(&mut self, shared: &Shared, blocker: Option<&str>) -> Result<(), String> {
        if blocker == Some(&self.blocker) {
            return Ok(());
        }
        self.switchover_attempts += u32::from(blocker.is_none());
        blocker.unwrap_or_default().clone_into(&mut self.blocker);
        self.write(shared)
    }

    pub(super) fn read(agent_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(agent_dir.join(PROGRESS_FILE)).ok()?).ok()
    }

    pub(super) fn write(&self, shared: &Shared) -> Result<(), String> {
        let path = shared.agent_dir.join(PROGRESS_FILE);
        let written = serde_json::to_vec(self).map_err(std::io::Error::from).and_then(|text| write_private(&path, &text));
        written.map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}

/// The job's error for a record that has ended before the job did.
pub(super) fn error_of(status: Status, reason: &str) -> String {
    match status {
        Status::Cancelled => regent_journal::Restore::CANCELLED.to_owned(),
        _ => format!("{reason}: the cluster's data are unchanged"),
    }
}

/// The status of the last restore, or `None` if none was ever requested. Blocking I/O.
pub(crate) fn status(agent_dir: &Path, exchange: &Path) -> Option<RestoreStatus> {
    let job = RestoreJob::read(agent_dir)?;
    let waiting = format!("waiting to switch over to this member: {}", job.blocker);
    let doing = match (job.finished, job.prior_swaps) {
        (true, _) => "",
        (false, None) if job.is_rehearsal => "upgrading a copy of the data; the cluster stays online",
        (false, None) if RestoreResult::outcome(exchange, job.id).is_none() && !job.is_undo => match job.upgrade_limit_s {
            Some(_) => "copying the data; the cluster stays online",
            None => "restoring the backup; the cluster stays online",
        },
        (false, None) if !job.blocker.is_empty() => &waiting,
        (false, None) => "promoting this member",
        (false, Some(_)) if job.upgrade_limit_s.is_some() => "upgrading the data",
        (false, Some(_)) => "swapping the data directories",
    };
    // A backup status from before the swap cannot show whether pre-restore data exist, so assume that they do.
    let is_stale = |at_ms: u64| job.swapped_ms.is_some_and(|swapped| at_ms <= swapped);
    let kept = backup_status::read(exchange).is_some_and(|backup| backup.kept || is_stale(backup.at_ms));
    let upgrade = match (job.is_rehearsal, job.upgrade_limit_s) {
        (true, _) => Some(UpgradeStep::Rehearse),
        (false, limit_s) => limit_s.map(|_| UpgradeStep::Begin),
    };
    // The archiver keeps the output of its last request only. An upgrade makes a second one.
    let is_superseded = job.finished && upgrade.is_none() && RestoreResult::outcome(exchange, job.id).is_none();
    let mut output = if is_superseded { String::new() } else { RestoreResult::output(exchange) };
    let notes = if job.swapped_ms.is_some() { super::accounts::notes(agent_dir) } else { String::new() };
    let new_notes: Vec<&str> = notes.lines().filter(|note| !output.contains(note)).collect();
    output.extend(new_notes.into_iter().map(|note| format!("\n{note}")));
    let (doing, rehearsal) = (doing.to_owned(), backup_status::rehearsal(exchange));
    let id = job.id.to_string();
    let RestoreJob { target, finished: over, error, ended_ms, .. } = job;
    Some(RestoreStatus { id, wish: target, doing, over, error, ended_ms, said: output, kept, upgrade, rehearsal })
}
