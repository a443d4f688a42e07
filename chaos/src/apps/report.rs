//! Checks the connection pools' results against their limits, and formats them as a table or JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{CellAlignment, Table};
use serde::Serialize;

use super::measure::{Measurement, Timeline};
use super::pool::PoolName;
use super::round::Round;
use super::{Fault, Route, client};
use crate::verdict::Verdict;

/// Every pool must recover this soon after the promotion.
const RECOVERY_LIMIT_MS: u64 = 2000;

#[derive(Serialize)]
pub(super) struct Report(Vec<PoolRound>);

/// The result of one pool in one round.
#[derive(Serialize)]
struct PoolRound {
    fault: Fault,
    round: u32,
    #[serde(flatten)]
    pool: PoolName,
    #[serde(flatten)]
    timeline: Timeline,
    #[serde(flatten)]
    measured: Measurement,
}

impl Report {
    pub(super) fn new(rounds: &[Round], rows: &BTreeSet<u64>) -> Self {
        let mut results = Vec::new();
        for &Round { fault, number, timeline, ref pools } in rounds {
            for (pool, requests) in pools {
                let measured = Measurement::new(requests, timeline, rows);
                results.push(PoolRound { fault, round: number, pool: *pool, timeline, measured });
            }
        }
        Self(results)
    }

    /// Fails if an acknowledged write was lost. Stuck pools are not checked here, because they fail their round.
    pub(super) fn data_verdict(&self) -> Verdict {
        self.violations(PoolRound::lost_writes).map_or(Verdict::Passed, Verdict::Failed)
    }

    /// Fails if a planned change of primary reported an error for a commit that succeeded.
    pub(super) fn commit_verdict(&self) -> Verdict {
        self.violations(PoolRound::misreported_commits).map_or(Verdict::Passed, Verdict::Failed)
    }

    /// Returns `TimedOut` if a pool recovered late or never. For `service_delay`, see [`super::Platform::SERVICE_DELAY`].
    pub(super) fn recovery_verdict(&self, service_delay: Duration) -> Verdict {
        self.violations(|result| result.late_recovery(service_delay)).map_or(Verdict::Passed, Verdict::TimedOut)
    }

    fn violations(&self, check: impl Fn(&PoolRound) -> Option<String>) -> Option<String> {
        let describe =
            |result: &PoolRound| Some(format!("{}, round {}: {} {}", result.fault, result.round, result.pool, check(result)?));
        let lines: Vec<String> = self.0.iter().filter_map(describe).collect();
        (!lines.is_empty()).then(|| lines.join("\n  "))
    }
}

impl PoolRound {
    fn lost_writes(&self) -> Option<String> {
        let lost = &self.measured.lost;
        lost.first().map(|id| format!("lost {} acknowledged writes, first ID {id}", lost.len()))
    }

    fn misreported_commits(&self) -> Option<String> {
        let count = self.measured.failed_but_committed.len();
        let is_planned = matches!(self.fault, Fault::Switchover | Fault::RollingRestart);
        (is_planned && count > 0).then(|| format!("got an error for {count} successful commits"))
    }

    /// The time after the promotion in which the pool cannot reach the new primary, whatever Regent does.
    fn unavoidable_delay_ms(&self, service_delay: Duration) -> u64 {
        if self.pool.path != Route::Service {
            return 0;
        }
        // Behind a Service, nothing closes the connections to a lost node, so allow for the driver's timeouts.
        let Timeline { fault_ms, promoted_ms, .. } = self.timeline;
        let hangs_until_ms = fault_ms + if self.fault == Fault::NodeLoss { client::max_hang_ms(self.pool.client) } else { 0 };
        hangs_until_ms.saturating_sub(promoted_ms.unwrap_or(fault_ms)).max(service_delay.as_millis() as u64)
    }

    fn late_recovery(&self, service_delay: Duration) -> Option<String> {
        let limit_ms = RECOVERY_LIMIT_MS + self.unavoidable_delay_ms(service_delay);
        let Some(ms) = self.measured.recovery_ms else { return Some("did not recover".into()) };
        (ms > limit_ms).then(|| format!("recovered after {ms} ms (limit {limit_ms} ms)"))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut groups: BTreeMap<(Fault, PoolName), Vec<&Measurement>> = BTreeMap::new();
        for result in &self.0 {
            groups.entry((result.fault, result.pool)).or_default().push(&result.measured);
        }
        let header = ["fault", "pool", "commits", "errors", "longest\nstall ms", "recovery\nms", "lost", "failed but\ncommitted"];
        let mut table = Table::new();
        table.load_style(UTF8_FULL_CONDENSED).set_header(header);
        for ((fault, pool), rounds) in groups {
            table.add_row([fault.to_string(), pool.to_string()].into_iter().chain(summary(&rounds)).collect::<Vec<_>>());
        }
        table.column_iter_mut().skip(2).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
        write!(f, "{table}\nCounts are totals of all rounds. Times are those of the worst round.")
    }
}

fn summary(rounds: &[&Measurement]) -> [String; 6] {
    let total = |count: fn(&Measurement) -> usize| rounds.iter().copied().map(count).sum::<usize>().to_string();
    let recovery = rounds.iter().try_fold(0, |worst, round| Some(round.recovery_ms?.max(worst)));
    [
        total(|round| round.acknowledged),
        total(|round| round.errors.values().sum()),
        rounds.iter().map(|round| round.longest_stall_ms).max().unwrap_or_default().to_string(),
        recovery.map_or_else(|| "never".to_owned(), |ms| ms.to_string()),
        total(|round| round.lost.len()),
        total(|round| round.failed_but_committed.len()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apps::options::Client;

    fn report(fault: Fault, path: Route, measured: Measurement) -> Report {
        let timeline = Timeline { fault_ms: 0, promoted_ms: Some(3000), end_ms: 0 };
        Report(vec![PoolRound { fault, round: 1, pool: PoolName { path, client: Client::Go }, timeline, measured }])
    }

    #[test]
    fn lost_write_fails_the_data_check() {
        let verdict = |lost| report(Fault::Crash, Route::Router, Measurement { lost, ..Measurement::default() }).data_verdict();
        assert_eq!(verdict(vec![]), Verdict::Passed);
        assert!(matches!(verdict(vec![7]), Verdict::Failed(_)));
    }

    #[test]
    fn commit_reported_as_failed_is_tolerated_in_a_crash_but_not_in_planned_maintenance() {
        let measured = Measurement { failed_but_committed: vec![7], ..Measurement::default() };
        assert_eq!(report(Fault::Crash, Route::Router, measured.clone()).commit_verdict(), Verdict::Passed);
        for fault in [Fault::Switchover, Fault::RollingRestart] {
            assert!(matches!(report(fault, Route::Router, measured.clone()).commit_verdict(), Verdict::Failed(_)));
        }
    }

    #[test]
    fn recovery_limit_grows_only_by_service_delay_or_driver_timeout() {
        let limits = [
            (Fault::Crash, Route::Service, 0, 2000),
            (Fault::Crash, Route::Service, 1, 3000),
            (Fault::NodeLoss, Route::Router, 1, 2000),
            (Fault::NodeLoss, Route::Service, 0, 4000),
        ];
        for (fault, path, delay_s, limit_ms) in limits {
            let after = |ms| {
                let measured = Measurement { recovery_ms: Some(ms), ..Measurement::default() };
                report(fault, path, measured).recovery_verdict(Duration::from_secs(delay_s))
            };
            assert_eq!(after(limit_ms), Verdict::Passed);
            assert!(matches!(after(limit_ms + 1), Verdict::TimedOut(_)));
        }
    }
}
