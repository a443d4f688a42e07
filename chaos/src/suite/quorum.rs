//! Loss of members: a shrinking sync set (the synchronous replicas), quorum loss, and a total outage.

use std::time::Duration;

use anyhow::{Result, ensure};
use regent_core::MemberId;
use regent_core::state::SyncMode;
use tokio::time::sleep;

use super::Round;

/// Time for a replica to receive and apply a few seconds of missed writes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// One replica is evicted from the sync set, and then the primary dies. Only the other replica has all writes.
pub(super) async fn failover_after_eviction(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let stopped = round.random_member(&replicas)?;
    round.cluster.stop_member(stopped)?;
    wait_evicted(round, stopped).await?;
    round.wait_for_write(Duration::from_secs(20)).await?;
    let killed = round.cluster.kill_server(primary)?;
    round.mark_fault(primary, killed.signalled_at);
    let view = round.cluster.wait_primary_after(round.initial_view.epoch, round.cluster.failover_timeout()).await;
    let resumed = round.wait_for_write(Duration::from_secs(10)).await;
    round.cluster.start_member(stopped)?;
    ensure!(view?.primary != Some(stopped), "{stopped} was promoted although it lacks writes");
    resumed.map(drop)
}

/// An evicted replica rejoins, and the primary dies as soon as the cluster is healthy. No write may wait for that replica's
/// backlog.
pub(super) async fn failover_after_rejoin(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let replica = round.random_member(&replicas)?;
    round.cluster.stop_member(replica)?;
    let evicted = wait_evicted(round, replica).await;
    round.cluster.start_member(replica)?;
    evicted?;
    round.cluster.wait_healthy(CATCH_UP_TIMEOUT).await?;
    let killed = round.cluster.kill_server(primary)?;
    round.mark_fault(primary, killed.signalled_at);
    round.wait_failover(primary).await.map(drop)
}

/// Waits until a stopped member has left the sync set.
async fn wait_evicted(round: &Round<'_>, stopped: MemberId) -> Result<()> {
    let timeout = Duration::from_millis(round.cluster.settings().sync.evict_after_ms) + Duration::from_secs(10);
    let what = format!("{stopped} to leave the sync set");
    round.cluster.wait_until(&what, timeout, |view| !view.sync.members.contains(&stopped)).await.map(drop)
}

/// All replica servers are down, but their agents run. The primary announces the degraded state and commits without replicas. The
/// sync set is rebuilt when they return.
pub(super) async fn degrade_and_recover(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let at = std::time::Instant::now();
    let loops = replicas.iter().map(|id| round.cluster.crash_loop(*id)).collect::<Result<Vec<_>>>()?;
    round.mark_fault(primary, at);
    round.gap_in_stats = false;
    let timeout = Duration::from_millis(round.cluster.settings().sync.degrade_after_ms) + Duration::from_secs(10);
    let degraded = round.cluster.wait_until("Degraded", timeout, |view| view.sync.mode == SyncMode::Degraded).await;
    let resumed = round.wait_for_write(Duration::from_secs(20)).await;
    drop(loops);
    degraded?;
    resumed?;
    round.ensure_same_primary().await?;
    let is_sync = |view: &regent_core::view::ClusterView| view.sync.mode == SyncMode::Sync && !view.sync.members.is_empty();
    round.cluster.wait_until("Sync again", Duration::from_secs(45), is_sync).await.map(drop)
}

/// Quorum is lost: no member is promoted, and the primary stops when its lease expires. Then the members return.
pub(super) async fn majority_lost(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let mut at = None;
    for replica in &replicas {
        at.get_or_insert(round.cluster.stop_member(*replica)?.signalled_at);
    }
    round.mark_fault(primary, at.unwrap_or(round.fault_at));
    round.gap_in_stats = false;
    let timeout = round.cluster.settings().quorum_timeout();
    // Wait until the primary is fenced, plus a margin for a loaded machine.
    sleep(timeout + Duration::from_secs(1)).await;
    let no_writes = round.ensure_no_writes(Duration::from_secs(2)).await;
    let epoch = round.cluster.view_of(primary).await.map(|view| view.epoch);
    for replica in &replicas {
        round.cluster.start_member(*replica)?;
    }
    no_writes?;
    ensure!(epoch.unwrap_or(round.initial_view.epoch) == round.initial_view.epoch, "a member was promoted without a majority");
    round.wait_for_write(round.cluster.failover_timeout()).await.map(drop)
}

/// All members are killed at once, and restart.
pub(super) async fn all_restarted(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let killed = round.cluster.kill_all_members(Duration::from_millis(500))?;
    round.mark_fault(primary, killed.first().map_or(round.fault_at, |killed| killed.signalled_at));
    round.gap_in_stats = false;
    round.wait_for_write(Duration::from_secs(60)).await.map(drop)
}
