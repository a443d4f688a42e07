//! The demo and the soak test: three members, a continuous writer, and a primary that is killed repeatedly.
//!
//! ```text
//!   writer ──► routers ──► primary ✗ kill -9      each round: the successor, the length of the write outage,
//!                          replica ─► primary                 and the time until all members are healthy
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
use regent_core::settings::Durability;

use crate::cluster::Cluster;
use crate::options::ClusterOptions;
use crate::record::WriteLog;
use crate::report::{Report, RunConditions};
use crate::verdict::Verdict;
use crate::verifier::Verifier;
use crate::workload::{Load, Targets, Values, Workload, prepare_table, server_version};

use round::Round;

/// Time for a new cluster to become healthy, which includes initializing the primary and cloning the replicas.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(180);
/// Time for a former primary to rejoin, including a reclone.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for every member to apply what it has received.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of demo and soak.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Number of times to kill the primary.
    #[arg(long, default_value_t = 5)]
    pub rounds: u32,
    /// Write the results to this JSON file.
    #[arg(long)]
    pub report: Option<PathBuf>,
    /// Seed for the pauses between kills. Default: random.
    #[arg(long)]
    pub seed: Option<u64>,
}

struct Demo {
    cluster: Cluster,
    targets: Arc<Targets>,
    write_log: Arc<WriteLog>,
    values: Values,
    verifier: Verifier,
    report: Report,
    random: StdRng,
}

/// Runs the scenario. It passes only if no write was lost or duplicated and no round timed out.
pub async fn run(options: Options) -> Result<Verdict> {
    let seed = options.seed.unwrap_or_else(rand::random);
    let mut demo = Demo::start(&options, seed).await?;
    let mut updates = demo.values.start().await?;
    let writers = Workload::start(&demo.targets, &demo.write_log, Load::light())?;
    println!("A writer sends one row every 2 ms through the routers. Now the primary is killed, {} times.\n", options.rounds);
    for number in 1..=options.rounds {
        let round = demo.run_round(number, options.rounds).await;
        let failed = round.has_failed();
        demo.report.add(round.into_event(), !failed);
        demo.verifier.count_writes(&mut demo.report);
        tables::print_progress(&demo.report, number, options.rounds);
        if failed {
            eprintln!("{}", demo.cluster.log_tails(30));
            break;
        }
    }
    updates.shutdown().await;
    let writer_result = writers.stop().await;
    demo.finish(writer_result, &options).await
}

impl Demo {
    async fn start(options: &Options, seed: u64) -> Result<Self> {
        let engine = options.cluster.engine;
        println!("Starting {} members of {engine} on this machine.", options.cluster.members);
        let cluster = options.cluster.builder()?.start().await.context("start the cluster")?;
        println!("Files and logs are in {} until the end.", cluster.base_dir().display());
        let started = Instant::now();
        let view = match cluster.wait_healthy(BOOTSTRAP_TIMEOUT).await {
            Ok(view) => view,
            Err(error) => {
                eprintln!("{}", cluster.log_tails(30));
                return Err(error);
            }
        };
        let primary = view.primary.map_or_else(String::new, |id| id.to_string());
        println!("All members are healthy after {:.1} s; {primary} is the primary.", started.elapsed().as_secs_f64());
        let targets = Arc::new(Targets::of(&cluster)?);
        prepare_table(&targets, cluster.failover_timeout()).await?;
        let write_log = Arc::new(WriteLog::create(cluster.base_dir().join("acknowledgements"))?);
        let mut conditions = RunConditions::detect().with_run(cluster.settings(), Load::light(), seed);
        conditions.server_version = server_version(&targets).await.unwrap_or_default();
        conditions.members = options.cluster.members;
        conditions.isolation = if options.cluster.namespaces { "network namespaces" } else { "one loopback" }.to_owned();
        let report = Report { engine: engine.to_string(), conditions, ..Report::default() };
        let random = StdRng::seed_from_u64(seed);
        let values = Values::new(&targets, &write_log);
        let mut demo = Self { cluster, targets, values, verifier: Verifier::new(&write_log), write_log, report, random };
        demo.verifier.record_promotions(&view, &mut demo.report);
        Ok(demo)
    }

    async fn run_round(&mut self, number: u32, total: u32) -> Round {
        let pause = Round::random_pause(&mut self.random);
        tokio::time::sleep(pause).await;
        let mut round = Round::new(&self.write_log);
        let result = round.run(&self.cluster, &self.write_log, (number, total)).await;
        if let Err(error) = result {
            self.report.count_error(&error);
            round.fail(&error);
        }
        if let Ok(view) = self.cluster.view().await {
            self.verifier.record_promotions(&view, &mut self.report);
        }
        round
    }

    /// Verifies the data, prints the result and stops the cluster. The report is written even after a failure.
    async fn finish(mut self, writer_result: Result<()>, options: &Options) -> Result<Verdict> {
        let verified = match writer_result {
            Ok(()) => self.verify().await,
            failed => failed,
        };
        if verified.is_err() {
            // Count this as a failure, because a lost write would go unnoticed without the verification.
            self.report.failed += 1;
        }
        println!("\n{}", tables::rounds_table(&self.report));
        println!("{}", tables::format_verdict(&self.report, self.write_log.totals().unknown));
        if !self.report.passed() {
            self.cluster.keep_files();
        }
        let report = self.report;
        let written = options.report.as_ref().map_or(Ok(()), |path| {
            report.write(path)?;
            println!("The report is in {}.", path.display());
            Ok(())
        });
        let shutdown = self.cluster.shut_down().await;
        let steps = [verified.context("verify the writes"), written, shutdown];
        Ok(steps.map(Verdict::of).into_iter().fold(report.verdict(), Verdict::and))
    }

    /// Compares every member's rows with the acknowledged writes.
    async fn verify(&mut self) -> Result<()> {
        self.verifier.count_writes(&mut self.report);
        println!("\nThe writer has stopped. Comparing {} acknowledged writes with every member.", self.report.acknowledged);
        self.verifier.check_single_writer(self.write_log.attempts()?.collect::<Result<_, _>>()?, &mut self.report);
        let members: Vec<u64> = if self.report.timed_out + self.report.failed == 0 {
            self.cluster.database_members().map(|member| member.id.0).collect()
        } else {
            // After a failed round, only the serving primary is checked, if there is one.
            self.cluster.primary().await.map(|MemberId(id)| vec![id]).unwrap_or_default()
        };
        self.verifier.compare_rows(&self.targets, &members, CATCH_UP_TIMEOUT, &mut self.report).await?;
        // An asynchronous cluster may lose writes, so it has no exact values.
        if self.cluster.durability() != Durability::Async {
            self.values.check(&members, u64::MAX).await?;
        }
        Ok(())
    }
}
