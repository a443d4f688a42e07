//! The primary fails inside a transaction with many savepoints, such as a batch job or a loop that catches errors.

use std::time::Duration;

use anyhow::{Context as _, Result};
use regent_core::{EngineKind, MemberId};

use super::Round;
use crate::workload::Session;

/// Number of savepoints in the open transaction. It exceeds the 64 subtransactions per transaction that PostgreSQL reports to
/// standbys. A restarted standby refuses connections while its list of running subtransactions is incomplete.
const SAVEPOINTS: u32 = 100;

/// Only the primary's server is killed. It rejoins as a replica.
pub(super) async fn primary_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let _job = open_transaction(round, primary).await?;
    let killed = round.cluster.kill_server(primary)?;
    round.mark_fault(primary, killed.signalled_at);
    round.wait_failover(primary).await.map(drop)
}

/// All members are killed at once, and restart.
pub(super) async fn all_members_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let _job = open_transaction(round, primary).await?;
    let killed = round.cluster.kill_all_members(Duration::from_millis(500))?;
    round.mark_fault(primary, killed.first().map_or(round.fault_at, |killed| killed.signalled_at));
    round.gap_in_stats = false;
    round.wait_for_write(Duration::from_secs(60)).await.map(drop)
}

/// Leaves a transaction with many savepoints open. On PostgreSQL, a checkpoint then makes any recovery start after the savepoints.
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
