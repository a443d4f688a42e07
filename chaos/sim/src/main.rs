//! `regent-sim`: seeded simulation of the core.

use std::ops::RangeInclusive;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Parser;
use regent_sim::{Control, Coverage, Maintenance, Options, run};

/// Runs the real decision code in a seeded simulation. Exit code 1 means that an invariant was violated.
#[derive(Debug, Parser)]
#[command(name = "regent-sim", version)]
struct Arguments {
    /// Seeds to run, as 1..500.
    #[arg(long, default_value = "1..100", value_parser = parse_seeds)]
    seeds: RangeInclusive<u64>,
    /// One seed only.
    #[arg(long)]
    seed: Option<u64>,
    /// Print one line per event.
    #[arg(long)]
    trace: bool,
    /// How long to inject faults, in simulated milliseconds.
    #[arg(long)]
    steps: Option<u64>,
    /// Members with a database. By default the seed decides.
    #[arg(long)]
    members: Option<usize>,
    /// Print one line per seed.
    #[arg(long)]
    verbose: bool,
    /// Run an operator's procedure during the faults.
    #[arg(long)]
    maintenance: Option<Maintenance>,
    /// Inject only stalls that a cluster with default timings must ride through.
    #[arg(long)]
    stalls: bool,
    /// Keep all members slow. With --stalls, the only other fault is the loss of the primary's host.
    #[arg(long)]
    slow: bool,
    /// Run two members with power fencing.
    #[arg(long, conflicts_with = "members")]
    power_fencing: bool,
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
    let mut options = if arguments.stalls { Options::with_stalls(seed) } else { Options::from_seed(seed) };
    if let Some(members) = arguments.members {
        (options.database_count, options.witness) = (members, members == 2);
    }
    if arguments.power_fencing {
        options = options.with_power_fencing();
    }
    if let Some(steps) = arguments.steps {
        options.fault_duration = steps * regent_sim::clock::MS;
    }
    options.maintenance = arguments.maintenance;
    options.slow = arguments.slow;
    options.trace = arguments.trace;
    match arguments.control {
        Some(control) => options.with_control(control),
        None => options,
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let seeds = arguments.seed.map_or_else(|| arguments.seeds.clone(), |seed| seed..=seed);
    // Silence the panic output, because a failed assertion in the core is reported as a violation.
    std::panic::set_hook(Box::new(|_| {}));
    let mut coverage = Coverage::default();
    let (mut failed, mut events, mut runs) = (0_u64, 0, 0_u64);
    for seed in seeds {
        let report = run(options(&arguments, seed));
        runs += 1;
        events += report.events;
        coverage.merge(&report.coverage);
        for line in &report.trace {
            println!("{line}");
        }
        if let Some(violation) = &report.violation {
            failed += 1;
            println!("seed {seed}: {}: {}", violation.invariant, violation.message);
        } else if arguments.verbose {
            let (acked, recovery_ms) = (report.acknowledged_writes, report.recovery_time / 1000);
            println!("seed {seed}: {} events, {acked} writes acknowledged, well after {recovery_ms} ms", report.events);
        }
    }
    println!("{runs} seeds, {events} events, {failed} violations\n{coverage}");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
