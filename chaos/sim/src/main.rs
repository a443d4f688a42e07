//! `regent-sim`: seeded simulation of the core.

use std::ops::RangeInclusive;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Parser;
use regent_sim::{Control, Coverage, Maintenance, Options, run};

/// Runs real decisions in a made-up world, from seeds. Exit code 1 means that an invariant broke.
#[derive(Debug, Parser)]
#[command(name = "regent-sim", version)]
struct Arguments {
    /// Seeds to run, as 1..500.
    #[arg(long, default_value = "1..100", value_parser = parse_seeds)]
    seeds: RangeInclusive<u64>,
    /// One seed only.
    #[arg(long)]
    seed: Option<u64>,
    /// Print one line of each event.
    #[arg(long)]
    trace: bool,
    /// How long faults happen, simulated milliseconds.
    #[arg(long)]
    steps: Option<u64>,
    /// Members with a database; the seed decides where it is not said.
    #[arg(long)]
    members: Option<usize>,
    /// Print a line of each seed.
    #[arg(long)]
    verbose: bool,
    /// Run an operator's procedure during the faults.
    #[arg(long)]
    maintenance: Option<Maintenance>,
    /// Inject only stalls that a cluster with default timings must ride through.
    #[arg(long)]
    stalls: bool,
    /// Switch a safeguard off.
    #[arg(long)]
    control: Option<Control>,
}

fn parse_seeds(text: &str) -> anyhow::Result<RangeInclusive<u64>> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    let number = |text: &str| text.trim_start_matches('=').parse().with_context(|| format!("'{text}' is no seed"));
    Ok(number(first)?..=number(last)?)
}

fn options(arguments: &Arguments, seed: u64) -> Options {
    let mut options = if arguments.stalls { Options::of_stalls(seed) } else { Options::of(seed) };
    if let Some(members) = arguments.members {
        (options.databases, options.witness) = (members, members == 2);
    }
    if let Some(steps) = arguments.steps {
        options.faults = steps * regent_sim::clock::MS;
    }
    options.maintenance = arguments.maintenance;
    options.trace = arguments.trace;
    match arguments.control {
        Some(control) => options.without(control),
        None => options,
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let seeds = arguments.seed.map_or_else(|| arguments.seeds.clone(), |seed| seed..=seed);
    // A broken assertion of the core is reported as a violation, not as a backtrace.
    std::panic::set_hook(Box::new(|_| {}));
    let mut coverage = Coverage::default();
    let (mut failed, mut events, mut runs) = (0_u64, 0, 0_u64);
    for seed in seeds {
        let report = run(options(&arguments, seed));
        runs += 1;
        events += report.events;
        coverage.add(&report.coverage);
        for line in &report.trace {
            println!("{line}");
        }
        if let Some(violation) = &report.violation {
            failed += 1;
            println!("seed {seed}: {}: {}", violation.invariant, violation.what);
        } else if arguments.verbose {
            let (acked, well) = (report.acknowledged, report.well_after / 1000);
            println!("seed {seed}: {} events, {acked} writes acknowledged, well after {well} ms", report.events);
        }
    }
    println!("{runs} seeds, {events} events, {failed} violations\n{coverage}");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
