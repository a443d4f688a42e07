//! An ordinary server with years of data becomes a cluster, from nothing in one command.
//!
//! ```text
//!   server by its manual ─► dry run ─► adopt ─► --undo: the old server again ─► adopt ─► two members join ─► the primary is killed
//!        └──────────────── rows, accounts, rights, objects and settings are compared after every step ────────────────┘
//! ```

mod aside;
mod family;
mod interrupted;
mod ledger;
mod logical;
pub mod move_in;
mod old;
mod postgres;
mod provider;
pub mod site;
mod snapshot;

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
use move_in::{Writers, every_row};
use old::OldServer;
use snapshot::{Snapshot, Way};

/// Adopts.
const FIRST: MemberId = MemberId(1);
/// For the others to have copied.
const WHOLE: Duration = Duration::from_secs(300);
/// Clients of the old server may be away for so long: it stops, and two servers start.
const AWAY: Duration = Duration::from_secs(60);
/// For somebody else to serve.
const FAILOVER: Duration = Duration::from_secs(60);

/// Options of `regent-chaos adopt`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Rows of the old server's largest table, about 100 bytes each.
    #[arg(long, default_value_t = 50_000)]
    pub rows: u32,
    /// Also kills the adoption at each of its steps, and repeats it or takes it back.
    #[arg(long)]
    pub interrupt: bool,
    /// Ends by the way back, after the cluster has served, and not by the loss of the primary, which closes it.
    #[arg(long)]
    pub way_back: bool,
}

/// Runs the scenario.
///
/// # Errors
/// What went wrong, with the ends of the logs.
pub async fn run(options: &Options) -> Result<Verdict> {
    let cluster = options.cluster.builder()?.idle(true).start().await.context("prepare the cluster")?;
    let played = play(&cluster, options).await;
    cluster.conclude(played).await
}

