//! Transactions that a MySQL or MariaDB replica has received and cannot apply, once the primary is lost. Its relay logs may then
//! hold their last copy.

use std::time::Duration;

use regent_api::ActError;
use regent_core::serving::Serving;
use regent_engine::traits::BinlogReplication;
use regent_engine::{EngineError, Fault};
use regent_supervisor::protocol::{DataRead, Rpc, RpcReply};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::shared::Shared;

const TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SkipRequest {
    transaction: String,
}

/// Names the transaction that has stopped the applier, if only a skip can save the later ones.
pub(crate) fn advice(shared: &Shared) -> Option<String> {
    let gtid = Some(shared.reported_transaction.borrow().clone()).filter(|gtid| !gtid.is_empty() && !has_primary(shared))?;
    Some(format!(
        "its applier has stopped: `regentctl skip-transaction {} {gtid}` saves the later writes",
        shared.name_of(shared.me)
    ))
}

/// `POST /skip-transaction`.
pub(crate) async fn skip(shared: &Shared, request: SkipRequest) -> Result<Value, ActError> {
    let (name, gtid) = (shared.name_of(shared.me), request.transaction.trim().to_lowercase());
    let binlog = check_skip(shared, &name, &gtid).await.map_err(ActError::Conflict)?;
    let relay_logs = save_relay_logs(shared, TIMEOUT).await.map_err(|error| ActError::Conflict(error.to_string()))?;
    // Without the transaction, these data are good only for a forced promotion, which cancels the reclone.
    shared.request_reclone().await;
    binlog.skip_failed_transaction(&gtid, TIMEOUT).await.map_err(|error| ActError::Unknown(error.to_string()))?;
    tracing::warn!(transaction = gtid, relay_logs, "Skipped a transaction on an operator's request");
    shared.reported_transaction.send_replace(String::new());
    Ok(json!({ "member": name, "skipped": gtid, "relay_logs": relay_logs }))
}

async fn check_skip<'s>(shared: &'s Shared, name: &str, gtid: &str) -> Result<&'s dyn BinlogReplication, String> {
    let binlog = shared.operations.engine.as_ref().and_then(|engine| engine.binlog_replication());
    let binlog = binlog.ok_or("only a MySQL or MariaDB replica can skip a transaction")?;
    if has_primary(shared) {
        return Err("the primary still has every transaction, and Regent reclones a replica that cannot apply one".to_owned());
    }
    match binlog.failed_transaction(TIMEOUT).await.map_err(|error| error.to_string())? {
        Some(failed) if failed.id == gtid => Ok(binlog),
        Some(failed) => Err(format!("the applier of {name} has stopped at {}, not at {gtid}: {}", failed.id, failed.error)),
        None => Err(format!("no transaction has stopped the applier of {name}")),
    }
}

fn has_primary(shared: &Shared) -> bool {
    let cluster = &shared.status().1;
    cluster.primary.is_some_and(regent_core::MemberId::is_source)
        || matches!(Serving::of(cluster).cause(), None | Some(regent_core::Reason::CommitsWaiting))
}

/// Returns the directory that has them now.
pub(super) async fn save_relay_logs(shared: &Shared, deadline: Duration) -> Result<String, EngineError> {
    let (host, failed) = (shared.host(), |detail: &str| EngineError::new("save the relay logs", Fault::Refused, detail));
    // An older supervisor answers an unknown request by closing the connection that renews the lease.
    if !matches!(host.call_supervisor(Rpc::hello(), deadline).await?, RpcReply::Hello(hello) if hello.saves_relay_logs()) {
        return Err(failed("the supervisor is older than 0.11"));
    }
    match host.call_supervisor(Rpc::ReadData(DataRead::SaveRelayLogs), deadline).await? {
        RpcReply::Said { words } => Ok(words),
        other => Err(failed(&format!("unexpected reply {other:?}"))),
    }
}
