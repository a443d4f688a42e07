//! Checks that `scenarios.yaml` lists every scenario, and that CI's seeded selection covers them all within its time budget.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use regent_chaos::scenario::plan::{plan, total_seconds};
use regent_chaos::scenario::table::{self, Case, Table};

/// With fewer, chance alone puts one of the long scenarios below its share.
const SEEDS: u64 = 12_000;

/// Executable scripts that have no row in `scenarios.yaml`. They provision, measure, or are a step of a scenario or of `make
/// test-kube`.
const OTHER_SCRIPTS: &str = "cargo deny install prepare programs retry scenario test test-all test-quick versions \
    kube/apart kube/apiserver kube/build kube/check kube/control-plane kube/csi kube/demo kube/down kube/image kube/images \
    kube/inside kube/kube-proxy kube/lost-secret kube/many kube/network kube/node kube/node-init kube/test kube/token \
    kube/turn kube/up kube/volumes";

static TABLE: LazyLock<Table> = LazyLock::new(|| Table::read(Path::new(table::PATH)).expect("read the table"));
/// The table of a run with the chart tests, which take their time from the scenarios.
static WITH_CHARTS: LazyLock<Table> = LazyLock::new(|| {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.ci/chart-seconds");
    let output = std::process::Command::new(script).env("SEED", "0").output().expect("run the script");
    let seconds: u32 = String::from_utf8_lossy(&output.stdout).trim().parse().expect("a number of seconds");
    let mut table = Table::read(Path::new(table::PATH)).expect("read the table");
    table.budget_seconds -= seconds;
    table
});
/// The cases that CI selects for each seed when no files have changed, indexed by seed.
static PLANS: LazyLock<Vec<Vec<Case<'static>>>> =
    LazyLock::new(|| (0..SEEDS).map(|seed| plan(table_of(seed), seed, &[])).collect());

/// As in `.ci/chart-seconds`, a third of the seeds run the chart tests.
fn table_of(seed: u64) -> &'static Table {
    if (seed / 3).is_multiple_of(3) { &WITH_CHARTS } else { &TABLE }
}

/// The shell command of each scenario variant on each engine, split at spaces.
fn commands() -> Vec<Vec<String>> {
    let words = |case: Case<'_>| case.row.run.replace("$ENGINE", case.engine.as_str()).split(' ').map(str::to_owned).collect();
    TABLE.cases().map(words).collect()
}

/// The files in a directory of `chaos/` that end in `suffix`, keyed by their name without the suffix.
fn files(directory: &str, suffix: &str) -> BTreeMap<String, PathBuf> {
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(directory)).expect("list the directory");
    let named = |entry: fs::DirEntry| Some((entry.file_name().to_str()?.strip_suffix(suffix)?.to_owned(), entry.path()));
    entries.flatten().filter_map(named).collect()
}

#[test]
fn every_scenario_variant_is_in_at_least_one_in_400_ci_plans() {
    for case in TABLE.cases() {
        let runs = PLANS.iter().flatten().filter(|other| **other == case).count();
        assert!(runs as u64 * 400 >= SEEDS, "{case} runs for {runs} of {SEEDS} seeds");
    }
}

#[test]
fn every_ci_plan_fits_the_time_budget_and_runs_the_fault_suite_on_all_engines() {
    for (seed, plan) in (0..).zip(PLANS.iter()) {
        assert!(total_seconds(plan) <= table_of(seed).budget_seconds, "seed {seed} needs {} s", total_seconds(plan));
        let engines: BTreeSet<_> =
            plan.iter().filter(|case| case.row.scenario() == "faults").map(|case| case.engine.as_str()).collect();
        assert_eq!(engines.len(), 3, "seed {seed}");
    }
}

#[test]
fn ci_plan_is_determined_by_the_seed() {
    assert_eq!(plan(&TABLE, 7, &[]), plan(&TABLE, 7, &[]));
    assert_ne!(plan(&TABLE, 7, &[]), plan(&TABLE, 8, &[]));
}

#[test]
fn every_ci_plan_includes_a_scenario_for_the_changed_file() {
    for (path, expected) in [("agent/proxy/src/lib.rs", "proxy"), ("chaos/data/test_dns.py", "dns-outage")] {
        for seed in 0..100 {
            let plan = plan(table_of(seed), seed, &[path.to_owned()]);
            assert!(plan.iter().any(|case| case.row.name.contains(expected)), "seed {seed} ignores {path}");
            assert!(total_seconds(&plan) <= table_of(seed).budget_seconds);
        }
    }
}

#[test]
fn path_rules_name_existing_files_and_scenarios() {
    let listing = std::process::Command::new("git").args(["ls-files", "--full-name", ":/"]).output().expect("run git");
    let tracked = String::from_utf8_lossy(&listing.stdout);
    for (part, names) in &TABLE.paths {
        assert!(tracked.contains(part), "no path contains {part}");
        assert!(names.iter().all(|name| TABLE.rows.iter().any(|row| row.is_named(name))), "unknown scenario in {names:?}");
    }
}

#[test]
fn every_scenario_has_a_unique_name_an_engine_and_a_duration() {
    let mut names = BTreeSet::new();
    for row in &TABLE.rows {
        assert!(names.insert(row.name.clone()) && !row.engines.is_empty() && row.seconds > 0, "{row:?}");
    }
}

#[test]
fn every_live_test_is_listed_in_scenarios_yaml() {
    let words = commands().concat();
    let filters: Vec<&str> = words.windows(2).filter(|pair| pair[0] == "live").map(|pair| pair[1].trim_matches('\'')).collect();
    let mut tests = Vec::new();
    for (module, path) in files("tests/live", ".rs") {
        let source = fs::read_to_string(path).expect("read the test");
        let names = source.split("test]\n").skip(1).filter_map(|rest| rest.split_once("fn ")?.1.split_once('('));
        tests.extend(names.map(|(name, _)| format!("{module}::{name}")));
    }
    for test in &tests {
        assert!(filters.iter().any(|filter| test.starts_with(*filter)), "no row runs {test}");
    }
    // Check the filters too, because Cargo reports success for a filter that matches nothing.
    for filter in filters {
        assert!(tests.iter().any(|test| test.starts_with(filter)), "{filter} matches no test");
    }
}

#[test]
fn every_scenario_script_is_listed_in_scenarios_yaml() {
    let words = commands().concat();
    for directory in ["", "kube/"] {
        for (name, path) in files(directory, ".sh") {
            let name = format!("{directory}{name}");
            let is_library = fs::metadata(path).expect("read the file mode").permissions().mode() & 0o100 == 0;
            let is_known = words.contains(&format!("chaos/{name}.sh")) || OTHER_SCRIPTS.split(' ').any(|other| other == name);
            assert!(is_library || is_known, "add chaos/{name}.sh to scenarios.yaml or to OTHER_SCRIPTS");
        }
    }
}

#[test]
fn every_pytest_scenario_is_listed_in_scenarios_yaml() {
    let commands = commands();
    for suite in ["data", "manual", "pods"] {
        for (name, _) in files(suite, ".py").into_iter().filter(|(name, _)| name.starts_with("test_")) {
            let (file, runners) = (format!("{name}.py"), ["run", "fresh"].map(|script| format!("chaos/{suite}/{script}.sh")));
            let is_run =
                commands.iter().any(|words| words.contains(&file) && runners.iter().any(|runner| words.contains(runner)));
            assert!(is_run, "no row runs {suite}/{file}");
        }
    }
}
