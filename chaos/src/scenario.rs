//! Runs the scenarios of `chaos/scenarios.yaml`: either those named on the command line, or those that CI selects for a seed. A
//! case is one variant of a scenario on one engine.

pub mod plan;
mod progress;
pub mod table;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use regent_core::EngineKind;

use crate::rerun::resolve_verdict;
use crate::verdict::Verdict;
use progress::Progress;
use table::{Case, Table};

/// Reruns that must pass after a timeout. A scenario takes minutes, so CI has time for only one.
const REQUIRED_PASSES: u32 = 1;

/// Options of `regent-chaos scenario`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Scenarios (`site`) or single variants (`site/loss`).
    #[arg(required_unless_present_any = ["all", "planned", "list"])]
    names: Vec<String>,
    /// Selects every row. With --draw, each runs on one engine.
    #[arg(long, conflicts_with = "names")]
    all: bool,
    /// Omits the rows with this name (`faults`) or need (`nodes`). May be repeated.
    #[arg(long)]
    without: Vec<String>,
    /// Records passed cases in this file, and omits those that it already lists.
    #[arg(long, value_name = "FILE")]
    progress: Option<PathBuf>,
    /// Continues after a failure, and fails at the end.
    #[arg(long)]
    keep_going: bool,
    /// Runs only on this engine. May be repeated.
    #[arg(long)]
    engine: Vec<EngineKind>,
    /// Draws one variant and engine for each name by the seed, instead of running all.
    #[arg(long)]
    draw: bool,
    /// Selects what CI runs for the seed.
    #[arg(long, conflicts_with_all = ["names", "all", "engine", "draw"])]
    planned: bool,
    /// A file with one changed path per line. The plan prefers scenarios that test them.
    #[arg(long, value_name = "FILE", requires = "planned")]
    changed: Option<PathBuf>,
    /// Leaves this much of the plan's time budget to other tests.
    #[arg(long, value_name = "SECONDS", requires = "planned")]
    reserve: Option<u32>,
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

/// Runs the selected cases one at a time. By default it stops at the first failure, so that the newest logs belong to it.
///
/// # Errors
/// If the scenario file is invalid, or a name selects nothing.
pub fn run(options: &Options) -> Result<Verdict> {
    let mut table = Table::read(&options.table)?;
    table.budget_seconds = table.budget_seconds.saturating_sub(options.reserve.unwrap_or(0));
    let progress = options.progress.as_deref().map(Progress::open).transpose()?;
    let mut cases = select(&table, options)?;
    for name in &options.without {
        ensure!(table.cases().any(|case| has_name_or_requirement(case, name)), "no scenario has the name or need '{name}'");
        cases.retain(|case| !has_name_or_requirement(*case, name));
    }
    cases.retain(|case| !progress.as_ref().is_some_and(|progress| progress.has_passed(*case)));
    if options.list {
        cases.iter().for_each(|case| println!("{}", case.list_line()));
        return Ok(Verdict::Passed);
    }
    let mut failures = Vec::new();
    for (index, &case) in cases.iter().enumerate() {
        println!("\n==> {case}, seed {} ({} of {})", options.seed, index + 1, cases.len());
        let verdict = run_case(case, options, progress.as_ref())?;
        if verdict != Verdict::Passed {
            failures.push((case, verdict));
            if !options.keep_going {
                break;
            }
        }
    }
    for (case, _) in &failures {
        println!("Failed. Repeat it with: make scenario NAME={} ENGINE={} SEED={}", case.row.name, case.engine, options.seed);
    }
    Ok(failures.into_iter().next().map_or(Verdict::Passed, |(_, verdict)| verdict))
}

fn run_case(case: Case<'_>, options: &Options, progress: Option<&Progress>) -> Result<Verdict> {
    let started = Instant::now();
    let attempt = || execute(case, options).unwrap_or_else(|error| Verdict::of_error(&error));
    let first = attempt();
    // An allowed skip passes, but is not recorded in the progress file, so that a resumed run tries the case again.
    let was_skipped = matches!(first, Verdict::Skipped(_));
    let verdict = resolve_verdict(&case.to_string(), first, REQUIRED_PASSES, attempt);
    println!("==> {case}: {} s (planned: {} s)", started.elapsed().as_secs(), case.row.seconds);
    if let Some(progress) = progress.filter(|_| verdict == Verdict::Passed && !was_skipped) {
        progress.record(case)?;
    }
    Ok(verdict)
}

fn has_name_or_requirement(case: Case<'_>, name: &str) -> bool {
    case.row.is_named(name) || case.row.needs.iter().any(|need| need.to_string() == name)
}

fn select<'a>(table: &'a Table, options: &Options) -> Result<Vec<Case<'a>>> {
    if options.planned {
        let changed = options.changed.as_ref().map(std::fs::read_to_string).transpose().context("read the changed paths")?;
        let changed: Vec<String> = changed.unwrap_or_default().lines().map(str::to_owned).collect();
        return Ok(plan::plan(table, options.seed, &changed));
    }
    let cases = || table.cases().filter(|case| options.engine.is_empty() || options.engine.contains(&case.engine));
    let mut groups: Vec<Vec<Case<'a>>> = Vec::new();
    if options.names.is_empty() {
        groups.extend(table.rows.iter().map(|row| cases().filter(|case| case.row == row).collect()));
    }
    for name in &options.names {
        let named: Vec<_> = cases().filter(|case| case.row.is_named(name)).collect();
        ensure!(!named.is_empty(), "no scenario '{name}' exists for the chosen engines: `make scenarios` lists all");
        groups.push(named);
    }
    let mut rng = StdRng::seed_from_u64(options.seed);
    Ok(if options.draw { groups.iter().filter_map(|group| group.choose(&mut rng).copied()).collect() } else { groups.concat() })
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
