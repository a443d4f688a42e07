//! Handles `/operations`: lists and cancels long operations, and records the controller's rollouts.

use std::sync::Arc;

use regent_api::ActError;
use regent_core::operation::{Kind, Operation, Status};
use serde::Deserialize;
use serde_json::{Value, json};

use super::record::{self, Progress, RecordError};
use super::restart;
use crate::data::upgrade;
use crate::shared::Shared;
use crate::switchover;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum OperationRequest {
    /// The operation's ID.
    Cancel(u64),
    /// The rollout's step, or null once it is complete.
    Rollout(Option<String>),
}

pub(super) async fn list(shared: &Shared) -> Result<Value, ActError> {
    let (log, state) = (record::current(shared).await?, shared.state());
    Ok(json!({ "operations": log.operations.iter().map(|operation| operation.view(&state)).collect::<Vec<_>>() }))
}

pub(super) async fn run(shared: &Arc<Shared>, request: OperationRequest, actor: &str) -> Result<Value, ActError> {
    match request {
        OperationRequest::Cancel(id) => {
            let log = record::current(shared).await?;
            let found = log.operations.iter().find(|operation| operation.id == id);
            let operation =
                found.ok_or_else(|| ActError::Invalid(format!("there is no operation {id}: see `regentctl operations`")))?;
            cancel(shared, operation, actor).await?;
        }
        OperationRequest::Rollout(step) => {
            let progress = match step {
                Some(step) => Progress::Working(step + &switchover::unlogged_warning(shared).await),
                None => Progress::Ended(Status::Done, "all pods are current".to_owned()),
            };
            record::observe(shared, Kind::Rollout, Some(actor), progress).await?;
        }
    }
    list(shared).await.map_err(|error| ActError::Unknown(error.to_string()))
}

/// After a success the operation takes no further step, even if its member is away and returns.
pub(crate) async fn cancel(shared: &Arc<Shared>, operation: &Operation, actor: &str) -> Result<(), ActError> {
    match operation.kind {
        kind if kind.is_restart() && operation.is_running() => restart::request::cancel(shared, actor).await,
        // `pg_upgrade` works on a copy, so the cluster can abandon it although the swap is committed.
        Kind::Upgrade if operation.committed && operation.view(&shared.state()).cancellable => {
            upgrade::cancel(shared).await?;
            record::end(shared, operation.key, Status::Cancelled, &format!("cancelled by {actor}")).await;
            Ok(())
        }
        _ => match record::update(shared, |log, _, now_ms| log.cancel(operation.key, actor, now_ms)).await {
            Err(error @ RecordError::Unconfirmed(_)) => Err(ActError::Unknown(format!("{error}: repeat the cancellation"))),
            Err(refusal) => Err(refusal.into()),
            Ok(()) => Ok(()),
        },
    }
}
