//! Runs stock connection pools (`chaos/apps`) through faults, and checks that they recover and lose nothing.
//!
//! The writer of the other scenarios reconnects after any error. Real pools keep a connection until it breaks, so only they
//! reveal a session that stays on a former primary.

mod client;
mod hosts;
mod measure;
mod options;
mod platform;
mod pool;
mod process;
mod proxies;
mod report;
mod request;
mod round;
mod rows;
mod service;

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use regent_core::Epoch;

pub use options::Options;
pub(crate) use options::{Fault, Route};
pub(crate) use platform::{Platform, STEP_TIMEOUT};

use crate::cluster::ScratchDir;
use crate::kube::Kubernetes;
use crate::report::{RunConditions, write_json};
use crate::verdict::Verdict;
use crate::workload::{Load, Targets, server_version};
use hosts::Hosts;
use pool::Launcher;
use report::Report;
use round::Round;
use rows::Table;

/// Runs the scenario and prints its results.
///
/// # Errors
/// If the options contradict each other, the clients or the cluster do not start, or the rows cannot be read.
pub async fn run(options: &Options) -> Result<Verdict> {
    options.check()?;
    if !rustix::process::geteuid().is_root() {
        return Ok(Verdict::Skipped("the network namespaces of this scenario need root".into()));
    }
    let clients_dir = client::install(&options.clients())?;
    let scratch = ScratchDir::new()?;
    if options.kubernetes {
        let kubernetes = Kubernetes::find(options.engine).await?;
        return run_on_platform(&kubernetes, options, &clients_dir, &scratch).await;
    }
    let hosts = Hosts::start(options, &scratch).await?;
    run_on_platform(&hosts, options, &clients_dir, &scratch).await
}

async fn run_on_platform<P: Platform>(
    platform: &P,
    options: &Options,
    clients_dir: &Path,
    scratch: &ScratchDir,
) -> Result<Verdict> {
    let view = platform.wait_healthy().await?;
    let targets = platform.targets().await?;
    Table::open(&targets, &view).await?.recreate().await?;
    let conditions = run_conditions(platform, &targets).await;
    println!("{} with a lease of {} ms", conditions.server_version, conditions.lease_ms);

    let mut rounds = Vec::new();
    let outcome = run_rounds(platform, options, Launcher::new(clients_dir, scratch, &targets), &mut rounds).await;
    let outcome = Verdict::of(outcome);
    // The rows are checked after a failed round too, so that a timeout cannot hide a lost write.
    let report = match check_rows(platform, &rounds).await {
        Ok(report) => report,
        Err(error) => return Ok(Verdict::Failed(format!("cannot check the rows: {error:#} (rounds: {outcome})"))),
    };
    println!("{report}");
    let mut checks = vec![("every pool recovers", outcome), ("no acknowledged write is lost", report.data_verdict())];
    if !options.no_time_limits {
        checks.push(("a switchover answers every commit", report.commit_verdict()));
        checks.push(("recovery is in time", report.recovery_verdict(P::SERVICE_DELAY)));
    }
    let mut verdict = Verdict::Passed;
    for (name, check) in checks {
        println!("{name}: {check}");
        verdict = verdict.and(check);
    }
    if let Some(path) = &options.report {
        let json = serde_json::json!({
            "engine": options.engine,
            "kubernetes": options.kubernetes,
            "conditions": conditions,
            "verdict": verdict.to_string(),
            "results": report,
        });
        write_json(&json, path)?;
    }
    Ok(verdict)
}

async fn run_rounds(
    platform: &impl Platform,
    options: &Options,
    mut launcher: Launcher<'_>,
    rounds: &mut Vec<Round>,
) -> Result<()> {
    let endpoints = platform.endpoints();
    for endpoints in endpoints.chunks(if options.concurrent { endpoints.len() } else { 1 }) {
        run_on_endpoints(endpoints, platform, options, &mut launcher, rounds).await?;
    }
    Ok(())
}

/// Runs each fault against pools on `endpoints`. Driver timeouts could hide a session that Regent fails to close, so they are
/// enabled only for node loss, in separate pools.
async fn run_on_endpoints(
    endpoints: &[(Route, SocketAddr)],
    platform: &impl Platform,
    options: &Options,
    launcher: &mut Launcher<'_>,
    rounds: &mut Vec<Round>,
) -> Result<()> {
    for timeouts in [false, true] {
        let faults: Vec<Fault> = options.faults().into_iter().filter(|fault| (*fault == Fault::NodeLoss) == timeouts).collect();
        if faults.is_empty() {
            continue;
        }
        let mut pools = launcher.start(&options.clients(), endpoints, timeouts)?;
        pool::wait_steady(&mut pools, STEP_TIMEOUT).await.context("start the clients")?;
        for number in 1..=options.rounds {
            for fault in &faults {
                let (round, result) = Round::run(*fault, number, platform, &mut pools).await;
                println!("{round}");
                rounds.push(round);
                result.with_context(|| format!("{fault}, round {number}"))?;
            }
        }
    }
    Ok(())
}

async fn check_rows(platform: &impl Platform, rounds: &[Round]) -> Result<Report> {
    let view = platform.wait_primary_after(Epoch(0)).await?;
    let mut table = Table::open(&platform.targets().await?, &view).await?;
    let report = Report::new(rounds, &table.ids().await?);

    // The negative control: the same check must notice a row that is really gone.
    let acknowledged = rounds.iter().flat_map(|round| &round.pools).flat_map(|(_, requests)| requests).find(|one| one.committed);
    if let Some(request) = acknowledged {
        table.delete(request.id).await?;
        let control = Report::new(rounds, &table.ids().await?);
        ensure!(matches!(control.data_verdict(), Verdict::Failed(_)), "the check missed deleted row {}", request.id);
    }
    Ok(report)
}

async fn run_conditions(platform: &impl Platform, targets: &Targets) -> RunConditions {
    let load = Load { writers: request::WORKERS, write_interval: request::REQUEST_INTERVAL, ..Load::light() };
    RunConditions {
        server_version: server_version(targets).await.unwrap_or_default(),
        members: targets.members.len(),
        ..RunConditions::detect().with_run(platform.settings(), load, 0)
    }
}
