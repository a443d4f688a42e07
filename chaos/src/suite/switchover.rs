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

/// The check for stale views ignores an agent that takes longer than this to reply. Such an agent may have timed out waiting for
/// the Raft leader, and returned its cached view.
const FRESH_VIEW_TIMEOUT: Duration = Duration::from_millis(500);

/// Switches over to a replica.
pub(super) async fn to_replica(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let to = round.random_member(&replicas)?;
    round.mark_fault(primary, Instant::now());
    switch_to(round, to).await
}

/// Switches over to a replica and back.
pub(super) async fn round_trip(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let to = round.random_member(&replicas)?;
    round.mark_fault(primary, Instant::now());
    switch_to(round, to).await?;
    // Switching back needs a target that has caught up.
    round.cluster.wait_healthy(Duration::from_secs(45)).await?;
    switch_to(round, primary).await
}

/// Switches over once while eight writers write continuously.
pub(super) async fn under_full_load(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    round.add_load(Load::saturated())?;
    sleep(Duration::from_secs(1)).await;
    round.mark_fault(primary, Instant::now());
    // Omit this downtime from the statistics: draining the backlog of eight writers makes it incomparable with single-writer
    // rounds.
    round.gap_in_stats = false;
    let to = round.random_member(&replicas)?;
    switch_to(round, to).await
}

async fn switch_to(round: &Round<'_>, to: MemberId) -> Result<()> {
    let before = round.cluster.view().await?.epoch;
    switch_over(round.cluster, Some(to)).await?;
    let view = round.cluster.wait_primary_after(before, round.cluster.failover_timeout()).await?;
    ensure!(view.primary == Some(to), "the switchover went to {:?} and not to {to}: {}", view.primary, view.status);
    ensure_no_stale_view(round.cluster, &view).await?;
    round.wait_for_write(Duration::from_secs(10)).await.map(drop)
}

/// Checks that no member shows an older state than `reported`, a view in which the new primary serves. Only members that name the
/// same Raft leader as `reported` are checked. A new leader may not have applied that state yet, and a member without a leader
/// returns its local state.
async fn ensure_no_stale_view(cluster: &Cluster, reported: &ClusterView) -> Result<()> {
    let fetch = |id: MemberId| async move {
        let started = Instant::now();
        let view = cluster.view_of(id).await.ok().filter(|_| started.elapsed() < FRESH_VIEW_TIMEOUT)?;
        (view.leader.is_some() && view.leader == reported.leader).then_some((id, view))
    };
    let fetches: Vec<_> = cluster.members().iter().map(|member| fetch(member.id)).collect();
    for (id, view) in join_all(fetches).await.into_iter().flatten() {
        let is_older = view.epoch < reported.epoch || (view.epoch == reported.epoch && view.phase == Some(Phase::Appointed));
        ensure!(!is_older, "{} was reported as serving, but then {id} shows {} as {:?}", reported.epoch, view.epoch, view.phase);
    }
    Ok(())
}
