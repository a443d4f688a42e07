//! `regentctl skip-transaction`: saves the writes that follow a transaction which no replica can apply, when the primary is lost.
//!
//! The member's next freeze does the work, so that it overlaps with no other operation on the server.

use std::sync::Arc;
use std::time::Duration;

use regent_api::ActError;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::shared::Shared;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The coordinator repeats its order to freeze several times a second.
const FREEZE_WAIT: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Body {
    transaction: String,
}

pub(crate) struct SkipRequest {
    pub(super) transaction: String,
    /// Receives the directory with the saved relay logs, or the error.
    pub(super) outcome: mpsc::Sender<Result<String, String>>,
}

pub(crate) async fn request(shared: &Arc<Shared>, Body { transaction }: Body) -> Result<Value, ActError> {
    let (name, transaction) = (shared.name_of(shared.me), transaction.trim().to_lowercase());
    check(shared, &name, &transaction).await.map_err(ActError::Conflict)?;
    let (outcome, mut outcomes) = mpsc::channel(1);
    shared.skip_request.send_replace(Some(SkipRequest { transaction: transaction.clone(), outcome }));
    match timeout(FREEZE_WAIT, outcomes.recv()).await {
        Ok(Some(Ok(relay_logs))) => Ok(json!({ "member": name, "skipped": transaction, "relay_logs": relay_logs })),
        Ok(Some(Err(error))) => Err(ActError::Conflict(error)),
        Err(_) if shared.skip_request.send_replace(None).is_some() => {
            Err(ActError::Conflict(format!("{name} takes part in no failover, so nothing was skipped: see `regentctl list`")))
        }
        _ => Err(ActError::Unknown(format!("{name} has not finished skipping {transaction}: see `regentctl list`"))),
    }
}

async fn check(shared: &Shared, name: &str, transaction: &str) -> Result<(), String> {
    let binlog = shared.operations.engine.as_ref().and_then(|engine| engine.binlog_replication());
    let binlog = binlog.ok_or("only a MySQL or MariaDB replica can skip a transaction")?;
    let cluster = shared.status();
    if regent_core::serving::Serving::of(&cluster.1).ok {
        return Err("the primary still has every transaction, and Regent reclones a replica that cannot apply one".to_owned());
    }
    match binlog.failed_transaction(QUERY_TIMEOUT).await.map_err(|error| error.to_string())? {
        Some(failed) if failed.id == transaction => Ok(()),
        Some(failed) => {
            Err(format!("the applier of {name} has stopped at {}, not at {transaction}: {}", failed.id, failed.error))
        }
        None => Err(format!("no transaction has stopped the applier of {name}")),
    }
}
