//! Point-in-time recovery: drops a table, and restores the whole cluster to a time T before the drop.
//!
//! ```text
//!   three members, each with `regent archive` ─► verified base backup ─► primary killed ─► T ─► more writes ─► DROP TABLE
//!     ─► partial restore of the table while the cluster runs: as a copy, into a file, and to its original location
//!     ─► all stopped ─► one member restored in place to T ─► the others reclone ─► verify ─► optional undo
//! ```
//!
//! With `--running`, the cluster is not stopped, and the members swap their data directories themselves.
//!
//! Every row acknowledged before T must exist afterwards, and no row sent after T. Updated rows must have their values of T.

pub(crate) mod archivers;
mod bucket;
pub mod measure;
mod member_loss;
mod one_table;
mod online;
mod scratch;
pub mod soak;
mod verify;

use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use jiff::Timestamp;
use regent_core::{MemberId, Position};
use tokio::time::sleep;

use crate::cluster::{Cluster, run_verbose};
use crate::ensure_in_time;
use crate::options::ClusterOptions;
use crate::record::WriteLog;
use crate::verdict::{Verdict, worst_result};
use crate::workload::{Load, Session, TABLE, TABLE_TIMEOUT, Targets, Values, Workload, prepare_table};
use archivers::{Archivers, Repository};
pub use member_loss::Outage;
use scratch::run_regent;

/// Time to bootstrap three members, or to start a restored member and reclone the other two.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(180);
/// Time to take, upload and verify the first base backup, or to archive the WAL or binlog.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long clients write before each step.
const WRITE_PERIOD: Duration = Duration::from_secs(2);
/// Time for a member to shut down cleanly.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of `regent-chaos restore`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// URL of the backup repository. Default: a subdirectory of the cluster's directory.
    #[arg(long)]
    pub store: Option<String>,
    /// Do not kill the primary before the drop, so that the restore replays only one epoch.
    #[arg(long)]
    pub no_kill: bool,
    /// Restore to just before the transaction that dropped the table, instead of to a point in time.
    #[arg(long)]
    pub by_transaction: bool,
    /// Restore with `regentctl restore` while the cluster runs.
    #[arg(long)]
    pub running: bool,
    /// Kill the restoring member while it swaps its data directories.
    #[arg(long, value_enum, requires = "running")]
    pub lose: Option<Outage>,
    /// Undo the restore at the end, and check that the previous data is back.
    #[arg(long)]
    pub undo: bool,
}

struct Scenario {
    cluster: Cluster,
    targets: Arc<Targets>,
    write_log: Arc<WriteLog>,
    values: Values,
    options: Options,
}

/// Runs the scenario. It passes only if exactly the expected rows exist.
pub async fn run(options: &Options) -> Result<Verdict> {
    println!("Starting {} members of {}.", options.cluster.members, options.cluster.engine);
    let cluster = options.cluster.builder()?.start().await.context("start the cluster")?;
    let targets = Arc::new(Targets::of(&cluster)?);
    let write_log = Arc::new(WriteLog::create(cluster.base_dir().join("acknowledgements"))?);
    let scenario = Scenario { values: Values::new(&targets, &write_log), targets, write_log, cluster, options: options.clone() };
    let result = scenario.run(options.store.as_deref()).await;
    if let Err(error) = &result {
        eprintln!("{}\n{error:#}", scenario.cluster.log_tails(40));
        scenario.cluster.keep_files();
    }
    let shutdown = scenario.cluster.shut_down().await;
    worst_result(result, shutdown).map(|()| Verdict::Passed)
}

