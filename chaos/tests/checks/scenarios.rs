//! Tests the runner behind `make scenario`, using temporary scenario files with shell commands.

use serde_json::json;

use crate::{Outcome, run_chaos};

/// Runs `name` from a scenario file with one entry, which executes the shell command `first` in its first run and `later` in
/// reruns.
fn run(name: &str, first: &str, later: &str) -> Outcome {
    let script = format!(". chaos/verdict.sh; echo $SEED >>$RUNS; if [ $(wc -l <$RUNS) = 1 ]; then {first}; else {later}; fi; :");
    let table = json!({ "budget_seconds": 1, "rows": [{ "name": "site/loss", "seconds": 1, "run": script }] });
    let file = tempfile::NamedTempFile::new().expect("create the table");
    std::fs::write(&file, table.to_string()).expect("write the table");
    run_chaos(&["scenario", name, "--engine=mysql", "--seed=7", &format!("--table={}", file.path().display())], &[])
}

#[test]
fn timed_out_scenario_is_rerun_once_with_the_same_seed_and_reported_as_unstable() {
    let outcome = run("site", "timed_out 'a primary'", "true");
    assert!(outcome.passed && outcome.summary.starts_with("UNSTABLE: site/loss on mysql"), "{outcome:?}");
    assert_eq!(outcome.seeds, ["7"; 2]);
    run("site", "timed_out 'a primary'", "timed_out 'a primary'").assert_failed_after(2);
}

#[test]
fn failure_or_skip_is_not_rerun() {
    for first in ["false", "exit 124", "kill $$", "skip 'no root'"] {
        run("site/loss", first, "true").assert_failed_after(1);
    }
}

#[test]
fn unknown_scenario_name_fails_without_running_anything() {
    run("site/los", "true", "true").assert_failed_after(0);
}

#[test]
fn reserved_time_shortens_the_plan() {
    let rows = ["one", "two"].map(|name| json!({ "name": name, "seconds": 1, "run": "echo $SEED >>$RUNS" }));
    let file = tempfile::NamedTempFile::new().expect("create the table");
    std::fs::write(&file, json!({ "budget_seconds": 2, "rows": rows }).to_string()).expect("write the table");
    let table = format!("--table={}", file.path().display());
    let runs = |seconds| run_chaos(&["scenario", "--planned", "--reserve", seconds, &table], &[]).seeds.len();
    assert_eq!(["0", "1", "9"].map(runs), [2, 1, 0]);
}

#[test]
fn excluding_an_unknown_scenario_name_is_an_error() {
    run_chaos(&["scenario", "--list", "--without=nodse"], &[]).assert_failed_after(0);
}

#[test]
fn resumed_run_repeats_only_failed_and_skipped_scenarios() {
    let rows = [("fails", 1), ("passes", 0), ("skips", 77)]
        .map(|(name, status)| json!({ "name": name, "seconds": 1, "run": format!("echo {name} >>$RUNS; exit {status}") }));
    let directory = tempfile::tempdir().expect("create a directory");
    let [table, progress] = ["table", "progress"].map(|name| directory.path().join(name).display().to_string());
    std::fs::write(&table, json!({ "budget_seconds": 1, "rows": rows }).to_string()).expect("write the table");
    let args = ["scenario", "--all", "--draw", "--keep-going", "--table", &table, "--progress", &progress];
    let run = || run_chaos(&args, &[("REGENT_ALLOW_SKIPS", "1")]);
    run().assert_failed_after(3);
    assert_eq!(run().seeds, ["fails", "skips"]);
}
