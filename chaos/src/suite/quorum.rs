//! Too few members: the sync set shrinks, the majority is gone, everything is gone.

use std::time::Duration;

use anyhow::{Result, ensure};
use regent_core::MemberId;
use regent_core::state::SyncMode;
use tokio::time::sleep;

use super::Round;

/// For a replica to receive and apply what it missed in some seconds.
const CAUGHT_UP: Duration = Duration::from_secs(60);

/// One replica is long gone and out of the sync set; then the primary dies: only the other replica has everything.
pub(super) async fn evicted_then_killed(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let gone = round.any(&replicas)?;
    round.cluster.stop_member(gone)?;
    leaves(round, gone).await?;
    round.writes_go_on(Duration::from_secs(20)).await?;
    let killed = round.cluster.kill_server(primary)?;
    round.struck(primary, killed.at);
    let view = round.cluster.wait_served_after(round.before.epoch, round.cluster.patience()).await;
    let wrote = round.writes_go_on(Duration::from_secs(10)).await;
    round.cluster.start_member(gone)?;
    ensure!(view?.primary != Some(gone), "{gone} was appointed, which lacks what was written without it");
    wrote.map(drop)
}

/// One replica was away for long and is back; the primary dies as soon as all looks well: no write waits for what that one missed.
pub(super) async fn returned_then_killed(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let back = round.any(&replicas)?;
    round.cluster.stop_member(back)?;
    let evicted = leaves(round, back).await;
    round.cluster.start_member(back)?;
    evicted?;
    round.cluster.wait_healthy(CAUGHT_UP).await?;
    let killed = round.cluster.kill_server(primary)?;
    round.struck(primary, killed.at);
    round.successor(primary).await.map(drop)
}

/// Waits until a member that is away has left the sync set.
async fn leaves(round: &Round<'_>, gone: MemberId) -> Result<()> {
    let patience = Duration::from_millis(round.cluster.settings().sync.evict_after_ms) + Duration::from_secs(10);
    let what = format!("{gone} to leave the sync set");
    round.cluster.wait_until(&what, patience, |view| !view.sync.members.contains(&gone)).await.map(drop)
}

/// All replicas' servers are down while their agents live: the primary goes on alone after it has said so, and the sync set
/// is rebuilt when they are back.
pub(super) async fn degraded_and_back(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let at = std::time::Instant::now();
    let loops = replicas.iter().map(|id| round.cluster.crash_loop(*id)).collect::<Result<Vec<_>>>()?;
    round.struck(primary, at);
    round.counts = false;
    let patience = Duration::from_millis(round.cluster.settings().sync.degrade_after_ms) + Duration::from_secs(10);
    let degraded = round.cluster.wait_until("Degraded", patience, |view| view.sync.mode == SyncMode::Degraded).await;
    let alone = round.writes_go_on(Duration::from_secs(20)).await;
    drop(loops);
    degraded?;
    alone?;
    round.unchanged().await?;
    let again = |view: &regent_core::view::ClusterView| view.sync.mode == SyncMode::Sync && !view.sync.members.is_empty();
    round.cluster.wait_until("Sync again", Duration::from_secs(45), again).await.map(drop)
}

/// The majority is gone: nobody is appointed, and the primary stops when its lease is over. Then they come back.
pub(super) async fn two_gone(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let mut at = None;
    for replica in &replicas {
        at.get_or_insert(round.cluster.stop_member(*replica)?.at);
    }
    round.struck(primary, at.unwrap_or(round.at));
    round.counts = false;
    let timeout = round.cluster.settings().quorum_timeout();
    // Until it is fenced, and what a loaded machine may take to notice.
    sleep(timeout + Duration::from_secs(1)).await;
    let silent = round.silence(Duration::from_secs(2)).await;
    let nobody = round.cluster.view_of(primary).await.map(|view| view.epoch);
    for replica in &replicas {
        round.cluster.start_member(*replica)?;
    }
    silent?;
    ensure!(nobody.unwrap_or(round.before.epoch) == round.before.epoch, "somebody was appointed without a majority");
    round.writes_go_on(round.cluster.patience()).await.map(drop)
}

/// A power cut of everything.
pub(super) async fn all_restarted(round: &mut Round<'_>) -> Result<()> {
    let primary = round.primary()?;
    let killed = round.cluster.power_cycle_all(Duration::from_millis(500))?;
    round.struck(primary, killed.first().map_or(round.at, |killed| killed.at));
    round.counts = false;
    round.writes_go_on(Duration::from_secs(60)).await.map(drop)
}
