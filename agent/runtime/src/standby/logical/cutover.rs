//! The cutover of a logical migration, on the user's request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use regent_api::ActError;
use regent_core::logical::{Note, Stage, cutover};
use regent_engine::EngineError;
use regent_engine::postgres::Logical;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::migration::{CopyState, Migration};
use crate::shared::Shared;

/// A turn that is under way ends within this, unless it copies.
const TURN: Duration = Duration::from_secs(2);
/// The API waits a little longer for an answer.
const ANSWERED: Duration = Duration::from_secs(9);

/// `lost`: without the old server. It goes on to its end, whether or not anybody waits.
pub(crate) async fn take_over(shared: &Arc<Shared>, lost: bool, dry_run: bool) -> Result<Value, ActError> {
    if !shared.serving.load(Relaxed) {
        return Err(ActError::Unavailable("this member is not the primary: send the request to the primary".to_owned()));
    }
    let shared = Arc::clone(shared);
    let task = tokio::spawn(async move {
        let busy =
            || ActError::Conflict(shared.moving_in.warning().unwrap_or_else(|| "the migration has only just started".to_owned()));
        let mover = shared.moving_in.mover.get().ok_or_else(busy)?;
        shared.moving_in.is_awaited.send_replace(!dry_run);
        let locked = timeout(TURN, mover.lock()).await;
        shared.moving_in.is_awaited.send_replace(false);
        let mover = locked.map_err(|_| busy())?;
        let (logical, note) = mover.take_up(&shared).await.map_err(refused)?;
        let note = note.ok_or_else(busy)?;
        see_ready(&shared, &mover, &logical, &note, lost).await.inspect_err(|_| shared.moving_in.due.notify_one())?;
        if dry_run {
            let what = if lost { "would abandon" } else { "would fence" };
            return Ok(
                json!({ "dry_run": true, "message": format!("{what} {}, and accept writes in its place", mover.address()) }),
            );
        }
        let done = carry_out(&shared, &mover, &logical, &note, lost).await;
        shared.moving_in.due.notify_one();
        done
    });
    let unknown =
        || ActError::Unknown("the cutover is still running: `regentctl list` shows which side accepts writes".to_owned());
    timeout(ANSWERED, task).await.ok().and_then(Result::ok).unwrap_or_else(|| Err(unknown()))
}

fn refused(error: EngineError) -> ActError {
    ActError::Conflict(error.to_string())
}

async fn see_ready(shared: &Shared, mover: &Migration, logical: &Logical, note: &Note, lost: bool) -> Result<(), ActError> {
    let obstacle = match cutover::obstacle(note.stage, lost) {
        Some(why) => Some(why),
        None if lost => lost_obstacle(logical, note).await.map_err(refused)?,
        None => match mover.standing(shared, logical, note).await.map_err(refused)? {
            CopyState::Due(step) => Some(step.to_string()),
            CopyState::Stopped(_, what) | CopyState::Unverified(what) | CopyState::Waits(what) => Some(what),
            CopyState::Follows(_) => None,
        },
    };
    obstacle.map_or(Ok(()), |why| Err(ActError::Conflict(why)))
}

async fn lost_obstacle(logical: &Logical, note: &Note) -> Result<Option<String>, EngineError> {
    let (source_answers, mut progress) = (logical.is_there().await?, BTreeMap::new());
    for database in note.copies.keys().filter(|_| !source_answers) {
        progress.extend(logical.progress(database).await?.map(|here| (database.as_str(), here)));
    }
    Ok(cutover::obstacle_without_source(note, source_answers, &progress))
}

async fn carry_out(shared: &Shared, mover: &Migration, logical: &Logical, note: &Note, lost: bool) -> Result<Value, ActError> {
    let address = mover.address();
    tracing::info!(address, lost, "Starting the cutover");
    let taken = match lost {
        true => logical.take_over_lost(note).await.map(|note| (note, None)),
        false => logical.take_over(note).await.map(|(note, closed)| (note, Some(closed))),
    };
    let (taken, closed) = match taken {
        Ok(taken) => taken,
        Err(error) => return Err(give_back(logical, &error).await),
    };
    if let Err(error) = logical.renew_sessions(&taken).await {
        tracing::warn!(%error, "Cannot end the sessions from before the cutover; retrying in the next round");
    }
    shared.moving_in.say(None);
    let gap_ms = closed.map(|at| at.elapsed().as_millis());
    tracing::info!(address, gap_ms, "Cutover completed");
    let message = match gap_ms {
        Some(gap_ms) => {
            format!("take-over served: writes were unavailable for {gap_ms} ms\n{address} is fenced and stays fenced")
        }
        None => format!("take-over served: changes that {address} had not sent are lost, and it is fenced if it comes back"),
    };
    Ok(json!({ "message": message, "gap_ms": gap_ms, "from": address }))
}

/// At once, for nobody can write meanwhile. What cannot be done now the next turn does.
async fn give_back(logical: &Logical, why: &EngineError) -> ActError {
    tracing::warn!(error = %why, "Cutover failed");
    let is_open = match logical.note().await {
        Ok(Some(note)) if note.stage == Stage::Following => true,
        Ok(Some(note)) if cutover::needs_rollback(note.stage) => logical.give_back(&note).await.is_ok(),
        _ => false,
    };
    match is_open {
        true => ActError::Conflict(format!("the cutover was aborted, and the source server stays primary: {why}")),
        false => ActError::Unknown(format!("{why}: `regentctl list` will shortly show which side accepts writes")),
    }
}
