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
    round.mark_fault(primary, killed.at);
    let deadline = Instant::now() + round.cluster.failover_timeout();
    let candidate = loop {
        // The third member may be the only one that answers soon: any agent will do.
        if let Ok(view) = round.cluster.view().await
            && view.epoch > round.before.epoch
            && let Some(candidate) = view.primary
        {
            break candidate;
        }
        ensure_in_time!(Instant::now() < deadline, "no member was promoted after the primary's server was killed");
        sleep(Duration::from_millis(1)).await;
    };
    // A promotion takes about 20 ms, followed by cleanup.
    sleep(round.random_delay(Duration::from_millis(40))).await;
    round.cluster.kill_member(candidate, Duration::from_secs(1))?;
    round.gap_counts = false;
    round.wait_for_write(round.cluster.failover_timeout()).await.map(drop)
}

/// The new primary is lost permanently while the former one rejoins. The former one may have unacknowledged writes and is still
/// in the sync set, but must not block the failover.
pub(super) async fn successor_lost(round: &mut Round<'_>) -> Result<()> {
    round.add_load(Load::saturated())?;
    let primary = round.primary()?;
    let killed = round.cluster.kill_server(primary)?;
    round.mark_fault(primary, killed.at);
    let served = round.wait_failover(primary).await?;
    let successor = served.primary.context("find the successor")?;
    round.wait_restarted(primary, &killed).await?;
    // Its divergence may be detected meanwhile.
    sleep(round.random_delay(Duration::from_secs(5))).await;
    round.cluster.stop_member(successor)?;
    round.gap_counts = false;
    // Wait for the next epoch first: a reply still in flight would look like a write after the fault.
    let resumed = match round.cluster.wait_served_after(served.epoch, round.cluster.failover_timeout()).await {
        Ok(_) => round.wait_for_write(round.cluster.failover_timeout()).await,
        Err(error) => Err(error),
    };
    round.cluster.start_member(successor)?;
    // Replicas that apply more slowly than eight writers write would not join the sync set for a minute.
    round.stop_load().await?;
    resumed.map(drop)
}

/// The coordinator dies at a random point of the failover. The next coordinator completes it.
pub(super) async fn coordinator_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let coordinator = round.coordinator().await?;
    let killed = round.cluster.kill_server(primary)?;
    round.mark_fault(primary, killed.at);
    sleep(round.random_delay(Duration::from_millis(40))).await;
    round.cluster.kill_agent(coordinator)?;
    round.gap_counts = false;
    round.cluster.wait_served_after(round.before.epoch, round.cluster.failover_timeout()).await?;
    round.wait_for_write(Duration::from_secs(10)).await.map(drop)
}
