//! The standby cluster scenario: site `b` replicates from site `a` and is promoted, and `a` becomes its standby.
//!
//! ```text
//!   a is active, b standby ─► primaries of a and members of b are killed in turn ─► cutover to b, a becomes standby
//!     ─► check all rows ─► b is lost, a is promoted ─► b returns as standby ─► the same with the roles swapped
//!     ─► each site takes writes while the other is down; the last to return stops ─► planned cutover back
//!     ─► a is restored to an earlier point in time, and b is recloned
//! ```

mod pitr;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use regent_core::message::Role;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{EngineKind, Epoch, MemberId, Reason};
use serde_json::json;

use super::ledger::ROW_COUNTS_QUERY;
use super::migration::{Writers, check_rows, count_clones, edit_configs, output_text, regentctl};
use super::postgres;
use super::snapshot::Connector;
use crate::cluster::Cluster;
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::verdict::{Verdict, worst_result};
use pitr::restore_active_site;

/// Time for all members of a cluster to be cloned, or to become healthy again.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(180);
/// Longest write outage that a planned cutover may cause. On an idle machine it takes a tenth of this.
const MAX_WRITE_OUTAGE: Duration = Duration::from_secs(10);
/// When a site is lost, only the writes sent within this time before the loss may be missing.
const LOSS_WINDOW: Duration = Duration::from_secs(3);

/// Options of `regent-chaos second-site`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Options of both clusters.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Number of times to kill the first site's primary.
    #[arg(long, default_value_t = 2)]
    pub kills: u32,
    /// Run only this stage after the kills.
    #[arg(long, value_enum)]
    pub only: Option<Stage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Stage {
    /// Planned cutover: the sites swap roles.
    Change,
    /// The active site is lost, and returns. Then the other one is, while it is paused.
    Loss,
    /// Split brain: each site takes writes while the other is down.
    Meeting,
    /// The active site is restored to an earlier point in time.
    Restore,
}

pub async fn run(options: &Options) -> Result<Verdict> {
    let first = options.cluster.builder()?.manual_start(true).start().await.context("prepare the first site")?;
    let second =
        options.cluster.builder()?.manual_start(true).second_site_of(&first).start().await.context("prepare the second site")?;
    let result = run_steps(&first, &second, options).await;
    if result.is_err() {
        eprintln!("{}", second.log_tails(40));
    }
    let shutdown = second.shut_down().await;
    first.finish_scenario(worst_result(result, shutdown)).await
}

