//! Runs the scenarios of `chaos/scenarios.yaml`, by name or as planned for a seed.

pub mod plan;
pub mod table;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use regent_core::EngineKind;

use crate::rerun::settle;
use crate::verdict::Verdict;
use table::{Case, Table};

/// A scenario takes minutes, so CI has time for only one rerun.
const CONFIRMATIONS: u32 = 1;

/// Options of `regent-chaos scenario`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Scenarios (`site`) or single variants (`site/loss`).
    #[arg(required_unless_present_any = ["planned", "list"])]
    names: Vec<String>,
    /// Runs only on this engine. May be repeated.
    #[arg(long)]
    engine: Vec<EngineKind>,
    /// Draws one variant and engine for each name by the seed, instead of running all.
    #[arg(long)]
    draw: bool,
    /// Selects what CI runs for the seed.
    #[arg(long, conflicts_with_all = ["names", "engine", "draw"])]
    planned: bool,
    /// Prints the selection and runs nothing.
    #[arg(long)]
    list: bool,
    /// The seed of the selection and of the scenarios.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The table of scenarios.
    #[arg(long, default_value = table::PATH, hide_default_value = true)]
    table: PathBuf,
    /// More arguments for each scenario's command.
    #[arg(last = true)]
    args: Vec<String>,
}

/// Runs the selected cases one at a time. Stops at the first failure, so that the newest logs belong to it.
///
/// # Errors
/// If the table is invalid, or a name selects nothing.
pub fn run(options: &Options) -> Result<Verdict> {
    let table = Table::read(&options.table)?;
    for case in select(&table, options)? {
        if options.list {
            println!("{}", case.listing());
            continue;
        }
        println!("\n==> {case}, seed {}", options.seed);
        let began = Instant::now();
        let attempt = || execute(case, options).unwrap_or_else(|error| Verdict::of_error(&error));
        let verdict = settle(&case.to_string(), attempt(), CONFIRMATIONS, attempt);
        println!("==> {case}: {} s (planned: {} s)", began.elapsed().as_secs(), case.row.seconds);
        if verdict != Verdict::Passed {
            println!("Repeat it with: make scenario NAME={} ENGINE={} SEED={}", case.row.name, case.engine, options.seed);
            return Ok(verdict);
        }
    }
    Ok(Verdict::Passed)
}

fn select<'a>(table: &'a Table, options: &Options) -> Result<Vec<Case<'a>>> {
    if options.planned {
        return Ok(plan::plan(table, options.seed));
    }
    let cases = || table.cases().filter(|case| options.engine.is_empty() || options.engine.contains(&case.engine));
    if options.names.is_empty() {
        return Ok(cases().collect());
    }
    let mut rng = StdRng::seed_from_u64(options.seed);
    let mut selected = Vec::new();
    for name in &options.names {
        let named: Vec<_> = cases().filter(|case| case.row.name == *name || case.row.scenario() == name).collect();
        ensure!(!named.is_empty(), "no scenario '{name}' exists for the chosen engines: `make scenarios` lists all");
        if options.draw {
            selected.extend(named.choose(&mut rng));
        } else {
            selected.extend(named);
        }
    }
    Ok(selected)
}

fn execute(case: Case<'_>, options: &Options) -> Result<Verdict> {
    if let Some(need) = case.row.needs.iter().find(|need| !need.is_met()) {
        return Ok(Verdict::Skipped(format!("it needs {need}")));
    }
    let binaries = std::env::current_exe()?.with_file_name("");
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(std::iter::once(binaries).chain(std::env::split_paths(&inherited)))?;
    let (engine, seed) = (case.engine.as_str(), options.seed.to_string());
    let status = Command::new("bash")
        .args(["-euc", &format!("{} \"$@\"", case.row.run), &case.row.name])
        .args(&options.args)
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."))
        .env("PATH", path)
        .envs([("ENGINE", engine), ("REGENT_LIVE_ENGINES", engine), ("SEED", &seed), ("REGENT_LIVE_SEED", &seed)])
        // With REGENT_LIVE=0 a live test would pass without running.
        .env_remove("REGENT_LIVE")
        .status()
        .context("run bash")?;
    Ok(Verdict::of_exit(status))
}
