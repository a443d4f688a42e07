//! What a run found, as JSON for machines and as tables for people.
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

pub use conditions::Conditions;
pub use quantiles::Quantiles;
pub use tables::{events_table, summary_table};

/// The report of one run against one engine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// `mysql`, `mariadb`, `postgres`.
    pub engine: String,
    /// How many faults or switchovers were carried out.
    pub rounds: u64,
    /// Writes that clients were told are committed.
    pub acknowledged: u64,
    /// Of these, how many are not there; of the member that lacks most.
    pub lost: u64,
    /// Members whose rows were compared with what clients were told. None: nobody served, and nobody knows what is lost.
    #[serde(default)]
    pub compared: u64,
    /// Rows that clients were told, for certain, are not committed, but are there.
    pub phantom: u64,
    /// Acknowledgements that only a second writer can have given, and epochs that had two members.
    pub double_writers: u64,
    /// Rounds that missed their deadline.
    pub stuck: u64,
    /// Other failures: members with different rows, unexpected behaviour, errors of unknown cause.
    #[serde(default)]
    pub failed: u64,
    /// Rounds that this machine cannot run.
    #[serde(default)]
    pub skipped: u64,
    /// One entry a round.
    pub events: Vec<EventReport>,
    /// Gaps between acknowledgements around the faults.
    pub gap_ms: Quantiles,
    /// The same by kind of event.
    pub gap_ms_by_kind: BTreeMap<String, Quantiles>,
    /// Where two servers *said* that they are writable at once, longest, ms: an observation (stale reads), no second writer.
    pub both_writable_ms: f64,
    /// On what all this rests.
    pub conditions: Conditions,
}

/// One fault or switchover.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EventReport {
    /// What was done.
    pub kind: String,
    /// To whom.
    pub member: String,
    /// Who served afterwards; the same member where nothing had to change, empty if nobody served.
    pub successor: String,
    /// Longest time without an acknowledgement.
    pub gap_ms: f64,
    /// Writes that were acknowledged until the next event; none where nobody counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<u64>,
    /// Of these, how many are not there; of the member that lacks most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<u64>,
    /// Milliseconds of each phase, from the cluster's history.
    pub phases_ms: BTreeMap<String, f64>,
    /// From the fault until all members were healthy again.
    pub healthy_again_ms: Option<f64>,
    /// How the former primary came back: follow, reclone; empty if it never left.
    pub rejoin: String,
    /// `ok`, or what was wrong.
    pub verdict: String,
}

// === impl Report ===

impl Report {
    /// Adds an event and counts it.
    pub fn add(&mut self, event: EventReport, gap_counts: bool) {
        self.rounds += 1;
        if gap_counts {
            self.gap_ms_by_kind.entry(event.kind.clone()).or_default().add(event.gap_ms);
            self.gap_ms.add(event.gap_ms);
        }
        self.events.push(event);
    }

    /// Counts an error by its type: as a timeout or as a failure.
    pub fn count_error(&mut self, error: &anyhow::Error) {
        if is_timeout(error) {
            self.stuck += 1;
        } else {
            self.failed += 1;
        }
    }

    /// The verdict of the run.
    pub fn verdict(&self) -> Verdict {
        if self.lost + self.phantom + self.double_writers + self.failed > 0 {
            Verdict::Failed(self.totals())
        } else if self.skipped > 0 {
            Verdict::Skipped(self.totals())
        } else if self.stuck > 0 {
            Verdict::TimedOut(self.totals())
        } else {
            Verdict::Passed
        }
    }

    /// Whether every round ran and passed.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.verdict() == Verdict::Passed
    }

    /// Writes it as JSON.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write(&self, path: &Path) -> Result<()> {
        write_json(self, path)
    }
}

/// Writes anything as readable JSON.
///
/// # Errors
/// If the file cannot be written.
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
            assert!(matches!(Report { stuck: 1, ..broken }.verdict(), Verdict::Failed(_)));
        }
        assert!(matches!(Report { stuck: 1, ..Report::default() }.verdict(), Verdict::TimedOut(_)));
        assert!(matches!(Report { skipped: 1, ..Report::default() }.verdict(), Verdict::Skipped(_)));
    }

    #[test]
    fn gaps_are_summed_up_over_all_and_by_kind() {
        let mut report = Report::default();
        report.add(event("kill server", 50.0), true);
        report.add(event("switchover", 10.0), true);
        report.add(event("both others gone", 9000.0), false);
        assert_eq!((report.rounds, report.gap_ms.max, report.gap_ms_by_kind["switchover"].p50), (3, 50.0, 10.0));
    }

    #[test]
    fn the_report_is_read_back_as_it_was_written() {
        let mut report = Report { engine: "mysql".to_owned(), acknowledged: 7, ..Report::default() };
        report.add(event("kill server", 50.0), true);
        let text = serde_json::to_string(&report).expect("encoded");
        assert_eq!(serde_json::from_str::<Report>(&text).expect("decoded"), report);
        assert!(text.contains(r#""gap_ms":{"p50":50.0,"p95":50.0,"p99":50.0,"max":50.0"#), "{text}");
    }
}