async fn run_steps(first: &Cluster, second: &Cluster, options: &Options) -> Result<()> {
    let started = Instant::now();
    let log = |text: &str| println!("{:5.1} s  {text}", started.elapsed().as_secs_f64());
    let password_file = first.base_dir().join("root-password");
    std::fs::write(&password_file, postgres::PASSWORD)?;
    for cluster in [first, second] {
        edit_configs(cluster, |settings| {
            if !settings["database"].is_null() {
                settings["database"]["root_password_file"] = json!(password_file);
            }
        })?;
    }
    start_all_members(first)?;
    first.wait_healthy(HEALTH_TIMEOUT).await.context("the first site")?;
    let db = Connector::application(first, router_ports(first)[0]);
    db.query("CREATE TABLE moved (writer int, number int)").await.context("create a table")?;
    log("the first site serves");

    set_source(second, first)?;
    start_all_members(second)?;
    let writers = Writers::start(first, &[router_ports(first), router_ports(second)].concat());
    second
        .wait_until("the second site follows", HEALTH_TIMEOUT, |view| {
            is_replicating_standby(view, second.database_members().count())
        })
        .await?;
    log("the second site follows it, and accepts no writes");
    ensure!(
        Connector::application(second, second.members()[0].ports.database)
            .query("INSERT INTO moved VALUES (0, 0)")
            .await
            .is_err()
    );
    for args in [&["switchover", "--yes"][..], &["failover", "--allow-data-loss", "--yes"]] {
        let refused = regentctl(second, args)?;
        ensure!(
            !refused.status.success() && output_text(&refused).contains("regentctl cutover"),
            "{args:?}: {}",
            output_text(&refused)
        );
    }
    // Configure the reverse direction and restart the agents, so that the first site can become a standby later.
    set_source(first, second)?;
    for member in first.members() {
        first.kill_agent(member.id)?;
    }
    first.wait_healthy(HEALTH_TIMEOUT).await?;

    let clones = count_clones(second);
    for number in 0..options.kills {
        let (view, primary) = (first.view().await?, first.primary().await?);
        first.kill_server(primary)?;
        first.wait_primary_after(view.epoch, HEALTH_TIMEOUT).await?;
        let other = second.members()[number as usize % second.members().len()].id;
        second.kill_member(other, Duration::from_secs(1))?;
        writers.wait_progress().await?;
        first.wait_healthy(HEALTH_TIMEOUT).await?;
        second
            .wait_until("the second site keeps replicating", HEALTH_TIMEOUT, |view| {
                is_replicating_standby(view, second.database_members().count())
            })
            .await?;
        log(&format!("{primary} and {other} of the second site were killed: both sites recovered"));
    }
    ensure!(count_clones(second) == clones, "a member of the second site was recloned");

    match options.only {
        Some(Stage::Change) => {
            swap_roles(second, first, writers, &log).await?;
            stop_standby(second, first, &log).await
        }
        Some(Stage::Loss) => {
            writers.stop().await?;
            lose_site(second, first, &log).await?;
            retry_regentctl(second, "pause", &["pause"]).await?;
            lose_site(first, second, &log).await
        }
        Some(Stage::Meeting) => {
            writers.stop().await?;
            check_split_brain(second, first, &log).await?;
            start_together(second, first, &log).await?;
            fence_before_promotion(first, second, &log).await
        }
        Some(Stage::Restore) => {
            writers.stop().await?;
            restore_active_site(first, second, &log).await
        }
        None => {
            swap_roles(second, first, writers, &log).await?;
            lose_site(first, second, &log).await?;
            lose_site(second, first, &log).await?;
            check_split_brain(first, second, &log).await?;
            let writers = restart_writers(second, first).await?;
            swap_roles(first, second, writers, &log).await?;
            restore_active_site(first, second, &log).await
        }
    }
}

fn router_ports(cluster: &Cluster) -> Vec<u16> {
    cluster.database_members().map(|member| member.ports.read_write).collect()
}

/// Empties the table on `active`, and starts writers that count from 1 again.
async fn restart_writers(active: &Cluster, standby: &Cluster) -> Result<Writers> {
    Connector::application(active, router_ports(active)[0]).query("TRUNCATE TABLE moved").await?;
    let writers = Writers::start(active, &[router_ports(active), router_ports(standby)].concat());
    writers.wait_progress().await?;
    Ok(writers)
}

/// Planned cutover from `old` to `new`. `old` becomes the standby.
async fn swap_roles(new: &Cluster, old: &Cluster, writers: Writers, log: &impl Fn(&str)) -> Result<()> {
    writers.take_longest_outage();
    retry_regentctl(new, "take-over", &["take-over", "--yes"]).await?;
    writers.wait_progress().await.context("at the other site")?;
    let gap = writers.take_longest_outage();
    new.wait_healthy(HEALTH_TIMEOUT).await?;
    old.wait_until("the site that served follows", HEALTH_TIMEOUT, |view| {
        is_replicating_standby(view, old.database_members().count())
    })
    .await?;
    log(&format!("the sites have swapped roles; no writer waited longer than {:.2} s", gap.as_secs_f64()));
    let ledger = writers.stop().await?;
    log(&check_rows(&Connector::application(new, router_ports(new)[0]), &ledger).await?);
    ensure_in_time!(gap < MAX_WRITE_OUTAGE, "no client could write for {gap:?}");
    Ok(())
}

