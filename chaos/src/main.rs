//! `regent-chaos`: clusters of real servers on this machine, and what is done to them.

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
struct Program {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Kills the primary some times and shows what clients noticed.
    Demo(demo::Options),
    /// The same for many rounds; a line a round, a report at the end.
    Soak(demo::Options),
    /// Breaks a cluster in every way of the catalogue, and judges what clients were told.
    Suite(suite::Options),
    /// Runs stock connection pools through faults, and checks that they recover and lose nothing.
    Apps(apps::Options),
    /// Upgrades a cluster of an older commit's programs under load.
    Upgrade(upgrade::Options),
    /// Loses a table, and brings the cluster back to the instant before.
    Restore(restore::Options),
    /// Backs a cluster up while store, servers and the archive's process fail in turns, and restores it to random instants.
    RestoreSoak(restore::soak::Options),
    /// Measures what backups cost, and what is lost with all members at once.
    RestoreMeasure(restore::measure::Options),
    /// Sets an ordinary server up, adopts its data, compares everything, kills the primary, and goes back.
    Adopt(adopt::Options),
    /// Reads every change of a cluster while its primaries are killed, and compares it with what clients were told.
    Capture(capture::Options),
    /// Has a cluster follow an ordinary server under load, kills a member, takes over, kills the primary, and looks for every row.
    MoveIn(adopt::move_in::Options),
    /// Has one cluster follow another one through its failovers, changes the site, and loses one.
    SecondSite(adopt::site::Options),
    /// Takes the primary of a StatefulSet on a Kubernetes away, in several ways, and shows what clients noticed.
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
    /// Ends the cluster in the background.
    Down,
}

#[tokio::main]
async fn main() -> ExitCode {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn"));
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_filter(filter);
    tracing_subscriber::registry().with(lines).with(CancelledWaits).init();
    let result = match Program::parse().command {
        Command::Demo(options) | Command::Soak(options) => demo::run(options).await,
        Command::Suite(options) => suite::run(&options).await.map(|report| report.verdict()),
        Command::Apps(options) => apps::run(&options).await,
        Command::Upgrade(options) => upgrade::run(&options).await,
        Command::Restore(options) => restore::run(&options).await,
        Command::RestoreSoak(options) => restore::soak::run(&options).await,
        Command::RestoreMeasure(options) => restore::measure::run(&options).await,
        Command::Adopt(options) => adopt::run(&options).await,
        Command::Capture(options) => capture::run(&options).await,
        Command::MoveIn(options) => adopt::move_in::run(&options).await,
        Command::SecondSite(options) => adopt::site::run(&options).await,
        Command::Kube(options) => kube::run(*options).await,
        Command::Scenario(options) => scenario::run(&options),
        Command::TestRunner(options) => test_runner::run(&options),
        Command::Up(options) => background::up(&options).await.map(|()| Verdict::Passed),
        Command::Hold(options) => background::hold(&options).await.map(|()| Verdict::Passed),
        Command::Down => background::down().await.map(|()| Verdict::Passed),
    };
    let verdict = result.unwrap_or_else(|error| Verdict::of_error(&error));
    if verdict != Verdict::Passed {
        eprintln!("regent-chaos: {verdict}");
    }
    ExitCode::from(verdict.exit_code())
}
