//! The policy for timeouts and skips, shared by tests, faults and scenarios.

use std::fs::File;
use std::io::Write as _;

use anyhow::{Context as _, Result};

use crate::verdict::Verdict;

/// How often in a row a single test or fault must pass after a timeout.
pub const REQUIRED_PASSES: u32 = 3;
/// The most tests or faults that may time out in one run and still be rerun. With more, the run fails, because a slow machine
/// does not explain so many timeouts.
pub const MAX_TIMEOUTS: usize = 3;

/// Turns the `first` verdict of `name` into a pass or a failure.
///
/// After a timeout, `rerun` must pass `required_passes` times in a row. A skip fails unless `REGENT_ALLOW_SKIPS=1` is set. The
/// result is never a timeout, so nested runners do not multiply reruns.
pub fn resolve_verdict(name: &str, first: Verdict, required_passes: u32, mut rerun: impl FnMut() -> Verdict) -> Verdict {
    match first {
        Verdict::Passed => Verdict::Passed,
        Verdict::Failed(message) => Verdict::Failed(format!("{name}: {message}")),
        Verdict::Skipped(reason) => resolve_skip(name, &reason),
        Verdict::TimedOut(message) => {
            let message = message.lines().next().unwrap_or_default();
            for run in 1..=required_passes {
                println!("\n{name} timed out ({message}). Rerun {run} of {required_passes}, with the same seed.");
                let verdict = rerun();
                if verdict != Verdict::Passed {
                    return Verdict::Failed(format!("{name}, rerun {run} after a timeout: {verdict}"));
                }
            }
            Verdict::of(add_to_summary(&format!("UNSTABLE: {name} passed after a timeout: {message}")))
        }
    }
}

/// Fails a skip unless `REGENT_ALLOW_SKIPS=1` is set.
pub fn resolve_skip(name: &str, reason: &str) -> Verdict {
    if std::env::var_os("REGENT_ALLOW_SKIPS").is_some_and(|value| value == "1") {
        return Verdict::of(add_to_summary(&format!("SKIPPED: {name}: {reason}")));
    }
    Verdict::Failed(format!("{name} was skipped: {reason}. Set REGENT_ALLOW_SKIPS=1 to accept skips on this machine."))
}

/// Prints the line, and appends it to the file named by `REGENT_SUMMARY`. The script that set this variable (`.ci/run` or
/// `chaos/harness.sh`) prints the file when it exits.
fn add_to_summary(line: &str) -> Result<()> {
    println!("{line}");
    let Some(path) = std::env::var_os("REGENT_SUMMARY") else { return Ok(()) };
    let file = File::options().create(true).append(true).open(&path);
    file.and_then(|mut file| writeln!(file, "{line}")).with_context(|| format!("append to {}", path.display()))
}
