//! Tests of the test harness and the manual, including that the harness's checks detect the errors they are meant to.

mod apps_manual;
mod docs;
mod reruns;
mod rotation;
mod runner;
mod scenarios;

use std::fs;
use std::process::Command;

/// The result of running `regent-chaos` on a fixture. The fixture appends its seed to the file `$RUNS` each time it runs.
#[derive(Debug)]
struct Outcome {
    passed: bool,
    seeds: Vec<String>,
    summary: String,
}

fn run_chaos(args: &[&str], variables: &[(&str, &str)]) -> Outcome {
    let directory = tempfile::tempdir().expect("create a directory");
    let (runs, summary) = (directory.path().join("runs"), directory.path().join("summary"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_regent-chaos"));
    command.args(args).env("RUNS", &runs).env("REGENT_SUMMARY", &summary).env_remove("REGENT_ALLOW_SKIPS");
    let output = command.envs(variables.iter().copied()).output().expect("run regent-chaos");
    eprintln!("{}", String::from_utf8_lossy(&output.stderr));
    Outcome {
        passed: output.status.success(),
        seeds: fs::read_to_string(runs).unwrap_or_default().lines().map(str::to_owned).collect(),
        summary: fs::read_to_string(summary).unwrap_or_default(),
    }
}

impl Outcome {
    #[track_caller]
    fn assert_failed_after(&self, runs: usize) {
        assert!(!self.passed && self.seeds.len() == runs, "{self:?}");
    }
}
