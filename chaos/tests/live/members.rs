//! Membership changes on real servers under load: no acknowledged write is lost.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use regent_chaos::cluster::{Cluster, Profile};
use regent_chaos::record::WriteLog;
use regent_chaos::suite::{recover, remove_member};
use regent_chaos::workload::{Load, TABLE_TIMEOUT, Targets, Workload, prepare_table, verify};
use regent_core::MemberId;
use regent_core::state::{Phase, SyncMode};
use regent_core::view::ClusterView;

use crate::scenario;

/// Time for a membership change, including a clone.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);
/// How long clients write before and after each step.
const WRITE_PERIOD: Duration = Duration::from_secs(2);

/// Whether exactly these members exist, all vote, and each is the primary or a synchronous replica.
fn has_healthy_members(view: &ClusterView, ids: &[u64]) -> bool {
    let members: Vec<u64> = view.members.iter().map(|member| member.id.0).collect();
    let voters = view.members.iter().all(|member| member.standing.is_empty());
    let serves = view.phase == Some(Phase::Serving) && view.sync.mode == SyncMode::Sync;
    members == ids && voters && serves && view.sync.members.len() + 1 == ids.len()
}

/// Simulates a lost volume: removes the member's Raft directory and data.
fn wipe(base: &Path, name: &str) -> Result<()> {
    for dir in ["agent", "db"] {
        for entry in fs::read_dir(base.join(name).join(dir))?.flatten() {
            let path = entry.path();
            if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }
                .with_context(|| format!("remove {}", path.display()))?;
        }
    }
    Ok(())
}

async fn change_membership(cluster: &Cluster, write_log: Arc<WriteLog>) -> Result<()> {
    // Two members bootstrap the cluster, and the third joins.
    cluster.wait_until("three members", CHANGE_TIMEOUT, |view| has_healthy_members(view, &[1, 2, 3])).await?;
    let targets = Arc::new(Targets::of(cluster)?);
    prepare_table(&targets, TABLE_TIMEOUT).await?;
    let workload = Workload::start(&targets, &write_log, Load::light())?;
    tokio::time::sleep(WRITE_PERIOD).await;

    let primary = cluster.primary().await?;
    let lost = (1..=3).map(MemberId).find(|id| *id != primary).context("a replica")?;
    cluster.stop_member(lost)?;
    wipe(cluster.base_dir(), &cluster.member(lost)?.name)?;
    let before = write_log.totals().acked;
    let started = Instant::now();
    cluster.start_member(lost)?;
    let ids: Vec<u64> = (1..=4).filter(|id| *id != lost.0).collect();
    let view = cluster
        .wait_until(&format!("{lost} to be replaced by m4"), CHANGE_TIMEOUT, |view| has_healthy_members(view, &ids))
        .await?;
    let elapsed = started.elapsed();
    let name = view.members.iter().find(|member| member.id == MemberId(4)).map(|member| member.name.clone());
    ensure!(name.as_deref() == Some(cluster.member(lost)?.name.as_str()), "m4 is {name:?}");
    tokio::time::sleep(WRITE_PERIOD).await;
    ensure!(write_log.totals().acked > before, "no client could write while a member was replaced");
    workload.stop().await?;
    for rows in verify(&targets, &write_log, &[1, 2, 3], 0, Duration::from_secs(120)).await? {
        rows.ensure_intact()?;
    }
    recover_from_quorum_loss(cluster, &targets, &write_log).await?;
    scale_to_one(cluster, &targets, &write_log).await?;
    println!("{} writes acknowledged, 0 lost; replaced in {:.1} s", write_log.totals().acked, elapsed.as_secs_f64());
    Ok(())
}

/// Both replicas lose their volumes, so quorum is lost. The primary recovers with all acknowledged writes, and the others join as
/// new members.
async fn recover_from_quorum_loss(cluster: &Cluster, targets: &Arc<Targets>, write_log: &Arc<WriteLog>) -> Result<()> {
    let primary = cluster.primary().await?;
    let view = cluster.view().await?;
    let generation = view.generation;
    let lost: Vec<MemberId> = view.members.iter().map(|member| member.id).filter(|id| *id != primary).collect();
    let survivor = view.members.iter().find(|member| member.id == primary).context("the primary")?.name.clone();
    let wiped: Vec<MemberId> =
        cluster.members().iter().filter(|member| member.name != survivor).map(|member| member.id).collect();
    ensure!(recover(cluster, primary, &lost).await.is_err(), "recovery removed reachable members");
    for id in &wiped {
        cluster.stop_member(*id)?;
        wipe(cluster.base_dir(), &cluster.member(*id)?.name)?;
    }
    let before = write_log.totals().acked;
    recover(cluster, primary, &lost).await?;
    let serves = |view: &ClusterView| view.phase == Some(Phase::Serving) && view.sync.mode == SyncMode::Degraded;
    let recovered = |view: &ClusterView| view.generation > generation && serves(view);
    cluster.wait_until("the survivor to serve alone", CHANGE_TIMEOUT, recovered).await?;
    let workload = Workload::start(targets, write_log, Load::light())?;
    tokio::time::sleep(WRITE_PERIOD).await;
    let acked_degraded = write_log.totals().acked;
    ensure!(acked_degraded > before, "the survivor acknowledges nothing");
    for id in &wiped {
        cluster.start_member(*id)?;
    }
    let rejoined =
        |view: &ClusterView| view.members.len() == 3 && view.sync.members.len() == 2 && view.sync.mode == SyncMode::Sync;
    cluster.wait_until("three members after the loss of two", CHANGE_TIMEOUT, rejoined).await?;
    tokio::time::sleep(WRITE_PERIOD).await;
    workload.stop().await?;
    ensure!(write_log.totals().acked > acked_degraded, "no client can write once new members have joined");
    for rows in verify(targets, write_log, &[1, 2, 3], 0, Duration::from_secs(120)).await? {
        rows.ensure_intact()?;
    }
    Ok(())
}

/// Removes all replicas at once, as when a StatefulSet is scaled to one. They leave one by one, and the last member has quorum.
async fn scale_to_one(cluster: &Cluster, targets: &Arc<Targets>, write_log: &Arc<WriteLog>) -> Result<()> {
    let primary = cluster.primary().await?;
    let view = cluster.view().await?;
    let workload = Workload::start(targets, write_log, Load::light())?;
    let others = view.members.iter().map(|member| member.id).filter(|id| *id != primary);
    try_join_all(others.map(|id| remove_member(cluster, id))).await?;
    let is_single = |view: &ClusterView| view.members.len() == 1 && view.phase == Some(Phase::Serving);
    cluster.wait_until(&format!("{primary} to be alone"), CHANGE_TIMEOUT, is_single).await?;
    let before = write_log.totals().acked;
    tokio::time::sleep(WRITE_PERIOD).await;
    ensure!(write_log.totals().acked > before, "no client can write once {primary} is alone");
    workload.stop().await
}

#[test]
fn a_member_joins_and_a_wiped_one_is_replaced_while_clients_write() {
    let cluster = |engine| Cluster::builder(engine).profile(Profile::Default).last_member_joins(true);
    scenario::on_each_engine("live members", cluster, scenario::with_write_log(change_membership));
}