/// The active site warns while its standby is down.
async fn stop_standby(active: &Cluster, standby: &Cluster, log: &impl Fn(&str)) -> Result<()> {
    let warns = |view: &ClusterView| view.members.iter().any(|member| member.warning_of(&[Reason::SiteNotReplicating]).is_some());
    stop_all_members(standby)?;
    active.wait_until("the active site warns of its standby", HEALTH_TIMEOUT, warns).await?;
    start_all_members(standby)?;
    active.wait_until("the warning has ended", HEALTH_TIMEOUT, |view| !warns(view)).await?;
    log("the active site warned while its standby was down");
    Ok(())
}

/// Kills the active site `old` and promotes `new`. `old` then returns as the standby.
async fn lose_site(new: &Cluster, old: &Cluster, log: &impl Fn(&str)) -> Result<()> {
    let writers = restart_writers(old, new).await?;
    let refused = regentctl(new, &["take-over", "--lost", "--yes"])?;
    ensure!(!refused.status.success(), "a reachable site was abandoned: {}", output_text(&refused));
    // Keep writing until some rows are older than the loss window, or the row check below could never fail.
    tokio::time::sleep(2 * LOSS_WINDOW).await;
    let epoch = old.view().await?.epoch;
    let unreplicated_since = Instant::now() - LOSS_WINDOW;
    stop_all_members(old)?;
    let lost_at = Instant::now();
    retry_regentctl(new, "take-over --lost", &["take-over", "--lost", "--yes"]).await?;
    writers.wait_progress().await.context("at the first site")?;
    log(&format!("the site that served was lost, and the other one serves after {:.1} s", lost_at.elapsed().as_secs_f64()));
    let repairs = repair_counts(old)?;
    start_all_members(old)?;
    rejoin_as_standby(old, epoch, &repairs, log).await?;
    new.wait_healthy(HEALTH_TIMEOUT).await?;
    let ledger = writers.stop().await?;
    let db = Connector::application(new, router_ports(new)[0]);
    let lost = ledger.check(&db.query(ROW_COUNTS_QUERY).await?, Some(unreplicated_since..lost_at))?;
    log(&format!(
        "the lost site rejoined as standby: {lost} of {} acknowledged rows were lost with it",
        ledger.acknowledged.len()
    ));
    wait_same_rows(new, old).await
}

/// Waits until the lost site `old` is fenced, and reclones its diverged members. `epoch` and `repairs` are from before its return.
async fn rejoin_as_standby(old: &Cluster, epoch: Epoch, repairs: &BTreeMap<MemberId, usize>, log: &impl Fn(&str)) -> Result<()> {
    let diverged = |member: &&MemberView| member.why_not.contains("regentctl reclone");
    let is_settled = |view: &ClusterView| {
        is_replicating_standby(view, old.database_members().count() - view.members.iter().filter(diverged).count())
    };
    let view = old.wait_until("each member of the lost site follows, or keeps its data", HEALTH_TIMEOUT, is_settled).await?;
    check_no_promotion_since(&view, epoch)?;
    ensure!(repair_counts(old)? == *repairs, "unreplicated writes were discarded without a command");
    for member in view.members.iter().filter(diverged) {
        let reclone = regentctl(old, &["reinit", &member.id.to_string(), "--force", "--yes"])?;
        ensure!(reclone.status.success(), "regentctl reclone {}: {}", member.id, output_text(&reclone));
        log(&format!("{} kept its unreplicated writes until `regentctl reclone`", member.id));
    }
    let follows = |view: &ClusterView| is_replicating_standby(view, old.database_members().count());
    old.wait_until("the lost site follows", HEALTH_TIMEOUT, follows).await.map(drop)
}

/// How often each member has been recloned or rewound.
fn repair_counts(cluster: &Cluster) -> Result<BTreeMap<MemberId, usize>> {
    let count = |id: MemberId| {
        let log = std::fs::read(cluster.log_file(&format!("{id}-agent")))?;
        let log = String::from_utf8_lossy(&log);
        Ok((id, log.matches("Replaced the data directory with the clone").count() + log.matches("Rewinding the data").count()))
    };
    cluster.database_members().map(|member| count(member.id)).collect()
}

