//! Power cuts, of machines whose replicas acknowledge from memory: what was not synced is gone.

use std::time::{Duration, Instant};

use anyhow::Result;
use regent_core::MemberId;
use tokio::time::sleep;

use super::Round;
use crate::cluster::Part;

/// For writes to come back when the machine that knows them all has started.
const BACK: Duration = Duration::from_secs(90);

/// One replica: writes go on by the other, and it comes back without a copy.
pub(super) async fn replica(round: &mut Round<'_>) -> Result<()> {
    let replicas = round.replicas()?;
    let replica = round.any(&replicas)?;
    cut(round, &[replica])?;
    round.writes_go_on(Duration::from_secs(20)).await?;
    start(round, &[replica])
}

/// The primary and a replica: what only these two had is on the primary's disk.
pub(super) async fn primary_and_replica(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let replica = round.any(&replicas)?;
    cut(round, &[primary, replica])?;
    round.counts = false;
    // The replica first: it must not be believed.
    start(round, &[replica])?;
    sleep(Duration::from_secs(2)).await;
    start(round, &[primary])?;
    round.writes_go_on(BACK).await.map(drop)
}

/// All machines.
pub(super) async fn all(round: &mut Round<'_>) -> Result<()> {
    let all: Vec<MemberId> = round.cluster.members().iter().map(|member| member.id).collect();
    cut(round, &all)?;
    round.counts = false;
    start(round, &all)?;
    round.writes_go_on(BACK).await.map(drop)
}

/// One replica stands still, so that the other alone acknowledges; that one loses its memory, and the primary is gone. Nobody may take
/// over until the primary is back: both replicas lack what clients were told.
pub(super) async fn only_copy(round: &mut Round<'_>) -> Result<()> {
    let (primary, replicas) = (round.primary()?, round.replicas()?);
    let alone = round.any(&replicas)?;
    let others: Vec<MemberId> = replicas.into_iter().filter(|id| *id != alone).collect();
    for other in &others {
        round.cluster.freeze(*other, Part::Server)?;
    }
    sleep(Duration::from_millis(700)).await;
    // What it answered before its cut would count, and rightly so.
    round.cluster.freeze(alone, Part::Agent)?;
    // Before it gives up waiting for replicas, and writes alone.
    round.cluster.stop_member(primary)?;
    cut(round, &[alone])?;
    round.counts = false;
    for other in &others {
        round.cluster.thaw(*other, Part::Server)?;
    }
    start(round, &[alone])?;
    // A server, a lease and a failover take less.
    sleep(Duration::from_secs(5)).await;
    let silent = round.silence(Duration::from_secs(3)).await;
    start(round, &[primary])?;
    silent?;
    round.writes_go_on(BACK).await.map(drop)
}

fn cut(round: &mut Round<'_>, members: &[MemberId]) -> Result<()> {
    let at = Instant::now();
    round.cluster.cut_power(members)?;
    round.struck(members[0], at);
    Ok(())
}

fn start(round: &Round<'_>, members: &[MemberId]) -> Result<()> {
    members.iter().try_for_each(|member| round.cluster.start_member(*member))
}
