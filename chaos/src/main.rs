//! `regent-chaos`: runs fault scenarios against clusters of real servers on this machine.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use regent_chaos::options::ClusterOptions;
use regent_chaos::verdict::Verdict;
use regent_chaos::workload::CancelledWaits;
use regent_chaos::{adopt, apps, background, capture, demo, kube, restore, scenario, suite, test_runner, upgrade};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer as _};

/// Runs clusters of real servers on this machine and breaks them.
#[derive(Parser)]
#[command(version, about)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Kills the primary several times and shows the effect on clients.
    Demo(demo::Options),
    /// Runs the demo for many rounds, with one line per round and a final report.
    Soak(demo::Options),
    /// Injects every fault of the catalogue, and verifies the acknowledged writes.
    Suite(suite::Options),
    /// Runs stock connection pools through faults, and checks that they recover and lose nothing.
    Apps(apps::Options),
    /// Upgrades a cluster from an older commit's binaries under load.
    Upgrade(upgrade::Options),
    /// Drops a table, and restores the cluster to the point in time before that.
    Restore(restore::Options),
    /// Backs up a cluster while the repository, servers and archiver fail in turn, and restores to random points in time.
    RestoreSoak(restore::soak::Options),
    /// Measures the overhead of backups, and the data loss when all members fail at once.
    RestoreMeasure(restore::measure::Options),
    /// Adopts a standalone server, compares its content, kills the primary, and undoes the adoption.
    Adopt(adopt::Options),
    /// Runs a CDC consumer across failovers, and compares its changes with the acknowledged writes.
    Capture(capture::Options),
    /// Migrates a standalone server under load: kills a member, cuts over, kills the primary, and checks every row.
    MoveIn(adopt::migration::Options),
    /// Tests a standby cluster through failovers, a cutover and the loss of a site.
    SecondSite(adopt::standby_cluster::Options),
    /// Injects faults into the primary of a Kubernetes StatefulSet, and shows the effect on clients.
    Kube(Box<kube::Options>),
    /// Runs or lists the scenarios of chaos/scenarios.yaml.
    Scenario(scenario::Options),
    /// Runs one test executable for chaos/test.sh.
    #[command(hide = true)]
    TestRunner(test_runner::Options),
    /// Starts a cluster in the background.
    Up(ClusterOptions),
    /// Owns the background cluster.
    #[command(hide = true)]
    Hold(ClusterOptions),
    /// Stops the background cluster.
    Down,
}

#[tokio::main]
async fn main() -> ExitCode {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn"));
    let log_layer = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_filter(filter);
    tracing_subscriber::registry().with(log_layer).with(CancelledWaits).init();
    let result = match Cli::parse().command {
        Command::Demo(options) | Command::Soak(options) => demo::run(options).await,
        Command::Suite(options) => suite::run(&options).await.map(|report| report.verdict()),
        Command::Apps(options) => apps::run(&options).await,
        Command::Upgrade(options) => upgrade::run(&options).await,
        Command::Restore(options) => restore::run(&options).await,
        Command::RestoreSoak(options) => restore::soak::run(&options).await,
        Command::RestoreMeasure(options) => restore::measure::run(&options).await,
        Command::Adopt(options) => adopt::run(&options).await,
        Command::Capture(options) => capture::run(&options).await,
        Command::MoveIn(options) => adopt::migration::run(&options).await,
        Command::SecondSite(options) => adopt::standby_cluster::run(&options).await,
        Command::Kube(options) => kube::run(*options).await,
        Command::Scenario(options) => scenario::run(&options),
        Command::TestRunner(options) => test_runner::run(&options),
        Command::Up(options) => background::up(&options).await.map(|()| Verdict::Passed),
        Command::Hold(options) => background::run_daemon(&options).await.map(|()| Verdict::Passed),
        Command::Down => background::down().await.map(|()| Verdict::Passed),
    };
    let verdict = result.unwrap_or_else(|error| Verdict::of_error(&error));
    if verdict != Verdict::Passed {
        eprintln!("regent-chaos: {verdict}");
    }
    ExitCode::from(verdict.exit_code())
}
