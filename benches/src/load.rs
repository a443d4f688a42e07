//! `regent-bench load`: what agreement costs a busy database. The engine's own benchmark, on the same servers, side by side.
//!
//! ```text
//!   sysbench, pgbench ──► plain replication, no agent ┐ a pair   ┐
//!                     ──► Regent's primary            ┘          │ a round, every other one backwards:
//!                     ──► HAProxy ──► Regent's primary ┐ a pair  │ whatever drifts meets both of a pair
//!                     ──► router  ──► Regent's primary ┘         ┘
//! ```
//!
//! A ratio is that of two runs next to each other; of all pairs the median counts, and its spread says what it is worth.

mod balancer;
mod figures;
mod marks;
mod memory;
mod output;
mod pair;
mod running;
mod sides;
mod tool;

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use regent_chaos::report::{Conditions, write_json};
use regent_chaos::workload::install_logging;
use regent_core::EngineKind;

use figures::{Cell, Figures, Run};
use pair::Game;
use sides::{Side, Stage};
use tool::{Tool, Work};

/// A round in which the primary changed, or a benchmark failed, is played again; so often in a row.
const ATTEMPTS: u32 = 3;
/// Before the first measured run of a kind each cluster runs for so long: caches are warm, files have grown.
const WARM_UP: u32 = 2;

/// Puts a cluster under the engine's own benchmark, pair by pair with plain replication, and the router with HAProxy.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LoadOptions {
    /// mysql, mariadb or postgres.
    #[arg(long, env = "ENGINE", default_value = "mysql")]
    engine: EngineKind,
    /// What the clients do, in this order. Reads come first: the proxies write to Regent's tables, too, which grow more than the plain ones.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Work::Reads, Work::Writes, Work::Mixed])]
    work: Vec<Work>,
    /// How many clients at once.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 8, 64], value_parser = clap::value_parser!(u32).range(1..=2000))]
    clients: Vec<u32>,
    /// Pairs of runs for each figure.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pairs: u32,
    /// Length of a run.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// The two runs of a pair take turns of this length: for machines whose speed changes from second to second. It should be several times
    /// as long as a transaction takes.
    #[arg(long, value_parser = clap::value_parser!(u64).range(20..=10_000))]
    turn_ms: Option<u64>,
    /// Measures one of the two pairs alone.
    #[arg(long, value_enum)]
    only: Option<Pair>,
    /// The plain servers replicate as Regent's do: by as many appliers (MySQL, MariaDB); by TLS, with checksums, hint bits in the WAL
    /// and the replicas' feedback (PostgreSQL).
    #[arg(long)]
    alike: bool,
    /// Rows of the largest table; 100,000 for sysbench and 1,000,000 for pgbench by default.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1000..=100_000_000))]
    rows: Option<u32>,
    /// Where the servers keep their data: all on this machine's disk, or each on a disk of its own, played by memory.
    #[arg(long, value_enum, default_value_t = Disks::Shared)]
    disks: Disks,
    /// MySQL, MariaDB: replicas apply after each run, not during it. They leave processors and disk to their primary then, as those on machines
    /// of their own do.
    #[arg(long)]
    apply_after: bool,
    /// A server setting for Regent's side, to see what it costs; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
    /// Writes all figures to this file, as JSON.
    #[arg(long, env = "REPORT")]
    report: Option<PathBuf>,
}

fn setting(text: &str) -> Result<(String, String)> {
    let (name, value) = text.split_once('=').context("write NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// What is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Pair {
    /// Regent's primary with plain replication.
    Servers,
    /// The router with HAProxy.
    Proxies,
}

/// Where the servers keep their data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Disks {
    /// Syncs of all members stand in one queue.
    Shared,
    /// Each member has a volume of its own in memory, where a sync takes no time.
    Memory,
}

/// Measures everything, prints it and writes the report. Whether all was measured.
pub(crate) async fn run(options: &LoadOptions) -> Result<bool> {
    ensure!(
        !options.apply_after || options.engine != EngineKind::Postgres,
        "PostgreSQL's replicas apply alike on both sides: leave `--apply-after` out"
    );
    install_logging();
    crate::sessions::allow_open_files()?;
    if options.disks == Disks::Memory {
        memory::enter()?;
    }
    let mut figures = Figures::new(options, Conditions::here());
    // What was measured until then is not to be lost; that not all was, is a failure.
    let measured = Box::pin(measure(options, &mut figures)).await;
    figures.missing = measured.err().map(|error| format!("{error:#}")).unwrap_or_default();
    println!("\n{}", figures.table());
    options.write(&figures)?;
    Ok(figures.missing.is_empty())
}

