//! Reports a transaction that stops this replica's applier. A restore uses the same applier, so it would stop there too.

use std::time::Duration;

use regent_archive::Unreplayable;
use regent_engine::Status;
use regent_engine::traits::DatabaseEngine;
use regent_node::state::{backup_history, unreplayable};

use crate::shared::Shared;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Whether `status` has an error that may be the applier's. That of a lost primary is not, and a failover waits for the status.
pub(crate) fn may_have_failed(status: &Status) -> bool {
    status.receiver.as_ref().is_some_and(|receiver| receiver.diverged || (receiver.connected && !receiver.error.is_empty()))
}

/// Call it when replication has failed, before the member learns of that: a reclone destroys the evidence.
pub(crate) async fn report(shared: &Shared, engine: &dyn DatabaseEngine) {
    if let Err(error) = try_report(shared, engine).await {
        tracing::debug!(%error, "Cannot tell the archiver which transaction stopped the applier");
    }
}

async fn try_report(shared: &Shared, engine: &dyn DatabaseEngine) -> anyhow::Result<()> {
    let Some(binlog) = engine.binlog_replication() else { return Ok(()) };
    let Some(failed) = binlog.failed_transaction(TIMEOUT).await? else { return Ok(()) };
    if *shared.reported_transaction.borrow() == failed.id {
        return Ok(());
    }
    let (state, exchange) = (shared.state(), shared.exchange_dir.clone());
    let Some(cluster_id) = state.created.as_ref().map(|created| created.cluster_id.clone()) else { return Ok(()) };
    let record = Unreplayable::new(failed.id.clone(), shared.operations.config().member.name.clone(), failed.error);
    let write = move || unreplayable::report(&exchange, &backup_history::current(&exchange, &cluster_id, state.life), &record);
    tokio::time::timeout(TIMEOUT, tokio::task::spawn_blocking(write)).await???;
    tracing::warn!(transaction = failed.id, "The applier cannot replay this transaction, so a restore may not either");
    shared.reported_transaction.send_replace(failed.id);
    Ok(())
}
