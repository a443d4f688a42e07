//! The primary fails inside a transaction with many savepoints, such as a batch job or a loop that catches errors.

use std::time::Duration;

use anyhow::{Context as _, Result};
use regent_core::{EngineKind, MemberId};

use super::Round;
use crate::workload::Session;

/// PostgreSQL tells standbys of up to 64 subtransactions per transaction. A server that restarts and lacks some refuses
/// connections.
const SAVEPOINTS: u32 = 100;

/// Only the primary's server is killed. It rejoins as a replica.
pub(super) async fn killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let _job = open_transaction(round, primary).await?;
    let killed = round.cluster.kill_server(primary)?;
    round.mark_fault(primary, killed.at);
    round.wait_failover(primary).await.map(drop)
}

/// All members lose power.
pub(super) async fn all_lost(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let _job = open_transaction(round, primary).await?;
    let killed = round.cluster.power_cycle_all(Duration::from_millis(500))?;
    round.mark_fault(primary, killed.first().map_or(round.at, |killed| killed.at));
    round.gap_counts = false;
    round.wait_for_write(Duration::from_secs(60)).await.map(drop)
}

/// Leaves a transaction open, such that any recovery starts after its savepoints.
async fn open_transaction(round: &Round<'_>, primary: MemberId) -> Result<Session> {
    let mut job = round.session(primary).await?;
    job.execute("CREATE TABLE IF NOT EXISTS batch (n int PRIMARY KEY)".to_owned()).await.context("create a table")?;
    job.execute("BEGIN".to_owned()).await.context("begin a transaction")?;
    for step in 0..SAVEPOINTS {
        job.execute(format!("SAVEPOINT s{step}")).await.context("begin a step")?;
        job.execute(format!("INSERT INTO batch VALUES ({step})")).await.context("write")?;
    }
    if round.cluster.engine() == EngineKind::Postgres {
        round.cluster.checkpoint(primary).await?;
    }
    Ok(job)
}
