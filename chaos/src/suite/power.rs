//! Power cuts, which lose all data that was not synced to disk. In these faults, replicas acknowledge a transaction as soon as it
//! is in their page cache (`Acknowledge::Memory`).
//!
//! A power cut kills the member, discards its unsynced data (`EXT4_IOC_SHUTDOWN`, without a journal flush), and gives the agent
//! a new boot ID.

use std::time::{Duration, Instant};

use anyhow::Result;
use regent_core::MemberId;
use tokio::time::sleep;

use super::Round;
use crate::cluster::Component;

/// Time for writes to resume after the start of the machine that has every acknowledged write.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// One replica loses power. The other keeps acknowledging, and the first rejoins without a reclone.
pub(super) async fn power_off_replica(round: &mut Round<'_>) -> Result<()> {
    let replicas = round.replicas()?;
    let replica = round.random_member(&replicas)?;
    cut_power(round, &[replica])?;
    round.wait_for_write(Duration::from_secs(20)).await?;
    start_members(round, &[replica])
}

/// The primary and a replica lose power. Writes that only these two had survive on the primary's disk.
pub(super) async fn power_off_primary_and_replica(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let replica = round.random_member(&replicas)?;
    cut_power(round, &[primary, replica])?;
    round.gap_in_stats = false;
    // Start the replica first, to check that its position is not trusted after the power cut.
    start_members(round, &[replica])?;
    sleep(Duration::from_secs(2)).await;
    start_members(round, &[primary])?;
    round.wait_for_write(RECOVERY_TIMEOUT).await.map(drop)
}

/// All machines lose power.
pub(super) async fn power_off_all_members(round: &mut Round<'_>) -> Result<()> {
    let all: Vec<MemberId> = round.cluster.members().iter().map(|member| member.id).collect();
    cut_power(round, &all)?;
    round.gap_in_stats = false;
    start_members(round, &all)?;
    round.wait_for_write(RECOVERY_TIMEOUT).await.map(drop)
}

/// One replica is suspended, so only the other acknowledges. That one loses power, and the primary stops. Both replicas then lack
/// acknowledged writes, so neither may be promoted until the primary is back.
pub(super) async fn power_off_acking_replica(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let acking = round.random_member(&replicas)?;
    let others: Vec<MemberId> = replicas.into_iter().filter(|id| *id != acking).collect();
    for other in &others {
        round.cluster.freeze(*other, Component::Server)?;
    }
    sleep(Duration::from_millis(700)).await;
    // Suspend the acknowledging replica's agent, so that it reports no position before the power cut. A failover could
    // legitimately proceed with that position.
    round.cluster.freeze(acking, Component::Agent)?;
    // Stop the primary before it enters degraded mode, in which it commits without waiting for replicas.
    round.cluster.stop_member(primary)?;
    cut_power(round, &[acking])?;
    round.gap_in_stats = false;
    for other in &others {
        round.cluster.thaw(*other, Component::Server)?;
    }
    start_members(round, &[acking])?;
    // Leave time for a wrongful promotion: longer than a server start, a lease and a failover take.
    sleep(Duration::from_secs(5)).await;
    let no_writes = round.ensure_no_writes(Duration::from_secs(3)).await;
    start_members(round, &[primary])?;
    no_writes?;
    round.wait_for_write(RECOVERY_TIMEOUT).await.map(drop)
}

fn cut_power(round: &mut Round<'_>, members: &[MemberId]) -> Result<()> {
    let at = Instant::now();
    round.cluster.cut_power(members)?;
    round.mark_fault(members[0], at);
    Ok(())
}

fn start_members(round: &Round<'_>, members: &[MemberId]) -> Result<()> {
    members.iter().try_for_each(|member| round.cluster.start_member(*member))
}
