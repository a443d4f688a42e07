//! Members that come and go, on real servers, while clients write: nothing acknowledged is lost.

#[path = "live/common.rs"]
mod common;
#[path = "live/scene.rs"]
mod scene;

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use regent_chaos::cluster::{Cluster, Profile};
use regent_chaos::record::Record;
use regent_chaos::suite::{recover, remove};
use regent_chaos::workload::{FIRST_TABLE, Load, Targets, Workload, prepare_table, verify};
use regent_core::MemberId;
use regent_core::state::{Phase, SyncMode};
use regent_core::view::ClusterView;

/// For a change of the members, with a copy of the data in it.
const CHANGED: Duration = Duration::from_secs(90);
/// For clients to write before and after each step.
const WRITES: Duration = Duration::from_secs(2);

/// So many full members with exactly these ids, all of whose databases are the primary or in the sync set.
fn whole(view: &ClusterView, ids: &[u64]) -> bool {
    let members: Vec<u64> = view.members.iter().map(|member| member.id.0).collect();
    let voters = view.members.iter().all(|member| member.standing.is_empty());
    let serves = view.phase == Some(Phase::Serving) && view.sync.mode == SyncMode::Sync;
    members == ids && voters && serves && view.sync.members.len() + 1 == ids.len()
}

/// As a lost volume leaves them: no Raft directory, no data.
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

async fn members_come_and_go(cluster: &Cluster, record: Arc<Record>) -> Result<()> {
    // Two found the cluster, the third joins.
    cluster.wait_until("three members", CHANGED, |view| whole(view, &[1, 2, 3])).await?;
    let targets = Arc::new(Targets::of(cluster)?);
    prepare_table(&targets, FIRST_TABLE).await?;
    let workload = Workload::start(&targets, &record, Load::light())?;
    tokio::time::sleep(WRITES).await;

    let primary = cluster.primary().await?;
    let lost = (1..=3).map(MemberId).find(|id| *id != primary).context("a replica")?;
    cluster.stop_member(lost)?;
    wipe(cluster.base(), &cluster.member(lost)?.name)?;
    let before = record.totals().acked;
    let at = Instant::now();
    cluster.start_member(lost)?;
    let ids: Vec<u64> = (1..=4).filter(|id| *id != lost.0).collect();
    let view = cluster.wait_until(&format!("{lost} to be replaced by m4"), CHANGED, |view| whole(view, &ids)).await?;
    let replaced = at.elapsed();
    let name = view.members.iter().find(|member| member.id == MemberId(4)).map(|member| member.name.clone());
    ensure!(name.as_deref() == Some(cluster.member(lost)?.name.as_str()), "m4 is {name:?}");
    tokio::time::sleep(WRITES).await;
    ensure!(record.totals().acked > before, "nobody could write while a member was replaced");
    workload.stop().await?;
    for one in verify(&targets, &record, &[1, 2, 3], 0, Duration::from_secs(120)).await? {
        one.ensure_intact()?;
    }
    two_volumes_are_lost(cluster, &targets, &record).await?;
    leave_at_once(cluster, &targets, &record).await?;
    println!("{} writes acknowledged, 0 lost; replaced in {:.1} s", record.totals().acked, replaced.as_secs_f64());
    Ok(())
}

/// The volumes of both replicas are gone, and with them the majority: the primary goes on with what it holds, all that was
/// acknowledged, and the others come back as new members.
async fn two_volumes_are_lost(cluster: &Cluster, targets: &Arc<Targets>, record: &Arc<Record>) -> Result<()> {
    let primary = cluster.primary().await?;
    let view = cluster.view().await?;
    let generation = view.generation;
    let lost: Vec<MemberId> = view.members.iter().map(|member| member.id).filter(|id| *id != primary).collect();
    let left = view.members.iter().find(|member| member.id == primary).context("the primary")?.name.clone();
    let gone: Vec<MemberId> = cluster.members().iter().filter(|member| member.name != left).map(|member| member.id).collect();
    ensure!(recover(cluster, primary, &lost).await.is_err(), "members that answer were given up");
    for id in &gone {
        cluster.stop_member(*id)?;
        wipe(cluster.base(), &cluster.member(*id)?.name)?;
    }
    let before = record.totals().acked;
    recover(cluster, primary, &lost).await?;
    let serves = |view: &ClusterView| view.phase == Some(Phase::Serving) && view.sync.mode == SyncMode::Degraded;
    let alone = |view: &ClusterView| view.generation > generation && serves(view);
    cluster.wait_until("the survivor to serve alone", CHANGED, alone).await?;
    let workload = Workload::start(targets, record, Load::light())?;
    tokio::time::sleep(WRITES).await;
    let written_alone = record.totals().acked;
    ensure!(written_alone > before, "the survivor acknowledges nothing");
    for id in &gone {
        cluster.start_member(*id)?;
    }
    let whole_again =
        |view: &ClusterView| view.members.len() == 3 && view.sync.members.len() == 2 && view.sync.mode == SyncMode::Sync;
    cluster.wait_until("three members after the loss of two", CHANGED, whole_again).await?;
    tokio::time::sleep(WRITES).await;
    workload.stop().await?;
    ensure!(record.totals().acked > written_alone, "nobody can write once new members have joined");
    for one in verify(targets, record, &[1, 2, 3], 0, Duration::from_secs(120)).await? {
        one.ensure_intact()?;
    }
    Ok(())
}

/// All replicas are taken out at the same moment, as a StatefulSet does that is scaled to one: they go one after the other, and the
/// last member is a majority by itself.
async fn leave_at_once(cluster: &Cluster, targets: &Arc<Targets>, record: &Arc<Record>) -> Result<()> {
    let primary = cluster.primary().await?;
    let view = cluster.view().await?;
    let workload = Workload::start(targets, record, Load::light())?;
    let others = view.members.iter().map(|member| member.id).filter(|id| *id != primary);
    try_join_all(others.map(|id| remove(cluster, id))).await?;
    let alone = |view: &ClusterView| view.members.len() == 1 && view.phase == Some(Phase::Serving);
    cluster.wait_until(&format!("{primary} to be alone"), CHANGED, alone).await?;
    let before = record.totals().acked;
    tokio::time::sleep(WRITES).await;
    ensure!(record.totals().acked > before, "nobody can write once {primary} is alone");
    workload.stop().await
}

#[test]
fn a_member_joins_and_a_wiped_one_is_replaced_while_clients_write() {
    let cluster = |engine| Cluster::builder(engine).profile(Profile::Default).joining(true);
    scene::on_each_engine("live members", cluster, scene::recorded(members_come_and_go));
}