async fn measure(options: &LoadOptions, figures: &mut Figures) -> Result<()> {
    let tool = Tool::find(options.engine, options.rows)?;
    println!("{}: {}; {}", options.engine, tool.name(), options.length());
    let stage = Stage::build(options, &tool).await?;
    let measured = Box::pin(play(options, figures, &stage, &tool)).await;
    if measured.is_err() {
        eprintln!("{}", stage.story());
    }
    measured
}

async fn play(options: &LoadOptions, figures: &mut Figures, stage: &Stage, tool: &Tool) -> Result<()> {
    figures.conditions.server = stage.server_version().await;
    for side in stage.sides().await?.into_iter().filter(|side| side.own_tables) {
        println!("fills the tables of {}", side.name);
        tool.fill(&side).await.with_context(|| format!("fill the tables of {}", side.name))?;
    }
    // What the tables have left to write must not be the first run's.
    tokio::task::spawn_blocking(rustix::fs::sync).await.context("write out what the tables left")?;
    for work in &options.work {
        for side in stage.sides().await?.into_iter().filter(|side| side.own_tables) {
            tool.warm(&side, *work, WARM_UP).await.with_context(|| format!("warm {} up", side.name))?;
            let mut marks = stage.marks(&side).await?;
            let mark = marks.write().await?;
            marks.applied(mark).await?;
        }
        for clients in &options.clients {
            let mut cell = Cell::new(*work, *clients);
            for pair in 0..options.pairs {
                let runs = round(Game { options, stage, tool, work: *work, clients: *clients }, pair % 2 == 1).await?;
                cell.add(runs);
                println!("{}", cell.line());
            }
            figures.results.push(cell);
            // Whoever ends it early keeps what there is.
            options.write(figures)?;
        }
    }
    Ok(())
}

/// All sides once. What a change of the primary, or a failed run, has touched is thrown away and played again.
async fn round(game: Game<'_>, backwards: bool) -> Result<Vec<(&'static str, Run)>> {
    let mut attempt = 1;
    loop {
        match try_round(game, backwards).await {
            Ok(runs) => return Ok(runs),
            Err(error) if attempt < ATTEMPTS => eprintln!("regent-bench: played again: {error:#}"),
            Err(error) => return Err(error),
        }
        attempt += 1;
    }
}

async fn try_round(game: Game<'_>, backwards: bool) -> Result<Vec<(&'static str, Run)>> {
    let stage = game.stage;
    let mut sides = stage.sides().await?;
    if backwards {
        sides.reverse();
    }
    let epoch = stage.epoch().await?;
    let mut runs = Vec::new();
    for pair in sides.chunks(2).filter(|pair| game.options.plays(&pair[0])) {
        runs.extend(Box::pin(game.play(pair)).await?);
    }
    let after = stage.epoch().await?;
    ensure!(after == epoch, "the primary changed under load: {epoch} became {after}");
    Ok(runs)
}

// === impl LoadOptions ===

impl LoadOptions {
    fn plays(&self, side: &Side) -> bool {
        self.only.is_none_or(|only| (only == Pair::Proxies) == side.proxy.is_some())
    }

    /// Writes the report, where one is asked for.
    fn write(&self, figures: &Figures) -> Result<()> {
        let path = self.report.as_ref().filter(|path| !path.as_os_str().is_empty());
        path.map_or(Ok(()), |path| write_json(figures, path))
    }

    /// How long it takes, for people.
    fn length(&self) -> String {
        let rounds = self.work.len() as u64 * self.clients.len() as u64 * u64::from(self.pairs);
        let runs = if self.only.is_some() { 2 } else { 4 };
        let seconds = rounds * runs * (u64::from(self.seconds) + 1) + 60;
        format!("{rounds} rounds of {runs} runs of {} s, about {} min", self.seconds, seconds.div_ceil(60))
    }
}
