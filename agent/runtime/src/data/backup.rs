//! A requested base backup as a long operation. The archiver takes it, and repeats it after a crash.

use regent_api::ActError;
use regent_core::operation::{Kind, Operation, OperationLog, PROGRESS_TIMEOUT, Status};
use regent_node::state::backup_request::{self, Stage};
use serde_json::{Value, json};

use crate::operations::blocking;
use crate::operations::record::{self, Progress};
use crate::shared::Shared;

const STARTED_MESSAGE: &str = "backup started: GET /backups shows when it is complete";

fn newest_own<'a>(shared: &Shared, log: &'a OperationLog) -> Option<&'a Operation> {
    log.operations.iter().rfind(|operation| operation.kind == Kind::Backup && operation.member == Some(shared.me))
}

/// A backup needs no quorum, so it also runs if it cannot be recorded.
pub(crate) async fn request(shared: &Shared, actor: &str) -> Result<Value, ActError> {
    if let Some(waiting) = newest_own(shared, &record::local(shared)).filter(|operation| operation.is_running())
        && stage(shared, waiting.key).await == Some(Stage::Requested)
    {
        return Ok(json!({ "result": STARTED_MESSAGE, "operation": waiting.id }));
    }
    let mut operation = record::own(shared, Kind::Backup, actor);
    operation.timeout_s = PROGRESS_TIMEOUT.as_secs();
    submit(shared, operation.key).await.map_err(ActError::Conflict)?;
    let id =
        record::begin(shared, &operation).await.inspect_err(|error| tracing::warn!(%error, "The backup runs without a record"));
    Ok(json!({ "result": STARTED_MESSAGE, "operation": id.ok() }))
}

/// Takes a backup whose member was removed. The primary does so only if it is alone.
pub(crate) async fn take_over_orphan(shared: &Shared, log: &OperationLog) {
    let orphan = log.running().find(|operation| operation.kind == Kind::Backup && operation.member.is_none());
    let Some(key) = orphan.map(|orphan| orphan.key) else { return };
    let (state, config) = (shared.state(), shared.operations.config());
    let is_fit = config.is_backup_host() || state.databases().count() == 1 || shared.status().0.is_current_replica(state.epoch);
    if is_fit
        && config.base_backup_refusal().is_none()
        && !state.retiring.contains(&shared.me)
        && record::update(shared, |log, _, _| log.take_over(key, shared.me)).await.is_ok_and(|is_own| is_own)
        && let Err(error) = submit(shared, key).await
    {
        record::end(shared, key, Status::Failed, &error).await;
    }
}

async fn submit(shared: &Shared, key: u64) -> Result<(), String> {
    let dir = shared.exchange_dir.clone();
    let submitted = blocking(move || Ok(backup_request::submit(&dir, key)?)).await;
    submitted.map_err(|error| format!("cannot write in {}: {error}", shared.exchange_dir.display()))
}

async fn stage(shared: &Shared, key: u64) -> Option<Stage> {
    let dir = shared.exchange_dir.clone();
    blocking(move || Ok(backup_request::stage(&dir, key))).await.ok()
}

pub(crate) async fn progress(shared: &Shared, key: u64) -> Option<Progress> {
    Some(match stage(shared, key).await? {
        Stage::Ended(None) => Progress::Ended(Status::Done, "the base backup is in the repository".to_owned()),
        Stage::Ended(Some(error)) => Progress::Ended(Status::Failed, error),
        _ if !super::restore::is_archiver_running(shared).await => {
            Progress::Waiting("`regent archive` is not running".to_owned())
        }
        Stage::Requested => Progress::Working("waiting for the archiver's other work".to_owned()),
        Stage::Running(step) => Progress::Working(step),
        _ => Progress::Waiting("`regent archive` has not reported on it: see `regentctl backup list`".to_owned()),
    })
}

/// Tells the archiver once of a cancelled backup. `passed_on` is the key of the last one.
pub(crate) async fn pass_on_cancellation(shared: &Shared, log: &OperationLog, passed_on: &mut Option<u64>) {
    let cancelled = newest_own(shared, log).filter(|operation| operation.status == Status::Cancelled);
    let Some(key) = cancelled.map(|operation| operation.key).filter(|key| *passed_on != Some(*key)) else { return };
    let dir = shared.exchange_dir.clone();
    match blocking(move || Ok(backup_request::cancel(&dir, key)?)).await {
        Ok(()) => *passed_on = Some(key),
        Err(error) => tracing::debug!(%error, "Cannot tell the archiver that the backup is cancelled"),
    }
}
