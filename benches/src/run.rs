//! The run: faults by turns, so that a busy minute of the machine meets all of them.

use std::time::Duration;

use anyhow::{Context as _, Result};
use regent_chaos::report::{Conditions, Report, write_json};
use regent_chaos::suite::{Fault, SWITCHOVER, Shape, Stage, fault};
use regent_chaos::workload::install_logging;
use regent_core::settings::Durability;

use crate::figures::Figures;
use crate::{Options, floor, footprint, peer};

/// Measures everything, prints it, and writes the report.
pub(crate) async fn run(options: &Options) -> Result<Figures> {
    install_logging();
    let mut figures = Figures::default();
    let conditions = Conditions::here();
    figures.report = Report { engine: options.engine.to_string(), conditions, ..Report::default() };
    if !options.floor_only && !options.peer_only {
        // What was measured until then is not to be lost; that not all was, is a failure.
        if let Err(error) = clusters(options, &mut figures).await {
            figures.report.count_error(&error);
            eprintln!("regent-bench: {error:#}");
        }
    }
    if !options.peer_only {
        println!("{}: servers without agents", options.engine);
        match Box::pin(floor::measure(options)).await {
            Ok(floors) => (figures.floor_ms, figures.floor_switchover_ms) = (Some(floors.kill), Some(floors.switchover)),
            Err(error) => figures.floor_missing = format!("{error:#}"),
        }
    }
    if let Some(peer) = options.peer {
        figures.peer = Some(Box::pin(peer::measure(options, peer)).await);
    }
    figures.collect_phases();
    println!("\n{}", figures.tables());
    if let Some(path) = &options.report {
        write_json(&figures, path)?;
    }
    Ok(figures)
}

/// Everything that needs agents.
async fn clusters(options: &Options, figures: &mut Figures) -> Result<()> {
    let named = |name: &str| fault(name).with_context(|| format!("find the fault '{name}'"));
    let sync = [named("server killed")?, named("agent and server killed")?, &SWITCHOVER];

    println!("{}: cluster in sync mode", options.engine);
    let stage = Box::pin(Stage::build(shape(options, Durability::Sync), options.seed)).await?;
    figures.report.conditions = stage.conditions().await;
    println!("idle for {} s", options.idle_seconds);
    figures.footprint = footprint::measure(stage.cluster(), Duration::from_secs(options.idle_seconds)).await?;
    figures.member_cost = footprint::MemberCost::highest(&figures.footprint);
    measure(options, stage, &sync, &mut figures.report).await?;

    println!("{}: cluster in async mode", options.engine);
    let stage = Box::pin(Stage::build(shape(options, Durability::Async), options.seed)).await?;
    measure(options, stage, &[named("async: agent and server killed")?], &mut figures.report).await
}

fn shape(options: &Options, durability: Durability) -> Shape {
    let Options { engine, profile, clients, keep, .. } = *options;
    let at_work = std::time::Duration::from_secs(regent_chaos::suite::AT_WORK);
    Shape { engine, profile, durability, namespaces: false, power: false, clients, at_work, rate: 0, max_backlog_ms: 0, keep }
}

/// All faults by turns. A fault that fails is in the report; the cluster is given up then.
async fn measure(options: &Options, mut stage: Stage, faults: &[&Fault], report: &mut Report) -> Result<()> {
    let shape = stage.shape().clone();
    for round in 1..=options.rounds {
        for fault in faults {
            let played = Box::pin(stage.play(fault, report)).await;
            if let Some(event) = report.events.last() {
                let (kind, gap, back) = (&event.kind, event.gap_ms, &event.rejoin);
                let whole_s = event.healthy_again_ms.unwrap_or_default() / 1000.0;
                println!("{round:>4}  {kind:<32} {gap:>8.1} ms  whole after {whole_s:>4.1} s, by {back}  {}", event.verdict);
            }
            if let Err(error) = played {
                eprintln!("{error:#}\n{}", stage.story().await);
                stage.end(report).await?;
                stage = Box::pin(Stage::build(shape.clone(), options.seed + u64::from(round))).await?;
            }
        }
    }
    stage.end(report).await
}
