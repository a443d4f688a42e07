//! `regent-bench`: measures write downtime, its lower bound and the agents' overhead in one run.
//!
//! * Write downtime is the gap between acknowledged writes when the server is killed, when agent and server are killed, and in a
//!   switchover.
//! * The lower bound (the baseline) uses the same servers without agents. A script promotes a replica over open connections.
//! * The overhead is the private memory and CPU time of agent and supervisor in an idle cluster.
//! * `--peer` measures another HA product with the same faults and the same writer.
//! * `regent-bench load` runs the engine's own benchmark, side by side with plain replication.
//! * `regent-bench sessions` measures the agents' memory with many sessions, members and changes of primary.

mod baseline;
mod footprint;
mod load;
mod peer;
mod results;
mod run;
mod sessions;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use regent_chaos::cluster::Profile;
use regent_core::EngineKind;

/// Measures failovers, switchovers and overheads of a cluster on this machine.
#[derive(Clone, Debug, Parser)]
#[command(version, about, args_conflicts_with_subcommands = true)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Option<Command>,
    /// mysql, mariadb or postgres.
    #[arg(long, env = "ENGINE", default_value = "mysql")]
    pub(crate) engine: EngineKind,
    /// How often each fault is measured.
    #[arg(short = 'n', long = "rounds", env = "N", default_value_t = 30)]
    pub(crate) rounds: u32,
    /// The timings: default, classic (lease 3 s) or fast (lease 1 s).
    #[arg(long, env = "PROFILE", default_value = "default")]
    pub(crate) profile: Profile,
    /// Number of clients that write continuously, in addition to the measuring writer. The servers accept 90.
    #[arg(long, env = "CLIENTS", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=90))]
    pub(crate) clients: u32,
    /// Writes the results to this file as JSON.
    #[arg(long, env = "REPORT")]
    pub(crate) report: Option<PathBuf>,
    /// Keeps logs and data of the clusters.
    #[arg(long)]
    pub(crate) keep: bool,
    /// Seed for the fault times.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// How often the baseline (scripted failover without agents) is measured.
    #[arg(long, default_value_t = 10)]
    pub(crate) floor_rounds: u32,
    /// Measures only the baseline: no agents, no cluster.
    #[arg(long)]
    pub(crate) floor_only: bool,
    /// Another product to measure in the same run.
    #[arg(long)]
    pub(crate) peer: Option<peer::ComparedProduct>,
    /// How often each fault of the peer is measured; as often as Regent's, but at most 10 times, by default.
    #[arg(long)]
    pub(crate) peer_rounds: Option<u32>,
    /// Measures only the peer.
    #[arg(long, requires = "peer", conflicts_with = "floor_only")]
    pub(crate) peer_only: bool,
    /// How long the idle cluster is watched, seconds.
    #[arg(long, default_value_t = 30)]
    pub(crate) idle_seconds: u64,
}

/// Other benchmarks.
#[derive(Clone, Debug, Subcommand)]
enum Command {
    Load(load::LoadOptions),
    Sessions(sessions::SessionsOptions),
}

#[tokio::main]
async fn main() -> ExitCode {
    let mut options = Options::parse();
    match &options.command {
        Some(Command::Load(options)) => return exit_code(Box::pin(load::run(options)).await),
        Some(Command::Sessions(options)) => return exit_code(Box::pin(sessions::run(options)).await.map(|()| true)),
        None => {}
    }
    // Treat an empty path as no report, because an unset Makefile variable produces one.
    options.report = options.report.filter(|path| !path.as_os_str().is_empty());
    exit_code(Box::pin(run::run(&options)).await.map(|results| results.passed(options.floor_only)))
}

fn exit_code(passed: anyhow::Result<bool>) -> ExitCode {
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("regent-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}
