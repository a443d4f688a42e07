//! A second fault in the middle of a failover.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tokio::time::sleep;

use super::Round;
use crate::ensure_in_time;
use crate::workload::Load;

/// The member being promoted dies before it serves. Either the third member is promoted, or the killed one returns.
pub(super) async fn candidate_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let killed = round.cluster.kill_server(primary)?;
    round.mark_fault(primary, killed.signalled_at);
    let deadline = Instant::now() + round.cluster.failover_timeout();
    let candidate = loop {
        // Accept any agent's view, because the third member may be the only one that replies in time.
        if let Ok(view) = round.cluster.view().await
            && view.epoch > round.initial_view.epoch
            && let Some(candidate) = view.primary
        {
            break candidate;
        }
        ensure_in_time!(Instant::now() < deadline, "no member was promoted after the primary's server was killed");
        sleep(Duration::from_millis(1)).await;
    };
    // Kill at a random point of the promotion, which takes about 20 ms, or of the cleanup that follows.
    sleep(round.random_delay(Duration::from_millis(40))).await;
    round.cluster.kill_member(candidate, Duration::from_secs(1))?;
    round.gap_in_stats = false;
    round.wait_for_write(round.cluster.failover_timeout()).await.map(drop)
}

/// The new primary is lost permanently while the former primary rejoins. The former primary may have unacknowledged writes, and
/// is still in the sync set (the synchronous replicas). It must not block the second failover.
pub(super) async fn successor_lost(round: &mut Round<'_>) -> Result<()> {
    round.add_load(Load::saturated())?;
    let primary = round.primary()?;
    let killed = round.cluster.kill_server(primary)?;
    round.mark_fault(primary, killed.signalled_at);
    let served = round.wait_failover(primary).await?;
    let successor = served.primary.context("find the successor")?;
    round.wait_restarted(primary, &killed).await?;
    // Wait a random time, so that the former primary's divergence may or may not have been detected.
    sleep(round.random_delay(Duration::from_secs(5))).await;
    round.cluster.stop_member(successor)?;
    round.gap_in_stats = false;
    // Wait for the next epoch first: a reply still in flight would look like a write after the fault.
    let resumed = match round.cluster.wait_primary_after(served.epoch, round.cluster.failover_timeout()).await {
        Ok(_) => round.wait_for_write(round.cluster.failover_timeout()).await,
        Err(error) => Err(error),
    };
    round.cluster.start_member(successor)?;
    // Stop the extra load: replicas that cannot keep up with eight writers would not join the sync set for a minute.
    round.stop_load().await?;
    resumed.map(drop)
}

/// The coordinator (Raft leader) dies at a random point of the failover. The next coordinator completes the failover.
pub(super) async fn coordinator_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let coordinator = round.coordinator().await?;
    let killed = round.cluster.kill_server(primary)?;
    round.mark_fault(primary, killed.signalled_at);
    sleep(round.random_delay(Duration::from_millis(40))).await;
    round.cluster.kill_agent(coordinator)?;
    round.gap_in_stats = false;
    round.cluster.wait_primary_after(round.initial_view.epoch, round.cluster.failover_timeout()).await?;
    round.wait_for_write(Duration::from_secs(10)).await.map(drop)
}
