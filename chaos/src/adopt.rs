//! The adoption scenario: one command turns an existing standalone server and its data into a cluster.
//!
//! ```text
//!   standalone server ─► dry run ─► adopt ─► --undo: the old server again ─► adopt ─► two members join ─► the primary is killed
//!        └──────────── rows, accounts, privileges, objects and settings are compared after every step ────────────┘
//! ```

mod cloud_provider;
mod interrupted;
mod ledger;
mod logical;
pub mod migration;
mod mysql_family;
mod old_replica;
mod old_server;
mod postgres;
mod snapshot;
pub mod standby_cluster;

use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use regent_core::view::ClusterView;
use regent_core::{EngineKind, MemberId};

use crate::cluster::Cluster;
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::verdict::Verdict;
use crate::workload::{Targets, prepare_table};
use migration::{Writers, check_rows};
use old_server::OldServer;
use snapshot::{Connector, Snapshot};

/// The member that adopts the old server.
const FIRST_MEMBER: MemberId = MemberId(1);
/// Time for the cluster to become healthy, including the time that the other members need to clone the data.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(300);
/// The longest write outage that an adoption may cause. It covers one server stop and two server starts.
const MAX_DOWNTIME: Duration = Duration::from_secs(60);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of `regent-chaos adopt`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Rows of the old server's largest table, about 100 bytes each.
    #[arg(long, default_value_t = 50_000)]
    pub rows: u32,
    /// Also kill the adoption at each step, and then repeat or undo it.
    #[arg(long)]
    pub interrupt: bool,
    /// End with a rollback after the cluster has served. The default is to end with a failover, which rules out a rollback.
    #[arg(long)]
    pub way_back: bool,
}

/// Runs the scenario. An error includes the tails of the logs.
pub async fn run(options: &Options) -> Result<Verdict> {
    let cluster = options.cluster.builder()?.manual_start(true).start().await.context("prepare the cluster")?;
    let result = run_steps(&cluster, options).await;
    cluster.finish_scenario(result).await
}

