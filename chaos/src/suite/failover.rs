//! A second fault in the middle of a failover.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use tokio::time::sleep;

use super::Round;
use crate::ensure_in_time;
use crate::workload::Load;

/// The member that was appointed dies before it serves: the third takes over, or it comes back.
pub(super) async fn appointed_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let killed = round.cluster.kill_server(primary)?;
    round.struck(primary, killed.at);
    let deadline = Instant::now() + round.cluster.patience();
    let appointed = loop {
        // The third member may be the only one that answers soon: any agent will do.
        if let Ok(view) = round.cluster.view().await
            && view.epoch > round.before.epoch
            && let Some(appointed) = view.primary
        {
            break appointed;
        }
        ensure_in_time!(Instant::now() < deadline, "nobody was appointed after the primary's server was killed");
        sleep(Duration::from_millis(1)).await;
    };
    // A promotion takes some 20 ms, and it tidies up afterwards.
    sleep(round.moment(Duration::from_millis(40))).await;
    round.cluster.kill_member(appointed, Duration::from_secs(1))?;
    round.counts = false;
    round.writes_go_on(round.cluster.patience()).await.map(drop)
}

/// The new primary is lost for good while the old one comes back, which may have written more than anybody acknowledged: it counts
/// in the sync set still, and must not be in the way.
pub(super) async fn successor_lost(round: &mut Round<'_>) -> Result<()> {
    round.load(Load::saturated())?;
    let primary = round.primary()?;
    let killed = round.cluster.kill_server(primary)?;
    round.struck(primary, killed.at);
    let served = round.successor(primary).await?;
    let successor = served.primary.context("find the successor")?;
    round.restarted(primary, &killed).await?;
    // It may be found out meanwhile.
    sleep(round.moment(Duration::from_secs(5))).await;
    round.cluster.stop_member(successor)?;
    round.counts = false;
    // An answer that is still on its way would pass for a write after the fault.
    let wrote = match round.cluster.wait_served_after(served.epoch, round.cluster.patience()).await {
        Ok(_) => round.writes_go_on(round.cluster.patience()).await,
        Err(error) => Err(error),
    };
    round.cluster.start_member(successor)?;
    // Replicas that apply more slowly than eight writers write would not join the sync set for a minute.
    round.unload().await?;
    wrote.map(drop)
}

/// The coordinator dies at a random instant of the failover: the next one carries it on.
pub(super) async fn coordinator_killed(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let coordinator = round.coordinator().await?;
    let killed = round.cluster.kill_server(primary)?;
    round.struck(primary, killed.at);
    sleep(round.moment(Duration::from_millis(40))).await;
    round.cluster.kill_agent(coordinator)?;
    round.counts = false;
    round.cluster.wait_served_after(round.before.epoch, round.cluster.patience()).await?;
    round.writes_go_on(Duration::from_secs(10)).await.map(drop)
}
