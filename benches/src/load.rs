//! `regent-bench load`: Regent's throughput overhead, measured side by side with the engine's standard benchmark.
//!
//! ```text
//!   sysbench, pgbench ──► plain replication, no agent ┐ a pair   ┐
//!                     ──► Regent's primary            ┘          │ a round; every other one runs in reverse,
//!                     ──► HAProxy ──► Regent's primary ┐ a pair  │ so that drift affects both sides equally
//!                     ──► router  ──► Regent's primary ┘         ┘
//! ```
//!
//! Each of these four endpoints is called a side. Each ratio compares two adjacent runs. The result is the median of all ratios,
//! and their spread shows its precision.

mod balancer;
mod markers;
mod mount_namespace;
mod output;
mod pair;
mod process;
mod results;
mod sides;
mod tool;

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use regent_chaos::report::{RunConditions, write_json};
use regent_chaos::workload::install_logging;
use regent_core::EngineKind;

use pair::PairBench;
use results::{LoadResults, Run, Series};
use sides::{LoadTestbed, Side};
use tool::{Tool, WorkloadKind};

/// Attempts per round. A round is repeated if the primary changed or a benchmark failed.
const ATTEMPTS: u32 = 3;
/// Each cluster runs each workload this long before measuring, so that caches are warm and files have grown.
const WARM_UP_S: u32 = 2;

/// Benchmarks a cluster against plain replication, and the router against HAProxy.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LoadOptions {
    /// mysql, mariadb or postgres.
    #[arg(long, env = "ENGINE", default_value = "mysql")]
    engine: EngineKind,
    /// Workloads, in run order. Reads come first, because the proxy runs also write to Regent's tables, which outgrow the plain
    /// ones.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [WorkloadKind::Reads, WorkloadKind::Writes, WorkloadKind::Mixed])]
    work: Vec<WorkloadKind>,
    /// How many clients at once.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8, 64], value_parser = clap::value_parser!(u32).range(1..=2000))]
    clients: Vec<u32>,
    /// Pairs of runs for each result.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pairs: u32,
    /// Length of a run.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Interleaves the two runs of a pair in time slices of this length, for machines whose speed fluctuates. It should be
    /// several times the duration of a transaction.
    #[arg(long, value_parser = clap::value_parser!(u64).range(20..=10_000))]
    turn_ms: Option<u64>,
    /// Runs only one of the two comparisons.
    #[arg(long, value_enum)]
    only: Option<Comparison>,
    /// Makes the plain servers replicate like Regent's: as many applier threads (MySQL, MariaDB); TLS, checksums, `wal_log_hints`
    /// and standby feedback (PostgreSQL).
    #[arg(long)]
    alike: bool,
    /// Rows of the largest table; 100,000 for sysbench and 1,000,000 for pgbench by default.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1000..=100_000_000))]
    rows: Option<u32>,
    /// Where the servers keep their data: all on this machine's disk, or each on its own tmpfs volume.
    #[arg(long, value_enum, default_value_t = Disks::Shared)]
    disks: Disks,
    /// MySQL, MariaDB: replicas apply after each run, not during it. This leaves CPU and disk to the primary, as on separate
    /// machines.
    #[arg(long)]
    apply_after: bool,
    /// A server setting for Regent's side, to see what it costs; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    /// Writes the results to this file as JSON.
    #[arg(long, env = "REPORT")]
    report: Option<PathBuf>,
}

fn parse_setting(text: &str) -> Result<(String, String)> {
    let (name, value) = text.split_once('=').context("write NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Comparison {
    /// Regent's primary against plain replication.
    Servers,
    /// The router against HAProxy.
    Proxies,
}

/// Where the servers keep their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Disks {
    /// The fsyncs of all members share one queue.
    Shared,
    /// Each member has a volume of its own in memory, where a sync takes no time.
    Memory,
}

/// Runs the benchmark, prints the results and writes the report. Returns whether all measurements completed.
pub(crate) async fn run(options: &LoadOptions) -> Result<bool> {
    ensure!(
        !options.apply_after || options.engine != EngineKind::Postgres,
        "PostgreSQL's replicas apply alike on both sides: leave `--apply-after` out"
    );
    install_logging();
    crate::sessions::raise_file_limit()?;
    if options.disks == Disks::Memory {
        mount_namespace::enter_namespace()?;
    }
    let mut results = LoadResults::new(options, RunConditions::detect());
    // On an error, keep the partial results but fail the run.
    let outcome = Box::pin(measure(options, &mut results)).await;
    results.error = outcome.err().map(|error| format!("{error:#}")).unwrap_or_default();
    println!("\n{}", results.table());
    options.write_report(&results)?;
    Ok(results.error.is_empty())
}