async fn play(cluster: &Cluster, options: &Options) -> Result<()> {
    let began = Instant::now();
    let say = |text: &str| println!("{:5.1} s  {text}", began.elapsed().as_secs_f64());
    let mut old = OldServer::make(cluster).context("set the old server up")?;
    old.start().await?;
    let replica = aside::follow(&old).await.context("set a replica of the old server up")?;
    let fills = Instant::now();
    old.fill(options.rows).await.context("fill the old server")?;
    if let Some(replica) = replica {
        aside::play(&old, replica, fills.elapsed()).await.context("set the old replica aside")?;
        say("its replica was stopped, and its data set aside");
    }
    let before = old.snapshot().await?;
    say(&format!("an ordinary server runs: {}", before.summary()));

    let asked = adopt(cluster, &["--from", old.data(), "--dry-run"])?;
    for words in ["Migrated", "Overridden by Regent", "Each other member copies"] {
        ensure!(asked.contains(words), "the dry run does not say '{words}':\n{asked}");
    }
    ensure!(old.runs()? && old.snapshot().await? == before, "the dry run has changed something");
    say("the dry run has changed nothing");

    adopt(cluster, &["--from", old.data(), "--stop"])?;
    adopt(cluster, &["--undo"])?;
    old.start().await.context("the old server does not start after the way back")?;
    before.compare(&old.snapshot().await?, true).context("after the way back")?;
    say("adopted, and back again: the old server runs as before");

    if options.interrupt {
        interrupted::play(cluster, &mut old, &before).await.context("an adoption that is interrupted")?;
        say("killed at each step, repeated or taken back: the old server runs as before");
    }

    Way::application(cluster, old.port()?).texts("CREATE TABLE moved (writer int, number int)").await.context("make a table")?;
    // The first member's router has the old server's address; the others are there later.
    let routers: Vec<u16> = cluster.databases().map(|member| member.ports.read_write).collect();
    let writers = Writers::start(cluster, &routers);
    writers.go_on().await.context("on the old server")?;
    writers.longest_gap();
    let at = Instant::now();
    adopt(cluster, &["--from", old.data(), "--stop"])?;
    cluster.start_member(FIRST)?;
    for other in cluster.databases().map(|member| member.id).filter(|id| *id != FIRST) {
        cluster.start_member(other)?;
    }
    let targets = Targets::of(cluster)?;
    prepare_table(&targets, WHOLE).await.context("write by the old account, through a router")?;
    say(&format!("adopted again: clients write after {:.1} s", at.elapsed().as_secs_f64()));
    writers.go_on().await.context("after the adoption")?;
    let gap = writers.longest_gap();
    ensure_in_time!(gap < AWAY, "nobody could write for {gap:?}");
    say(&format!("they never stopped trying: none was kept from writing for longer than {:.1} s", gap.as_secs_f64()));
    let view = cluster.wait_healthy(WHOLE).await?;
    ensure!(view.primary == Some(FIRST), "{:?} is primary, and the data were with {FIRST}", view.primary);
    let after = Snapshot::of_member(cluster, FIRST).await?;
    before.compare(&after, false).context("after the adoption")?;
    say(&format!("{} members have the data; settings that differ are Regent's own:", view.members.len()));
    println!("         {}", before.changed_settings(&after).join(", "));
    if options.way_back {
        let rows = way_back(cluster, &mut old, &before, writers).await.context("the way back after the cluster has served")?;
        say(&format!("back to the old server, with all that was written meanwhile: {rows}"));
        return Ok(());
    }

    cluster.stop_member(FIRST)?;
    let view = cluster.wait_served_after(view.epoch, FAILOVER).await?;
    let next = view.primary.context("no primary")?;
    before
        .compare(&Snapshot::of_member(cluster, next).await?, false)
        .with_context(|| format!("on {next}, after the failover"))?;
    prepare_table(&targets, FAILOVER).await.context("write by the old account, after the failover")?;
    if cluster.engine() == EngineKind::Postgres {
        let port = cluster.member(next)?.ports.database;
        ensure!(postgres::keeps_outsiders_out(port).await, "a rule of the old server's pg_hba.conf does not count on {next}");
    }
    writers.go_on().await.context("after the failover")?;
    let told = writers.stop().await?;
    let rows = every_row(&Way::application(cluster, cluster.member(next)?.ports.database), &told).await?;
    say(&format!("the primary was killed: {next} serves the same data, and {rows}"));
    let refused = regent(cluster, &["--undo", "--only-primary"])?;
    ensure!(!refused.status.success(), "the way back was open though {next} is primary");
    cluster.start_member(FIRST)?;
    let whole = |view: &ClusterView| view.sync.members.len() == 2;
    cluster.wait_until("all members again", WHOLE, whole).await?;
    say("the old primary follows");
    Ok(())
}

/// Clients go on trying, and find the old server at its address again.
async fn way_back(cluster: &Cluster, old: &mut OldServer<'_>, before: &Snapshot, writers: Writers) -> Result<String> {
    for member in cluster.members().iter().rev() {
        cluster.terminate_member(member.id, AWAY).await?;
    }
    let unsure = String::from_utf8_lossy(&regent(cluster, &["--undo"])?.stderr).into_owned();
    ensure!(unsure.contains("--only-primary"), "nobody has asked who was primary: {unsure}");
    adopt(cluster, &["--undo", "--only-primary"])?;
    old.start().await.context("start the old server")?;
    before.compare(&old.snapshot().await?, true)?;
    writers.go_on().await?;
    every_row(&Way::application(cluster, old.port()?), &writers.stop().await?).await
}

/// Runs `regent adopt`, which must succeed; returns what it printed.
fn adopt(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let output = regent(cluster, args)?;
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "regent adopt {}: {}\n{said}", args.join(" "), String::from_utf8_lossy(&output.stderr));
    Ok(said)
}

fn regent(cluster: &Cluster, args: &[&str]) -> Result<Output> {
    regent_of(cluster, FIRST, args)
}

/// On the machine of another member.
fn regent_of(cluster: &Cluster, member: MemberId, args: &[&str]) -> Result<Output> {
    let mut command: Command = cluster.regent_command()?;
    command.arg("adopt").arg("--config").arg(cluster.settings_file(member)?).args(args);
    command.output().context("run regent adopt")
}
