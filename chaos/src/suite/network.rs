//! Cut networks.

use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::time::sleep;

use super::Round;

/// The primary is cut from all members, but clients still reach it: it must stop by itself, and its router refuse.
pub(super) async fn primary_isolated(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let at = Instant::now();
    round.cluster.isolate(primary, false)?;
    round.struck(primary, at);
    let successor = round.successor(primary).await;
    // Until it has fenced itself: what the old primary still acknowledged by then, the oracle sees.
    sleep(round.cluster.settings().quorum_timeout()).await;
    round.cluster.heal()?;
    successor.map(drop)
}

/// Only the databases' ports are cut: agents go on talking. Commits wait until the cluster has degraded or moved; either is
/// allowed, silence is not.
pub(super) async fn databases_cut(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let at = Instant::now();
    round.cluster.partition_databases(&[primary], &replicas)?;
    round.struck(primary, at);
    round.counts = false;
    // Receivers notice a dead connection by their own time-outs only; the primary after `degrade_after`.
    sleep(Duration::from_millis(500)).await;
    let wrote = round.writes_go_on(Duration::from_secs(30)).await;
    round.cluster.heal()?;
    wrote.map(drop)
}
