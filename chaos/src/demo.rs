//! The demo and the soak: three members, a writer that never stops, and a primary that is killed again and again.
//!
//! ```text
//!   writer ──► routers ──► primary ✗ kill -9      each round: who took over, how long nobody acknowledged,
//!                          replica ─► primary                 how long until three members were whole again
//!   at the end: every acknowledged write on every member, and no two members that acknowledged at once
//! ```

mod round;
mod tables;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use regent_core::MemberId;

use crate::cluster::Cluster;
use crate::judge::Judge;
use crate::options::ClusterOptions;
use crate::record::Record;
use crate::report::{Conditions, Report};
use crate::verdict::Verdict;
use crate::workload::{Load, Targets, Workload, prepare_table, server_version};

use round::Round;

/// Longest time until three new members are healthy: the first start initialises one database and copies two.
const FIRST_HEALTH: Duration = Duration::from_secs(180);
/// Longest time until a former primary is back, a reclone included.
const HEALTH: Duration = Duration::from_secs(120);
/// Longest time until every member has applied all it received.
const CATCH_UP: Duration = Duration::from_secs(60);

/// Options of demo and soak.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// How often the primary is killed.
    #[arg(long, default_value_t = 5)]
    pub rounds: u32,
    /// Writes what was found to this file, as JSON.
    #[arg(long)]
    pub report: Option<PathBuf>,
    /// Seed of the pauses between the kills; drawn by default.
    #[arg(long)]
    pub seed: Option<u64>,
}

/// A running demo.
struct Demo {
    cluster: Cluster,
    targets: Arc<Targets>,
    record: Arc<Record>,
    judge: Judge,
    report: Report,
    random: StdRng,
}

/// Runs the scenario. It passes only if nothing was lost, doubled or stuck.
///
/// # Errors
/// When the cluster cannot be started or asked.
pub async fn run(options: Options) -> Result<Verdict> {
    let seed = options.seed.unwrap_or_else(rand::random);
    let mut demo = Demo::start(&options, seed).await?;
    let writers = Workload::start(&demo.targets, &demo.record, Load::light())?;
    println!("A writer sends one row every 2 ms through the routers. Now the primary is killed, {} times.\n", options.rounds);
    for number in 1..=options.rounds {
        let round = demo.round(number, options.rounds).await;
        let stuck = round.is_stuck();
        demo.report.add(round.into_event(), !stuck);
        demo.judge.count(&mut demo.report);
        tables::progress(&demo.report, number, options.rounds);
        if stuck {
            eprintln!("{}", demo.cluster.tails(30));
            break;
        }
    }
    let stopped = writers.stop().await;
    demo.finish(stopped, &options).await
}

// === impl Demo ===

impl Demo {
    async fn start(options: &Options, seed: u64) -> Result<Self> {
        let engine = options.cluster.engine;
        println!("Starting {} members of {engine} on this machine.", options.cluster.members);
        let cluster = options.cluster.builder()?.start().await.context("start the cluster")?;
        println!("Files and logs are in {} until the end.", cluster.base().display());
        let began = Instant::now();
        let view = match cluster.wait_healthy(FIRST_HEALTH).await {
            Ok(view) => view,
            Err(error) => {
                eprintln!("{}", cluster.tails(30));
                return Err(error);
            }
        };
        let primary = view.primary.map_or_else(String::new, |id| id.to_string());
        println!("All members are healthy after {:.1} s; {primary} is the primary.", began.elapsed().as_secs_f64());
        let targets = Arc::new(Targets::of(&cluster)?);
        prepare_table(&targets, cluster.patience()).await?;
        let record = Arc::new(Record::create(cluster.base().join("acknowledgements"))?);
        let mut conditions = Conditions::here().with(cluster.settings(), Load::light(), seed);
        conditions.server = server_version(&targets).await.unwrap_or_default();
        conditions.members = options.cluster.members;
        conditions.isolation = if options.cluster.namespaces { "network namespaces" } else { "one loopback" }.to_owned();
        let report = Report { engine: engine.to_string(), conditions, ..Report::default() };
        let random = StdRng::seed_from_u64(seed);
        let mut demo = Self { cluster, targets, judge: Judge::new(&record), record, report, random };
        demo.judge.learn(&view, &mut demo.report);
        Ok(demo)
    }

    async fn round(&mut self, number: u32, of: u32) -> Round {
        let pause = Round::pause(&mut self.random);
        tokio::time::sleep(pause).await;
        let mut round = Round::new(&self.record);
        let result = round.play(&self.cluster, &self.record, (number, of)).await;
        if let Err(error) = result {
            self.report.count_error(&error);
            round.fail(&error);
        }
        if let Ok(view) = self.cluster.view().await {
            self.judge.learn(&view, &mut self.report);
        }
        round
    }

    /// Judges, prints the result and ends the cluster. The report is written however it went.
    async fn finish(mut self, stopped: Result<()>, options: &Options) -> Result<Verdict> {
        let judged = match stopped {
            Ok(()) => self.judge().await,
            failed => failed,
        };
        if judged.is_err() {
            // Nobody knows whether something is lost: that is no success.
            self.report.failed += 1;
        }
        println!("\n{}", tables::rounds(&self.report));
        println!("{}", tables::verdict(&self.report, self.record.totals().unknown));
        if !self.report.passed() {
            self.cluster.keep_files();
        }
        let report = self.report;
        let written = options.report.as_ref().map_or(Ok(()), |path| {
            report.write(path)?;
            println!("The report is in {}.", path.display());
            Ok(())
        });
        let ended = self.cluster.shut_down().await;
        let steps = [judged.context("judge what was written"), written, ended];
        Ok(steps.map(Verdict::of).into_iter().fold(report.verdict(), Verdict::and))
    }

    /// Compares every member with what the writer was told.
    async fn judge(&mut self) -> Result<()> {
        self.judge.count(&mut self.report);
        println!("\nThe writer has stopped. Comparing {} acknowledged writes with every member.", self.report.acknowledged);
        self.judge.find_writers(self.record.attempts()?.collect::<Result<_, _>>()?, &mut self.report);
        let members: Vec<u64> = if self.report.stuck + self.report.failed == 0 {
            self.cluster.databases().map(|member| member.id.0).collect()
        } else {
            // A stuck cluster is judged by whoever serves, if anybody does.
            self.cluster.primary().await.map(|MemberId(id)| vec![id]).unwrap_or_default()
        };
        self.judge.compare(&self.targets, &members, CATCH_UP, &mut self.report).await
    }
}
