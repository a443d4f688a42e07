//! The cutover of a logical migration, on the user's request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use regent_api::ActError;
use regent_core::logical::{MigrationRecord, Stage, cutover};
use regent_engine::EngineError;
use regent_engine::postgres::LogicalMigration;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::migration::{CopyState, Migration};
use crate::shared::Shared;

/// How long to wait for the running migration round, which takes longer only if it copies a database.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// Slightly shorter than the API's request timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(9);

/// Cuts over to this cluster. With `lost`, abandons the source instead of fencing it. Completes even if the caller stops waiting.
pub(crate) async fn cut_over(shared: &Arc<Shared>, lost: bool, dry_run: bool) -> Result<Value, ActError> {
    if !shared.serving.load(Relaxed) {
        return Err(ActError::Unavailable("this member is not the primary: send the request to the primary".to_owned()));
    }
    let shared = Arc::clone(shared);
    let task = crate::task::spawn(async move {
        let busy =
            || ActError::Conflict(shared.migration.warning().unwrap_or_else(|| "the migration has only just started".to_owned()));
        let migration = shared.migration.migration.get().ok_or_else(busy)?;
        shared.migration.cutover_pending.send_replace(!dry_run);
        let locked = timeout(ROUND_TIMEOUT, migration.lock()).await;
        shared.migration.cutover_pending.send_replace(false);
        let migration = locked.map_err(|_| busy())?;
        let (logical, record) = migration.claim_record(&shared).await.map_err(conflict_error)?;
        let record = record.ok_or_else(busy)?;
        check_ready(&shared, &migration, &logical, &record, lost).await.inspect_err(|_| shared.migration.wake.notify_one())?;
        if dry_run {
            let action = if lost { "would abandon" } else { "would fence" };
            return Ok(
                json!({ "dry_run": true, "message": format!("{action} {}, and accept writes in its place", migration.source_address()) }),
            );
        }
        let result = execute(&shared, &migration, &logical, &record, lost).await;
        shared.migration.wake.notify_one();
        result
    });
    let unknown =
        || ActError::Unknown("the cutover is still running: `regentctl list` shows which side accepts writes".to_owned());
    timeout(REPLY_TIMEOUT, task).await.ok().and_then(Result::ok).unwrap_or_else(|| Err(unknown()))
}

fn conflict_error(error: EngineError) -> ActError {
    ActError::Conflict(error.to_string())
}

async fn check_ready(
    shared: &Shared,
    migration: &Migration,
    logical: &LogicalMigration,
    record: &MigrationRecord,
    lost: bool,
) -> Result<(), ActError> {
    let blocker = match cutover::obstacle(record.stage, lost) {
        Some(reason) => Some(reason),
        None if lost => forced_cutover_blocker(logical, record).await.map_err(conflict_error)?,
        None => match migration.copy_state(shared, logical, record).await.map_err(conflict_error)? {
            CopyState::NeedsStep(step) => Some(step.to_string()),
            CopyState::Stopped(_, message) | CopyState::Unverified(message) | CopyState::Blocked(message) => Some(message),
            CopyState::Streaming(_) => None,
        },
    };
    blocker.map_or(Ok(()), |reason| Err(ActError::Conflict(reason)))
}

async fn forced_cutover_blocker(logical: &LogicalMigration, record: &MigrationRecord) -> Result<Option<String>, EngineError> {
    let (is_reachable, mut progress) = (logical.is_source_alive().await?, BTreeMap::new());
    for database in record.copies.keys().filter(|_| !is_reachable) {
        progress.extend(logical.progress(database).await?.map(|local| (database.as_str(), local)));
    }
    Ok(cutover::obstacle_without_source(record, is_reachable, &progress))
}

async fn execute(
    shared: &Shared,
    migration: &Migration,
    logical: &LogicalMigration,
    record: &MigrationRecord,
    lost: bool,
) -> Result<Value, ActError> {
    let address = migration.source_address();
    tracing::info!(address, lost, "Starting the cutover");
    let switched = match lost {
        true => logical.force_cutover(record).await.map(|record| (record, None)),
        false => logical.cut_over(record).await.map(|(record, fenced_at)| (record, Some(fenced_at))),
    };
    let (switched, fenced_at) = match switched {
        Ok(switched) => switched,
        Err(error) => return Err(roll_back(logical, &error).await),
    };
    if let Err(error) = logical.end_old_sessions(&switched).await {
        tracing::warn!(%error, "Cannot end the sessions from before the cutover; retrying in the next round");
    }
    shared.migration.set_message(None);
    let gap_ms = fenced_at.map(|at| at.elapsed().as_millis());
    tracing::info!(address, gap_ms, "Cutover completed");
    let message = match gap_ms {
        Some(gap_ms) => {
            format!("cutover completed: writes were unavailable for {gap_ms} ms\n{address} is fenced and stays fenced")
        }
        None => format!("cutover completed: changes that {address} had not sent are lost, and it is fenced if it comes back"),
    };
    Ok(json!({ "message": message, "gap_ms": gap_ms, "from": address }))
}

/// Rolls back a failed cutover at once, because neither side accepts writes meanwhile. If that fails, the next round retries.
async fn roll_back(logical: &LogicalMigration, cause: &EngineError) -> ActError {
    tracing::warn!(error = %cause, "Cutover failed");
    let is_writable = match logical.state().await {
        Ok(Some(record)) if record.stage == Stage::Following => true,
        Ok(Some(record)) if cutover::needs_rollback(record.stage) => logical.abort_cutover(&record).await.is_ok(),
        _ => false,
    };
    match is_writable {
        true => ActError::Conflict(format!("the cutover was aborted, and the source server stays primary: {cause}")),
        false => ActError::Unknown(format!("{cause}: `regentctl list` will shortly show which side accepts writes")),
    }
}
