//! Planned changes of primary, under load.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use regent_core::MemberId;
use regent_core::state::Phase;
use regent_core::view::ClusterView;
use tokio::time::sleep;

use super::Round;
use super::control::switch_over;
use crate::cluster::Cluster;
use crate::workload::Load;

/// An agent that takes longer may have given up asking, and tells what it remembers.
const ASKED: Duration = Duration::from_millis(500);

/// To a replica.
pub(super) async fn once(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let to = round.any(&replicas)?;
    round.struck(primary, Instant::now());
    hand_over(round, to).await
}

/// To a replica and back.
pub(super) async fn there_and_back(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let to = round.any(&replicas)?;
    round.struck(primary, Instant::now());
    hand_over(round, to).await?;
    // The way back needs a target that has caught up.
    round.cluster.wait_healthy(Duration::from_secs(45)).await?;
    hand_over(round, primary).await
}

/// Once, with eight writers without pause.
pub(super) async fn saturated(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    round.load(Load::saturated())?;
    sleep(Duration::from_secs(1)).await;
    round.struck(primary, Instant::now());
    // A backlog of eight writers is drained first: reported apart, as the other gaps are of one writer.
    round.counts = false;
    let to = round.any(&replicas)?;
    hand_over(round, to).await
}

async fn hand_over(round: &Round<'_>, to: MemberId) -> Result<()> {
    let before = round.cluster.view().await?.epoch;
    switch_over(round.cluster, Some(to)).await?;
    let view = round.cluster.wait_served_after(before, round.cluster.patience()).await?;
    ensure!(view.primary == Some(to), "the switchover went to {:?} and not to {to}: {}", view.primary, view.status);
    is_seen_by_all(round.cluster, &view).await?;
    round.writes_go_on(Duration::from_secs(10)).await.map(drop)
}

/// What was `told` to be served is seen by whoever looks next, at any member that still reaches the same leader. One that is new may not
/// have applied it yet, and a member without any tells what it knows itself.
async fn is_seen_by_all(cluster: &Cluster, told: &ClusterView) -> Result<()> {
    let look = |id: MemberId| async move {
        let asked = Instant::now();
        let seen = cluster.view_of(id).await.ok().filter(|_| asked.elapsed() < ASKED)?;
        (seen.leader.is_some() && seen.leader == told.leader).then_some((id, seen))
    };
    let looks: Vec<_> = cluster.members().iter().map(|member| look(member.id)).collect();
    for (id, seen) in join_all(looks).await.into_iter().flatten() {
        let is_older = seen.epoch < told.epoch || (seen.epoch == told.epoch && seen.phase == Some(Phase::Appointed));
        ensure!(!is_older, "{} was told to be served, and then {id} shows {} as {:?}", told.epoch, seen.epoch, seen.phase);
    }
    Ok(())
}