/// A site that returns while the other one serves must become the standby without accepting a write.
fn check_no_promotion_since(view: &ClusterView, epoch: Epoch) -> Result<()> {
    let promoted = view.history.iter().find(|entry| entry.epoch > epoch && !entry.member.is_source());
    ensure!(promoted.is_none(), "the returning site promoted a member: {promoted:?}");
    Ok(())
}

/// Waits until every member of `standby` has the same rows as `active`.
async fn wait_same_rows(active: &Cluster, standby: &Cluster) -> Result<()> {
    let sum = "SELECT writer, count(*), sum(number) FROM moved GROUP BY writer ORDER BY writer";
    let (db, deadline) = (Connector::application(active, router_ports(active)[0]), Instant::now() + HEALTH_TIMEOUT);
    for member in standby.database_members() {
        let replica = Connector::application(standby, member.ports.database);
        while replica.query(sum).await.ok() != Some(db.query(sum).await?) {
            ensure!(Instant::now() < deadline, "the two sites hold different rows: see {}", member.id);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    Ok(())
}

/// Causes a split brain: promotes `standby` and writes to it while `active` is down, then restarts `active` and writes to it
/// while `standby` is down. When `standby` returns, it must refuse writes and keep its data until an operator reclones it.
async fn check_split_brain(standby: &Cluster, active: &Cluster, log: &impl Fn(&str)) -> Result<()> {
    stop_all_members(active)?;
    retry_regentctl(standby, "take-over --lost", &["take-over", "--lost", "--yes"]).await?;
    insert_row(standby, 1001).await?;
    let epoch = standby.view().await?.epoch;
    stop_all_members(standby)?;
    start_all_members(active)?;
    active.wait_healthy(HEALTH_TIMEOUT).await.context("the abandoned site, in isolation")?;
    insert_row(active, 1002).await?;
    let clones = count_clones(standby);
    start_all_members(standby)?;
    let all_diverged = |view: &ClusterView| {
        let diverged = view.members.iter().filter(|member| member.why_not.contains("regentctl reclone")).count();
        view.primary.is_some_and(MemberId::is_source) && diverged >= standby.database_members().count()
    };
    let view =
        standby.wait_until("the last site to return blocks writes and keeps its data", HEALTH_TIMEOUT, all_diverged).await?;
    check_no_promotion_since(&view, epoch)?;
    ensure!(count_clones(standby) == clones, "the users' writes on that site were discarded");
    log("split brain: the last site to return blocks writes and keeps its data");
    for member in standby.database_members() {
        let reclone = regentctl(standby, &["reinit", &member.id.to_string(), "--force", "--yes"])?;
        ensure!(reclone.status.success(), "regentctl reclone {}: {}", member.id, output_text(&reclone));
    }
    standby
        .wait_until("the site replicates after the operator's command", HEALTH_TIMEOUT, |view| {
            is_replicating_standby(view, standby.database_members().count())
        })
        .await?;
    let rows = Connector::application(active, router_ports(active)[0])
        .query("SELECT DISTINCT writer FROM moved WHERE writer > 1000")
        .await?;
    ensure!(rows == ["1002"], "the surviving site has {rows:?}");
    log("the site is a standby again, as the operator requested");
    Ok(())
}

/// Both sites are down after `new` was promoted, and start at the same moment. Only `new` may accept writes.
async fn start_together(new: &Cluster, old: &Cluster, log: &impl Fn(&str)) -> Result<()> {
    let epoch = old.view().await?.epoch;
    stop_all_members(old)?;
    retry_regentctl(new, "take-over --lost", &["take-over", "--lost", "--yes"]).await?;
    insert_row(new, 1003).await?;
    stop_all_members(new)?;
    let repairs = repair_counts(old)?;
    start_all_members(new)?;
    start_all_members(old)?;
    rejoin_as_standby(old, epoch, &repairs, log).await?;
    new.wait_healthy(HEALTH_TIMEOUT).await?;
    log("both sites started together, and only the survivor accepts writes");
    Ok(())
}

/// The lost site `old` has no `source`, so it gets a primary while the restarted survivor `new` has none yet.
async fn fence_before_promotion(new: &Cluster, old: &Cluster, log: &impl Fn(&str)) -> Result<()> {
    stop_all_members(old)?;
    edit_configs(old, |settings| settings["move_in"] = json!(null))?;
    retry_regentctl(new, "take-over --lost", &["take-over", "--lost", "--yes"]).await?;
    new.wait_healthy(HEALTH_TIMEOUT).await?;
    retry_regentctl(new, "pause", &["pause"]).await?;
    stop_all_members(new)?;
    start_all_members(new)?;
    new.wait_until("the survivor has a Raft leader", HEALTH_TIMEOUT, |view| view.leader.is_some()).await?;
    let epoch = new.view().await?.epoch;
    start_all_members(old)?;
    old.wait_healthy(HEALTH_TIMEOUT).await?;
    // Longer than an agent needs to see that primary.
    tokio::time::sleep(LOSS_WINDOW).await;
    retry_regentctl(new, "resume", &["resume"]).await?;
    let serves = |view: &ClusterView| view.epoch > epoch && view.members.iter().any(|member| member.writable);
    new.wait_until("the survivor accepts writes", HEALTH_TIMEOUT, serves).await?;
    ensure!(old.view().await?.primary.is_some_and(MemberId::is_source), "both sites had a primary");
    log("the survivor fenced the lost site before it accepted writes");
    Ok(())
}

/// Inserts one row for `writer` through a router. Retries on errors, because the router may not know the primary yet. A retry can
/// duplicate the row, which is harmless here.
async fn insert_row(cluster: &Cluster, writer: u32) -> Result<()> {
    let (db, deadline) = (Connector::application(cluster, router_ports(cluster)[0]), Instant::now() + MAX_WRITE_OUTAGE);
    let insert = format!("INSERT INTO moved VALUES ({writer}, 1)");
    while let Err(error) = db.query(&insert).await {
        ensure_in_time!(Instant::now() < deadline, "write to the site that is left: {error:#}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Configures `source` as the site from which `cluster` replicates.
fn set_source(cluster: &Cluster, source: &Cluster) -> Result<()> {
    let api: Vec<String> = source.members().iter().map(|member| member.api_address()).collect();
    let login = if source.engine() == EngineKind::Postgres { "postgres" } else { "root" };
    let secret_dir = if cluster.members()[0].id < source.members()[0].id { cluster.base_dir() } else { source.base_dir() };
    let move_in = json!({
        "site": { "api": api, "token_file": source.token_file(), "ca_file": source.tls_dir().join("ca.pem") },
        "login": login, "password_file": secret_dir.join("root-password"),
    });
    edit_configs(cluster, |settings| settings["move_in"] = move_in.clone())
}

fn start_all_members(cluster: &Cluster) -> Result<()> {
    cluster.members().iter().try_for_each(|member| cluster.start_member(member.id))
}

fn stop_all_members(cluster: &Cluster) -> Result<()> {
    cluster.members().iter().try_for_each(|member| cluster.stop_member(member.id).map(drop))
}

/// Retries the command, because a refusal may be transient.
async fn retry_regentctl(cluster: &Cluster, label: &str, args: &[&str]) -> Result<()> {
    let deadline = Instant::now() + HEALTH_TIMEOUT;
    loop {
        let output = regentctl(cluster, args)?;
        if output.status.success() {
            println!("         {}", output_text(&output).trim().replace('\n', "\n         "));
            return Ok(());
        }
        ensure_in_time!(Instant::now() < deadline, "regentctl {label}: {}", output_text(&output));
        println!("         refused: {}", output_text(&output).trim());
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

fn is_replicating_standby(view: &ClusterView, min_replicas: usize) -> bool {
    let is_replica = |member: &&regent_core::view::MemberView| {
        !member.id.is_source() && member.role == Role::Replica && member.lag.is_some() && member.why_not.is_empty()
    };
    view.primary.is_some_and(MemberId::is_source) && view.members.iter().filter(is_replica).count() >= min_replicas
}
