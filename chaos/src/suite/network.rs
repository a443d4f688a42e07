//! Network partitions.

use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::sleep;

use super::Round;

/// The primary is partitioned from all members but not from clients. It must fence itself, and its router must refuse clients.
pub(super) async fn primary_isolated(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let at = Instant::now();
    round.cluster.isolate(primary, false)?;
    round.mark_fault(primary, at);
    let successor = round.wait_failover(primary).await;
    // Wait until the old primary has fenced itself. The split-brain check later sees any write that it acknowledged until then.
    sleep(round.cluster.settings().quorum_timeout()).await;
    round.cluster.heal_partitions()?;
    successor.map(drop)
}

/// Only the database ports are blocked; agents stay connected. Writes must resume, either without synchronous replicas (degraded)
/// or on a new primary.
pub(super) async fn databases_partitioned(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let at = Instant::now();
    round.cluster.partition_databases(&[primary], &replicas)?;
    round.mark_fault(primary, at);
    round.gap_in_stats = false;
    // Recovery is slow: replicas notice a dead connection only by their own timeouts, and the primary after `degrade_after`.
    sleep(Duration::from_millis(500)).await;
    let resumed = round.wait_for_write(Duration::from_secs(30)).await;
    round.cluster.heal_partitions()?;
    resumed.map(drop)
}