impl Scenario {
    async fn run(&self, repository: Option<&str>) -> Result<()> {
        self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        prepare_table(&self.targets, TABLE_TIMEOUT).await?;
        let archivers = Archivers::start(&self.cluster, &Repository::new(&self.cluster, repository)?, 1)?;
        let mut updates = self.values.start().await?;
        let writers = Workload::start(&self.targets, &self.write_log, Load::light())?;
        let started = Instant::now();
        self.poll_dry_run(&["--latest"], "MiB, verified").await?;
        log_step("first backup, under load: copied, started, read, stored, verified", started);
        sleep(WRITE_PERIOD).await;
        if !self.options.no_kill {
            let started = Instant::now();
            let epoch = self.cluster.view().await?.epoch;
            self.cluster.kill_server(self.cluster.primary().await?)?;
            self.cluster.wait_primary_after(epoch, HEALTH_TIMEOUT).await?;
            log_step("the primary was killed, another one serves", started);
            sleep(WRITE_PERIOD).await;
        }
        let (target_time, mut target_ns) = self.wait_next_second().await;
        sleep(WRITE_PERIOD).await;
        updates.shutdown().await;
        writers.stop().await?;
        let before = self.primary_position().await?;
        self.drop_table().await?;
        let dropped = self.primary_position().await?;
        println!("Table {TABLE} is dropped. The recovery target is {target_time}.");
        let started = Instant::now();
        self.poll_dry_run(&["--at", &target_time.to_string()], "dry run").await?;
        log_step("archived up to the recovery target", started);
        self.restore_table(&target_time.to_string(), target_ns).await?;
        let mut target = format!("--at={target_time}");
        if self.options.by_transaction {
            target = format!("--before={}", transaction_between(&before, &dropped).context("name the transaction")?);
            target_ns = self.write_log.now_ns();
            self.poll_dry_run(&[&target], "dry run").await?;
            println!("The recovery target is {target}.");
        }
        if self.options.running {
            return self.restore_online(&target, target_ns).await;
        }
        drop(archivers);
        self.restore_offline(&[&target]).await?;
        self.check_restored(target_ns).await?;
        if self.options.undo {
            return self.undo_restore().await;
        }
        for member in self.cluster.database_members() {
            self.run_regent(member.id, &["restore", "--done"]).await?;
        }
        Ok(())
    }

    /// Compares every member's rows and values with what the clients were told up to the recovery target.
    async fn check_restored(&self, target_ns: u64) -> Result<()> {
        verify::check_members(&self.targets, &self.write_log, target_ns).await?;
        let members: Vec<u64> = self.targets.members.iter().map(|target| target.member).collect();
        self.values.check(&members, target_ns).await
    }

    /// Returns the primary's WAL or GTID position. Polls until the value is stable, because the agent samples it only
    /// periodically.
    async fn primary_position(&self) -> Result<Position> {
        // The position of an idle PostgreSQL primary may never be stable, because the health check writes every second. So the
        // total wait is limited too.
        let (started, mut last, mut since) = (Instant::now(), None, Instant::now());
        loop {
            let view = self.cluster.view_of(self.cluster.primary().await?).await?;
            let position =
                view.members.iter().find(|member| Some(member.id) == view.primary).and_then(|member| member.held.clone());
            if position != last {
                (last, since) = (position, Instant::now());
            }
            if let Some(position) = last.clone().filter(|_| since.elapsed().max(started.elapsed() / 4) > POLL_INTERVAL * 2) {
                return Ok(position);
            }
            ensure_in_time!(started.elapsed() < HEALTH_TIMEOUT, "the primary reports no position");
            sleep(POLL_INTERVAL / 10).await;
        }
    }

    /// Undoes the restore on every member. The table copy made by the partial restore must reappear, since only the pre-restore
    /// data has it.
    async fn undo_restore(&self) -> Result<()> {
        let started = Instant::now();
        let members: Vec<MemberId> = self.cluster.database_members().map(|member| member.id).collect();
        for id in members.iter().rev() {
            self.cluster.terminate_member(*id, STOP_TIMEOUT).await?;
        }
        for id in &members {
            self.run_regent(*id, &["restore", "--undo"]).await?;
        }
        members.iter().try_for_each(|id| self.cluster.start_member(*id))?;
        self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        self.check_copy_readable().await?;
        log_step("undone: all members have the pre-restore data", started);
        Ok(())
    }

