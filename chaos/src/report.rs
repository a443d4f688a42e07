//! The results of a run, as JSON and as tables.
//!
//! A report fails if an acknowledged write was lost, two servers acknowledged at once, or a check failed.

mod conditions;
mod quantiles;
mod tables;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::verdict::{Verdict, is_timeout};

pub use conditions::RunConditions;
pub use quantiles::Quantiles;
pub use tables::{events_table, summary_table};

/// The report of one run against one engine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// `mysql`, `mariadb`, `postgres`.
    pub engine: String,
    /// Number of faults and switchovers.
    pub rounds: u64,
    /// Writes whose commit was acknowledged to a client.
    pub acknowledged: u64,
    /// Acknowledged writes that are missing on the member that lost the most.
    pub lost: u64,
    /// Number of members whose rows were verified. 0 means that there was no primary, so the loss is unknown.
    #[serde(default)]
    #[serde(rename = "compared")]
    pub members_compared: u64,
    /// Rows that exist although their write definitely failed.
    pub phantom: u64,
    /// Acknowledgements that prove that two servers accepted writes at once, plus epochs with two primaries.
    pub double_writers: u64,
    /// Rounds that missed their deadline.
    #[serde(rename = "stuck")]
    pub timed_out: u64,
    /// Other failures: members with different rows, unexpected behaviour, errors of unknown cause.
    #[serde(default)]
    pub failed: u64,
    /// Rounds that were skipped because this machine cannot run them.
    #[serde(default)]
    pub skipped: u64,
    /// One entry per round.
    pub events: Vec<EventReport>,
    /// Gaps between acknowledgements around the faults.
    pub gap_ms: Quantiles,
    /// The gaps between acknowledgements, by kind of fault.
    pub gap_ms_by_kind: BTreeMap<String, Quantiles>,
    /// Longest time in which two servers *reported* being writable. That implies stale reads, but not that both accepted writes.
    pub both_writable_ms: f64,
    pub conditions: RunConditions,
}

/// One fault or switchover.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EventReport {
    /// The name of the fault.
    pub kind: String,
    /// The member that the fault targeted.
    pub member: String,
    /// The primary afterwards, which may be the same member. Empty if there was none.
    pub successor: String,
    /// Longest time without an acknowledgement.
    pub gap_ms: f64,
    /// Writes acknowledged until the next event. `None` if they were not counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<u64>,
    /// How many of the `acknowledged` writes are missing on the member that lost the most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<u64>,
    /// Milliseconds of each promotion phase, from the cluster's history.
    pub phases_ms: BTreeMap<String, f64>,
    /// From the fault until all members were healthy again.
    pub healthy_again_ms: Option<f64>,
    /// How the former primary rejoined: `follow` or `reclone`. Empty if it never left.
    #[serde(rename = "rejoin")]
    pub rejoin_method: String,
    /// `ok`, or what was wrong.
    pub verdict: String,
}

impl Report {
    /// Adds an event. Its write gap (the time without an acknowledged write) enters the quantiles only if `count_gap` is set.
    pub fn add(&mut self, event: EventReport, count_gap: bool) {
        self.rounds += 1;
        if count_gap {
            self.gap_ms_by_kind.entry(event.kind.clone()).or_default().add(event.gap_ms);
            self.gap_ms.add(event.gap_ms);
        }
        self.events.push(event);
    }

    /// Counts an error by its type: as a timeout or as a failure.
    pub fn count_error(&mut self, error: &anyhow::Error) {
        if is_timeout(error) {
            self.timed_out += 1;
        } else {
            self.failed += 1;
        }
    }

    pub fn verdict(&self) -> Verdict {
        if self.lost + self.phantom + self.double_writers + self.failed > 0 {
            Verdict::Failed(self.format_totals())
        } else if self.skipped > 0 {
            Verdict::Skipped(self.format_totals())
        } else if self.timed_out > 0 {
            Verdict::TimedOut(self.format_totals())
        } else {
            Verdict::Passed
        }
    }

    /// Whether every round ran and passed.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.verdict() == Verdict::Passed
    }

    /// Writes the report as JSON.
    pub fn write(&self, path: &Path) -> Result<()> {
        write_json(self, path)
    }
}

/// Writes a value as pretty-printed JSON.
pub fn write_json(value: &impl Serialize, path: &Path) -> Result<()> {
    let text = serde_json::to_string_pretty(value).context("encode the report")?;
    std::fs::write(path, text + "\n").with_context(|| format!("write report {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: &str, gap_ms: f64) -> EventReport {
        EventReport { kind: kind.to_owned(), gap_ms, ..EventReport::default() }
    }

    #[test]
    fn every_violation_fails_the_run_even_after_a_timeout() {
        assert_eq!(Report::default().verdict(), Verdict::Passed);
        for broken in [
            Report { lost: 1, ..Report::default() },
            Report { phantom: 1, ..Report::default() },
            Report { double_writers: 1, ..Report::default() },
            Report { failed: 1, ..Report::default() },
        ] {
            assert!(matches!(broken.verdict(), Verdict::Failed(_)), "{broken:?}");
            assert!(matches!(Report { timed_out: 1, ..broken }.verdict(), Verdict::Failed(_)));
        }
        assert!(matches!(Report { timed_out: 1, ..Report::default() }.verdict(), Verdict::TimedOut(_)));
        assert!(matches!(Report { skipped: 1, ..Report::default() }.verdict(), Verdict::Skipped(_)));
    }

    #[test]
    fn gaps_are_aggregated_overall_and_by_kind() {
        let mut report = Report::default();
        report.add(event("kill server", 50.0), true);
        report.add(event("switchover", 10.0), true);
        report.add(event("both others gone", 9000.0), false);
        assert_eq!((report.rounds, report.gap_ms.max, report.gap_ms_by_kind["switchover"].p50), (3, 50.0, 10.0));
    }

    #[test]
    fn report_round_trips_through_json() {
        let mut report = Report { engine: "mysql".to_owned(), acknowledged: 7, ..Report::default() };
        report.add(event("kill server", 50.0), true);
        let text = serde_json::to_string(&report).expect("encoded");
        assert_eq!(serde_json::from_str::<Report>(&text).expect("decoded"), report);
        assert!(text.contains(r#""gap_ms":{"p50":50.0,"p95":50.0,"p99":50.0,"max":50.0"#), "{text}");
    }
}