async fn run_steps(cluster: &Cluster, options: &Options) -> Result<()> {
    let started = Instant::now();
    let log = |text: &str| println!("{:5.1} s  {text}", started.elapsed().as_secs_f64());
    let mut old = OldServer::create(cluster).context("set the old server up")?;
    old.start().await?;
    let replica = old_replica::start(&old).await.context("set a replica of the old server up")?;
    let fill_started = Instant::now();
    old.populate(options.rows).await.context("fill the old server")?;
    if let Some(replica) = replica {
        old_replica::check_set_aside(&old, replica, fill_started.elapsed()).await.context("set the old replica aside")?;
        log("its replica was stopped, and its data set aside");
    }
    let before = old.snapshot().await?;
    log(&format!("a standalone server runs: {}", before.summary()));

    let plan = adopt(cluster, &["--from", old.data_dir(), "--dry-run"])?;
    for expected in ["Migrated", "Overridden by Regent", "Each other member copies"] {
        ensure!(plan.contains(expected), "the dry run does not say '{expected}':\n{plan}");
    }
    ensure!(old.is_running()? && old.snapshot().await? == before, "the dry run has changed something");
    log("the dry run has changed nothing");

    adopt(cluster, &["--from", old.data_dir(), "--stop"])?;
    adopt(cluster, &["--undo"])?;
    old.start().await.context("the old server does not start after the rollback")?;
    before.ensure_unchanged(&old.snapshot().await?, true).context("after the rollback")?;
    log("adopted and rolled back: the old server runs as before");

    if options.interrupt {
        interrupted::run(cluster, &mut old, &before).await.context("an adoption that is interrupted")?;
        log("killed at each step, then resumed or rolled back: the old server runs as before");
    }

    Connector::application(cluster, old.port())
        .query("CREATE TABLE moved (writer int, number int)")
        .await
        .context("create a table")?;
    // The first member's router takes the old server's address. The other routers start later.
    let routers: Vec<u16> = cluster.database_members().map(|member| member.ports.read_write).collect();
    let writers = Writers::start(cluster, &routers);
    writers.wait_progress().await.context("on the old server")?;
    writers.take_longest_outage();
    let adopted_at = Instant::now();
    adopt(cluster, &["--from", old.data_dir(), "--stop"])?;
    cluster.start_member(FIRST_MEMBER)?;
    for other in cluster.database_members().map(|member| member.id).filter(|id| *id != FIRST_MEMBER) {
        cluster.start_member(other)?;
    }
    let targets = Targets::of(cluster)?;
    prepare_table(&targets, HEALTH_TIMEOUT).await.context("write by the old account, through a router")?;
    log(&format!("adopted again: clients write after {:.1} s", adopted_at.elapsed().as_secs_f64()));
    writers.wait_progress().await.context("after the adoption")?;
    let gap = writers.take_longest_outage();
    ensure_in_time!(gap < MAX_DOWNTIME, "no client could write for {gap:?}");
    log(&format!("the longest write gap of any client was {:.1} s", gap.as_secs_f64()));
    let view = cluster.wait_healthy(HEALTH_TIMEOUT).await?;
    ensure!(view.primary == Some(FIRST_MEMBER), "{:?} is primary, and the data were with {FIRST_MEMBER}", view.primary);
    let after = Snapshot::of_member(cluster, FIRST_MEMBER).await?;
    before.ensure_unchanged(&after, false).context("after the adoption")?;
    log(&format!("{} members have the data; settings that differ are Regent's own:", view.members.len()));
    println!("         {}", before.changed_settings(&after).join(", "));
    if options.way_back {
        let rows = roll_back(cluster, &mut old, &before, writers).await.context("the rollback after the cluster has served")?;
        log(&format!("rolled back to the old server, with all writes since the adoption: {rows}"));
        return Ok(());
    }

    cluster.stop_member(FIRST_MEMBER)?;
    let view = cluster.wait_primary_after(view.epoch, FAILOVER_TIMEOUT).await?;
    let next = view.primary.context("no primary")?;
    before
        .ensure_unchanged(&Snapshot::of_member(cluster, next).await?, false)
        .with_context(|| format!("on {next}, after the failover"))?;
    prepare_table(&targets, FAILOVER_TIMEOUT).await.context("write by the old account, after the failover")?;
    if cluster.engine() == EngineKind::Postgres {
        let port = cluster.member(next)?.ports.database;
        ensure!(postgres::rejects_outsider(port).await, "a rule of the old server's pg_hba.conf does not count on {next}");
    }
    writers.wait_progress().await.context("after the failover")?;
    let ledger = writers.stop().await?;
    let rows = check_rows(&Connector::application(cluster, cluster.member(next)?.ports.database), &ledger).await?;
    log(&format!("the primary was killed: {next} serves the same data, and {rows}"));
    let refused = try_adopt(cluster, &["--undo", "--only-primary"])?;
    ensure!(!refused.status.success(), "the rollback was allowed although {next} is primary");
    cluster.start_member(FIRST_MEMBER)?;
    let all_synced = |view: &ClusterView| view.sync.members.len() == 2;
    cluster.wait_until("all members again", HEALTH_TIMEOUT, all_synced).await?;
    log("the old primary follows");
    Ok(())
}

/// Undoes the adoption. Clients keep retrying until the old server is back at its address.
async fn roll_back(cluster: &Cluster, old: &mut OldServer<'_>, before: &Snapshot, writers: Writers) -> Result<String> {
    for member in cluster.members().iter().rev() {
        cluster.terminate_member(member.id, MAX_DOWNTIME).await?;
    }
    let refusal = String::from_utf8_lossy(&try_adopt(cluster, &["--undo"])?.stderr).into_owned();
    ensure!(refusal.contains("--only-primary"), "the refusal is not about the primary: {refusal}");
    adopt(cluster, &["--undo", "--only-primary"])?;
    old.start().await.context("start the old server")?;
    before.ensure_unchanged(&old.snapshot().await?, true)?;
    writers.wait_progress().await?;
    check_rows(&Connector::application(cluster, old.port()), &writers.stop().await?).await
}

/// Runs `regent adopt`, which must succeed; returns what it printed.
fn adopt(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let output = try_adopt(cluster, args)?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "regent adopt {}: {}\n{stdout}", args.join(" "), String::from_utf8_lossy(&output.stderr));
    Ok(stdout)
}

fn try_adopt(cluster: &Cluster, args: &[&str]) -> Result<Output> {
    try_adopt_on(cluster, FIRST_MEMBER, args)
}

/// Runs `regent adopt` with the configuration of `member`.
fn try_adopt_on(cluster: &Cluster, member: MemberId, args: &[&str]) -> Result<Output> {
    let mut command: Command = cluster.regent_command()?;
    command.arg("adopt").arg("--config").arg(cluster.config_file(member)?).args(args);
    command.output().context("run regent adopt")
}
