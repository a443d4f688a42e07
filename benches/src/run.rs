//! The failover benchmark. Faults run in rotation, so that a busy period of the machine affects all of them.

use std::time::Duration;

use anyhow::{Context as _, Result};
use regent_chaos::report::{Report, RunConditions, write_json};
use regent_chaos::suite::{Fault, SWITCHOVER, Testbed, TestbedSpec, find_fault};
use regent_chaos::workload::install_logging;
use regent_core::settings::Durability;

use crate::results::Results;
use crate::{Options, baseline, footprint, peer};

/// Measures Regent, the scripted baseline and any comparison product. Prints the results and writes the report.
pub(crate) async fn run(options: &Options) -> Result<Results> {
    install_logging();
    let mut results = Results::default();
    let conditions = RunConditions::detect();
    results.report = Report { engine: options.engine.to_string(), conditions, ..Report::default() };
    if !options.floor_only && !options.peer_only {
        // On an error, keep the partial results but fail the run.
        if let Err(error) = measure_regent(options, &mut results).await {
            results.report.count_error(&error);
            eprintln!("regent-bench: {error:#}");
        }
    }
    if !options.peer_only {
        println!("{}: servers without agents", options.engine);
        match Box::pin(baseline::measure(options)).await {
            Ok(gaps) => (results.baseline_ms, results.baseline_switchover_ms) = (Some(gaps.failover), Some(gaps.switchover)),
            Err(error) => results.baseline_error = format!("{error:#}"),
        }
    }
    if let Some(peer) = options.peer {
        results.peer = Some(Box::pin(peer::measure(options, peer)).await);
    }
    results.collect_phases();
    println!("\n{}", results.tables());
    if let Some(path) = &options.report {
        write_json(&results, path)?;
    }
    Ok(results)
}

/// Runs all measurements that need agents.
async fn measure_regent(options: &Options, results: &mut Results) -> Result<()> {
    let named = |name: &str| find_fault(name).with_context(|| format!("find the fault '{name}'"));
    let sync = [named("server killed")?, named("agent and server killed")?, &SWITCHOVER];

    println!("{}: cluster in sync mode", options.engine);
    let testbed = Box::pin(Testbed::build(testbed_spec(options, Durability::Sync), options.seed)).await?;
    results.report.conditions = testbed.conditions().await;
    println!("idle for {} s", options.idle_seconds);
    results.footprint = footprint::measure(testbed.cluster(), Duration::from_secs(options.idle_seconds)).await?;
    results.member_cost = footprint::MemberCost::highest(&results.footprint);
    measure_faults(options, testbed, &sync, &mut results.report).await?;

    println!("{}: cluster in async mode", options.engine);
    let testbed = Box::pin(Testbed::build(testbed_spec(options, Durability::Async), options.seed)).await?;
    measure_faults(options, testbed, &[named("async: agent and server killed")?], &mut results.report).await
}

fn testbed_spec(options: &Options, durability: Durability) -> TestbedSpec {
    let Options { engine, profile, clients, keep, .. } = *options;
    let warm_up = std::time::Duration::from_secs(regent_chaos::suite::WARM_UP_S);
    TestbedSpec {
        engine,
        profile,
        durability,
        namespaces: false,
        power_cuts: false,
        clients,
        warm_up,
        max_rate: 0,
        max_backlog_ms: None,
        keep_files: keep,
    }
}

/// Runs the faults in rotation. A failed fault is reported, and the cluster is then replaced.
async fn measure_faults(options: &Options, mut testbed: Testbed, faults: &[&Fault], report: &mut Report) -> Result<()> {
    let spec = testbed.spec().clone();
    for round in 1..=options.rounds {
        for fault in faults {
            let result = Box::pin(testbed.run_fault(fault, report)).await;
            if let Some(event) = report.events.last() {
                let (kind, gap, rejoin) = (&event.kind, event.gap_ms, &event.rejoin_method);
                let healthy_s = event.healthy_again_ms.unwrap_or_default() / 1000.0;
                println!(
                    "{round:>4}  {kind:<32} {gap:>8.1} ms  healthy after {healthy_s:>4.1} s, by {rejoin}  {}",
                    event.verdict
                );
            }
            if let Err(error) = result {
                eprintln!("{error:#}\n{}", testbed.diagnostics().await);
                testbed.shut_down(report).await?;
                testbed = Box::pin(Testbed::build(spec.clone(), options.seed + u64::from(round))).await?;
            }
        }
    }
    testbed.shut_down(report).await
}