    /// Waits for the next whole second, and returns it as a timestamp and in ns since the write log began. A whole second works
    /// as a recovery target even on MariaDB, whose binlog has no fractions of a second.
    async fn wait_next_second(&self) -> (Timestamp, u64) {
        let now = Timestamp::now();
        let at = Timestamp::from_second(now.as_second() + 1).unwrap_or(now);
        let remaining_ns = u64::try_from(at.duration_since(now).as_nanos()).unwrap_or(0);
        let at_ns = self.write_log.now_ns() + remaining_ns;
        sleep(Duration::from_nanos(remaining_ns)).await;
        (at, at_ns)
    }

    async fn drop_table(&self) -> Result<()> {
        for target in &self.targets.members {
            let Ok(mut session) = Session::open(&self.targets, target.router, Duration::from_secs(5)).await else { continue };
            return session.execute(format!("DROP TABLE {TABLE}")).await.context("drop the table");
        }
        bail!("no router answers")
    }

    /// Restores as an operator would: stops all members, restores one, and has the others reclone from it.
    async fn restore_offline(&self, target: &[&str]) -> Result<()> {
        let members: Vec<MemberId> = self.cluster.database_members().map(|member| member.id).collect();
        let (first, others) = members.split_first().context("a member")?;
        let overall_start = Instant::now();
        let command = [&["restore", "--in-place"], target].concat();
        ensure!(self.run_regent(*first, &command).await.is_err(), "a cluster that runs was restored in place");
        for id in members.iter().rev() {
            self.cluster.terminate_member(*id, STOP_TIMEOUT).await?;
        }
        log_step("all members stopped", overall_start);
        let started = Instant::now();
        self.run_regent(*first, &command).await?;
        log_step("restored", started);
        for id in others {
            self.run_regent(*id, &["restore", "--follow"]).await?;
        }
        let started = Instant::now();
        members.iter().try_for_each(|id| self.cluster.start_member(*id))?;
        let is_serving = |view: &regent_core::view::ClusterView| view.phase == Some(regent_core::state::Phase::Serving);
        self.cluster.wait_until("a primary on the restored data", HEALTH_TIMEOUT, is_serving).await?;
        log_step("served", started);
        self.cluster.wait_healthy(HEALTH_TIMEOUT).await?;
        log_step("all members healthy again", started);
        log_step("in all", overall_start);
        Ok(())
    }

    /// Repeats a dry run of the restore until its output contains `expected`.
    async fn poll_dry_run(&self, target: &[&str], expected: &str) -> Result<()> {
        let first = self.cluster.members().first().context("a member")?.id;
        let deadline = Instant::now() + BACKUP_TIMEOUT;
        loop {
            let config = self.cluster.config_file(first)?;
            let (_, output) = run_regent(&self.cluster, &config, &[&["restore", "--dry-run"], target].concat()).await?;
            if output.contains(expected) {
                return Ok(());
            }
            ensure_in_time!(
                Instant::now() < deadline,
                "{target:?} is not possible after {} s: {output}",
                BACKUP_TIMEOUT.as_secs()
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs `regent` with a member's configuration.
    async fn run_regent(&self, id: MemberId, args: &[&str]) -> Result<()> {
        let mut command: Command = self.cluster.regent_command()?;
        command.args(args).arg("--config").arg(self.cluster.config_file(id)?);
        let output = tokio::task::spawn_blocking(move || run_verbose(command)).await.context("wait for regent")??;
        output.lines().for_each(|line| println!("    {line}"));
        Ok(())
    }
}

/// The transaction that is in `after` but not in `before`, in the format of `--before`.
fn transaction_between(before: &Position, after: &Position) -> Option<String> {
    let (old, new) = (before.to_string(), after.to_string());
    match after {
        Position::Postgres(_) => old.split_once(':').map(|(_, lsn)| lsn.to_owned()),
        Position::Mariadb(gtids) => Some(gtids.newest_per_domain()),
        // Take the last transaction number of the source UUID whose set has grown.
        Position::Mysql(_) => new.split(',').map(str::trim).find(|source| !old.contains(*source)).and_then(|source| {
            let (name, numbers) = source.split_once(':')?;
            Some(format!("{name}:{}", numbers.rsplit([':', '-']).next()?))
        }),
    }
}

fn log_step(step: &str, since: Instant) {
    println!("  {:>6.1} s  {step}", since.elapsed().as_secs_f64());
}