async fn measure(options: &LoadOptions, results: &mut LoadResults) -> Result<()> {
    let tool = Tool::find(options.engine, options.rows)?;
    println!("{}: {}; {}", options.engine, tool.name(), options.estimate());
    let testbed = LoadTestbed::build(options, &tool).await?;
    let outcome = Box::pin(run_workloads(options, results, &testbed, &tool)).await;
    if outcome.is_err() {
        eprintln!("{}", testbed.log_tails());
    }
    outcome
}

async fn run_workloads(options: &LoadOptions, results: &mut LoadResults, testbed: &LoadTestbed, tool: &Tool) -> Result<()> {
    results.conditions.server_version = testbed.server_version().await;
    for side in testbed.sides().await?.into_iter().filter(|side| side.owns_tables) {
        println!("fills the tables of {}", side.name);
        tool.fill(&side).await.with_context(|| format!("fill the tables of {}", side.name))?;
    }
    // Flush the initial load's dirty pages, so that they do not slow the first run.
    tokio::task::spawn_blocking(rustix::fs::sync).await.context("flush the tables to disk")?;
    for work in &options.work {
        for side in testbed.sides().await?.into_iter().filter(|side| side.owns_tables) {
            tool.warm_up(&side, *work, WARM_UP_S).await.with_context(|| format!("warm {} up", side.name))?;
            let mut markers = testbed.markers(&side).await?;
            let marker = markers.write().await?;
            markers.wait_applied(marker).await?;
        }
        for clients in &options.clients {
            let mut series = Series::new(*work, *clients);
            for pair in 0..options.pairs {
                let runs =
                    run_round(PairBench { options, testbed, tool, workload: *work, clients: *clients }, pair % 2 == 1).await?;
                series.add(runs);
                println!("{}", series.progress_line());
            }
            results.results.push(series);
            // Save after each series, so that an interrupted run keeps its results.
            options.write_report(results)?;
        }
    }
    Ok(())
}

/// Runs every side once. The round is discarded and repeated if the primary changed or a run failed.
async fn run_round(bench: PairBench<'_>, backwards: bool) -> Result<Vec<(&'static str, Run)>> {
    let mut attempt = 1;
    loop {
        match try_round(bench, backwards).await {
            Ok(runs) => return Ok(runs),
            Err(error) if attempt < ATTEMPTS => eprintln!("regent-bench: retrying: {error:#}"),
            Err(error) => return Err(error),
        }
        attempt += 1;
    }
}

async fn try_round(bench: PairBench<'_>, backwards: bool) -> Result<Vec<(&'static str, Run)>> {
    let testbed = bench.testbed;
    let mut sides = testbed.sides().await?;
    if backwards {
        sides.reverse();
    }
    let epoch = testbed.epoch().await?;
    let mut runs = Vec::new();
    for pair in sides.chunks(2).filter(|pair| bench.options.includes(&pair[0])) {
        runs.extend(Box::pin(bench.run(pair)).await?);
    }
    let after = testbed.epoch().await?;
    ensure!(after == epoch, "the primary changed under load: {epoch} became {after}");
    Ok(runs)
}

impl LoadOptions {
    fn includes(&self, side: &Side) -> bool {
        self.only.is_none_or(|only| (only == Comparison::Proxies) == side.proxy.is_some())
    }

    /// Writes the report, if one was requested.
    fn write_report(&self, results: &LoadResults) -> Result<()> {
        let path = self.report.as_ref().filter(|path| !path.as_os_str().is_empty());
        path.map_or(Ok(()), |path| write_json(results, path))
    }

    /// Describes the expected duration.
    fn estimate(&self) -> String {
        let rounds = self.work.len() as u64 * self.clients.len() as u64 * u64::from(self.pairs);
        let runs = if self.only.is_some() { 2 } else { 4 };
        let seconds = rounds * runs * (u64::from(self.seconds) + 1) + 60;
        format!("{rounds} rounds of {runs} runs of {} s, about {} min", self.seconds, seconds.div_ceil(60))
    }
}
