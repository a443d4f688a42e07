//! Cargo's runner for test executables: reruns tests that timed out and fails tests that were skipped.
//!
//! The test harness names the tests that failed. The [journal](regent_testkit::journal) says which of them timed out.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use regent_testkit::journal::{self, Entry, Kind};

use crate::rerun::{MAX_TIMEOUTS, REQUIRED_PASSES, resolve_skip, resolve_verdict};
use crate::verdict::Verdict;

/// The exit status of a test harness that ran to its end and saw failures.
const EXIT_TESTS_FAILED: i32 = 101;

/// Options of `regent-chaos test-runner`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The test executable.
    executable: PathBuf,
    /// Its arguments.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    args: Vec<String>,
}

/// One run of a test executable.
struct Run {
    status: ExitStatus,
    failed_tests: Vec<String>,
    journal: Vec<Entry>,
}

/// Runs the executable, and then each test that timed out, alone.
///
/// # Errors
/// If a test failed for any other reason.
pub fn run(options: &Options) -> Result<Verdict> {
    let first = Run::execute(&options.executable, &options.args)?;
    let mut verdict = first.skip_verdict();
    for Entry { test, message, .. } in first.timeouts()? {
        let args = ["--nocapture", "--include-ignored", "--exact", test].map(str::to_owned);
        let rerun = || match Run::execute(&options.executable, &args) {
            Ok(run) => Verdict::of_exit(run.status).and(run.skip_verdict()),
            Err(error) => Verdict::of_error(&error),
        };
        verdict = verdict.and(resolve_verdict(test, Verdict::TimedOut(message.clone()), REQUIRED_PASSES, rerun));
    }
    Ok(verdict)
}

impl Run {
    fn execute(executable: &Path, args: &[String]) -> Result<Self> {
        let journal = tempfile::NamedTempFile::new().context("create the journal")?;
        let mut command = Command::new(executable);
        command.args(args).env(journal::PATH_VARIABLE, journal.path()).stdout(Stdio::piped());
        let mut child = command.spawn().with_context(|| format!("run {}", executable.display()))?;
        let mut output = Vec::new();
        for line in BufReader::new(child.stdout.take().context("read the output of the tests")?).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            println!("{line}");
            output.push(line);
        }
        let status = child.wait()?;
        let entries: Option<_> = std::fs::read_to_string(journal.path())?.lines().map(Entry::parse).collect();
        Ok(Self { status, failed_tests: failed_tests(&output), journal: entries.context("the journal is malformed")? })
    }

    fn entries(&self, kind: Kind) -> impl Iterator<Item = &Entry> {
        self.journal.iter().filter(move |entry| entry.kind == kind)
    }

    fn skip_verdict(&self) -> Verdict {
        self.entries(Kind::Skip).map(|skip| resolve_skip(&skip.test, &skip.message)).fold(Verdict::Passed, Verdict::and)
    }

    /// Returns the journal's timeout entry for each failed test. Returns an error if anything failed for another reason, or if
    /// more than `MAX_TIMEOUTS` tests failed.
    fn timeouts(&self) -> Result<Vec<&Entry>> {
        if self.status.success() {
            return Ok(Vec::new());
        }
        let finished = self.status.code() == Some(EXIT_TESTS_FAILED) && !self.failed_tests.is_empty();
        ensure!(finished, "the tests ended with {}", self.status);
        if let Some(panic) = self.entries(Kind::Panic).next() {
            bail!("{}: {}", panic.test, panic.message);
        }
        ensure!(self.failed_tests.len() <= MAX_TIMEOUTS, "more than {MAX_TIMEOUTS} tests failed");
        let timeout_of = |test: &String| {
            let timeout = self.entries(Kind::Timeout).find(|entry| entry.test == *test);
            timeout.with_context(|| format!("{test} failed without a timeout"))
        };
        self.failed_tests.iter().map(timeout_of).collect()
    }
}

/// Parses the test names under the harness's last "failures:" heading, because stable Rust has no machine-readable test report.
fn failed_tests(output: &[String]) -> Vec<String> {
    let Some(heading) = output.iter().rposition(|line| line == "failures:") else { return Vec::new() };
    output[heading + 1..].iter().map_while(|line| line.strip_prefix("    ")).map(str::to_owned).collect()
}
