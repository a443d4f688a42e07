//! Results of the load benchmark: runs and their ratios, as a table and as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{Cell as TableCell, CellAlignment, Table};
use regent_chaos::report::RunConditions;
use serde::Serialize;

use super::output::Output;
use super::sides::{HAPROXY, PLAIN, REGENT, ROUTER};
use super::tool::WorkloadKind;
use super::{Disks, LoadOptions};

/// One run of the benchmark.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Run {
    /// Time for which the benchmark was running, not suspended.
    pub(super) seconds: f64,
    /// Transactions per second.
    pub(super) tps: f64,
    /// Sustainable throughput: includes the time until both replicas had applied the transactions.
    pub(super) applied_tps: f64,
    /// Mean latency.
    pub(super) mean_ms: f64,
    /// 95th percentile latency. Only for uninterrupted sysbench runs.
    pub(super) p95_ms: Option<f64>,
    /// The proxy's CPU time per transaction, in microseconds.
    pub(super) proxy_us: Option<f64>,
}

/// Statistics over the ratios of paired runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Ratio {
    pub(super) median: f64,
    pub(super) min: f64,
    pub(super) max: f64,
    pub(super) pairs: usize,
    /// The 95 % confidence interval of the median. It needs at least six pairs.
    pub(super) confidence: Option<(f64, f64)>,
}

/// All runs of one workload and client count.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Series {
    #[serde(rename = "work")]
    workload: &'static str,
    clients: u32,
    /// The runs of each side (benchmarked endpoint), in the order of measurement.
    runs: BTreeMap<&'static str, Vec<Run>>,
    /// Regent's throughput relative to plain replication.
    regent_to_plain: Ratio,
    /// Regent's `applied_tps` relative to plain replication.
    applied_to_plain: Ratio,
    /// The router's throughput relative to HAProxy.
    router_to_haproxy: Ratio,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct LoadResults {
    engine: String,
    disks: &'static str,
    /// Whether replicas applied changes only after each run, not during it.
    #[serde(rename = "apply_after")]
    deferred_apply: bool,
    /// Length of a run.
    seconds: u32,
    /// Length of a time slice, if runs were interleaved.
    #[serde(rename = "turn_ms")]
    slice_ms: Option<u64>,
    /// Whether the plain servers used Regent's replication settings.
    #[serde(rename = "alike")]
    same_replication_settings: bool,
    pub(super) results: Vec<Series>,
    /// Why the results are incomplete. Empty if they are complete.
    #[serde(rename = "missing")]
    pub(super) error: String,
    pub(super) conditions: RunConditions,
}

impl Run {
    /// `active` is the running time, `catch_up` the extra time that replicas needed, and `proxy` the proxy's CPU time.
    pub(super) fn from_output(output: Output, active: Duration, catch_up: Duration, proxy: Option<Duration>) -> Self {
        let transactions = output.transactions as f64;
        Self {
            seconds: active.as_secs_f64(),
            tps: transactions / active.as_secs_f64(),
            applied_tps: transactions / (active + catch_up).as_secs_f64(),
            mean_ms: output.mean_ms * active.div_duration_f64(output.duration()),
            p95_ms: output.p95_ms.filter(|_| active == output.duration()),
            proxy_us: proxy.map(|cpu| cpu.as_secs_f64() * 1e6 / transactions),
        }
    }
}

impl Ratio {
    /// Divides the first value of each pair by the second.
    pub(super) fn from_pairs(pairs: impl Iterator<Item = (f64, f64)>) -> Self {
        let mut ratios: Vec<f64> = pairs.filter(|(_, base)| *base > 0.0).map(|(subject, base)| subject / base).collect();
        ratios.sort_unstable_by(f64::total_cmp);
        let (min, max) = (ratios.first().copied().unwrap_or_default(), ratios.last().copied().unwrap_or_default());
        Self { median: median(&ratios), min, max, pairs: ratios.len(), confidence: median_confidence_interval(&ratios) }
    }

    fn summary(self) -> String {
        if self.pairs == 0 {
            return "-".to_owned();
        }
        let (low, high) = self.confidence.unwrap_or((self.min, self.max));
        format!("{:.2} ({low:.2} to {high:.2})", self.median)
    }
}

/// The median's 95 % confidence interval by the sign test: in any distribution, a sample is below the median with probability 1/2.
fn median_confidence_interval(sorted: &[f64]) -> Option<(f64, f64)> {
    let mut probability = 0.5_f64.powf(sorted.len() as f64);
    let (mut cumulative, mut interval) = (0.0, None);
    for (below, (low, high)) in sorted.iter().zip(sorted.iter().rev()).enumerate() {
        cumulative += probability;
        if cumulative > 0.025 {
            break;
        }
        interval = Some((*low, *high));
        probability *= (sorted.len() - below) as f64 / (below + 1) as f64;
    }
    interval
}

/// Returns 0 for an empty slice.
fn median(sorted: &[f64]) -> f64 {
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => 0.0,
        odd if odd % 2 == 1 => sorted[middle],
        _ => f64::midpoint(sorted[middle - 1], sorted[middle]),
    }
}

impl Series {
    pub(super) fn new(workload: WorkloadKind, clients: u32) -> Self {
        let [regent_to_plain, applied_to_plain, router_to_haproxy] = [Ratio::default(); 3];
        Self { workload: workload.name(), clients, runs: BTreeMap::new(), regent_to_plain, applied_to_plain, router_to_haproxy }
    }

    /// Adds a round: one run of each side.
    pub(super) fn add(&mut self, round: Vec<(&'static str, Run)>) {
        for (side, run) in round {
            self.runs.entry(side).or_default().push(run);
        }
        self.regent_to_plain = self.ratio(REGENT, PLAIN, |run| run.tps);
        self.applied_to_plain = self.ratio(REGENT, PLAIN, |run| run.applied_tps);
        self.router_to_haproxy = self.ratio(ROUTER, HAPROXY, |run| run.tps);
    }

    fn ratio(&self, subject: &str, base: &str, metric: fn(&Run) -> f64) -> Ratio {
        let values = |side: &str| self.runs.get(side).into_iter().flatten().map(metric);
        Ratio::from_pairs(values(subject).zip(values(base)))
    }

    /// The median of a metric over all runs of a side, or `None` if they lack it.
    fn median_of(&self, side: &str, metric: impl Fn(&Run) -> Option<f64>) -> Option<f64> {
        let mut values: Vec<f64> = self.runs.get(side)?.iter().filter_map(metric).collect();
        values.sort_unstable_by(f64::total_cmp);
        (!values.is_empty()).then(|| median(&values))
    }

    /// Summarizes the last round.
    pub(super) fn progress_line(&self) -> String {
        let last = |side: &str| Some(self.runs.get(side)?.last()?.tps);
        let format_pair = |(base, subject): (&str, &str)| {
            let (first, second) = last(base).zip(last(subject))?;
            Some(format!("{base} {first:>7.0}, {subject} {second:>7.0} ({:.2})", second / first))
        };
        let pairs: Vec<String> = [(PLAIN, REGENT), (HAPROXY, ROUTER)].into_iter().filter_map(format_pair).collect();
        let number = self.runs.values().next().map_or(0, Vec::len);
        format!("{:<6} {:>3} clients, pair {number:>2}: {}", self.workload, self.clients, pairs.join("; "))
    }

    fn row(&self) -> Vec<TableCell> {
        let tps = |side: &str| number_cell(self.median_of(side, |run| Some(run.tps)), 0);
        let cost = |side: &str| number_cell(self.median_of(side, |run| run.proxy_us), 1);
        vec![
            TableCell::new(self.workload),
            align_right(self.clients.to_string()),
            tps(PLAIN),
            tps(REGENT),
            align_right(self.regent_to_plain.summary()),
            align_right(self.applied_to_plain.summary()),
            tps(HAPROXY),
            tps(ROUTER),
            align_right(self.router_to_haproxy.summary()),
            cost(HAPROXY),
            cost(ROUTER),
        ]
    }
}

impl LoadResults {
    pub(super) fn new(options: &LoadOptions, conditions: RunConditions) -> Self {
        let disks = match options.disks {
            Disks::Shared => "shared",
            Disks::Memory => "memory",
        };
        let conditions = RunConditions { durability: "sync".to_owned(), members: 3, ..conditions };
        let (engine, error) = (options.engine.to_string(), "the run was ended early".to_owned());
        let LoadOptions { apply_after, seconds, turn_ms, alike, .. } = *options;
        Self {
            engine,
            disks,
            deferred_apply: apply_after,
            seconds,
            slice_ms: turn_ms,
            same_replication_settings: alike,
            results: Vec::new(),
            error,
            conditions,
        }
    }

    /// Formats the results and the conditions of the measurement.
    pub(super) fn table(&self) -> String {
        let mut table = Table::new();
        let header =
            ["", "clients", "plain", "Regent", "ratio", "applied", "HAProxy", "router", "ratio", "HAProxy, µs", "router, µs"];
        table.load_style(UTF8_FULL_CONDENSED).set_header(header);
        for series in &self.results {
            table.add_row(series.row());
        }
        let RunConditions { server_version: server, cores, cpu, kernel, build, load_before, .. } = &self.conditions;
        let disks = if self.disks == "memory" { "a disk in memory for each member" } else { "one disk for all members" };
        let after = if self.deferred_apply { " · replicas apply after each run" } else { "" };
        let turns = self.slice_ms.map(|ms| format!(" in turns of {ms} ms")).unwrap_or_default();
        let alike = if self.same_replication_settings { " · plain servers replicate as Regent's" } else { "" };
        let error = if self.error.is_empty() { String::new() } else { format!("\nNot all was measured: {}", self.error) };
        format!(
            "{table}\nTransactions a second and their ratios, medians of the pairs (95 % confidence; least to largest of up to eight); applied: until both replicas had; µs: processor time of the proxy a \
             transaction.\n{server} · runs of {} s{turns} · {disks}{after}{alike} · {cores} x {cpu}, Linux {kernel}, load {load_before} before · {build} \
             build{error}",
            self.seconds
        )
    }
}

fn number_cell(value: Option<f64>, digits: usize) -> TableCell {
    align_right(value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}")))
}

fn align_right(text: String) -> TableCell {
    TableCell::new(text).set_alignment(CellAlignment::Right)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(tps: f64) -> Run {
        Run { tps, ..Run::default() }
    }

    #[test]
    fn ratio_is_the_median_of_per_pair_ratios_not_the_ratio_of_medians() {
        // The machine becomes four times as fast between the pairs.
        let ratio = Ratio::from_pairs([(90.0, 100.0), (380.0, 400.0), (99.0, 100.0)].into_iter());
        assert_eq!(ratio, Ratio { median: 0.95, min: 0.9, max: 0.99, pairs: 3, confidence: None });
        assert_eq!(Ratio::from_pairs([(1.0, 2.0), (2.0, 2.0)].into_iter()).median, 0.75);
        assert_eq!(Ratio::from_pairs([(1.0, 0.0)].into_iter()), Ratio::default());
    }

    #[test]
    fn median_confidence_interval_matches_sign_test_ranks() {
        let ranks = |pairs: u32| median_confidence_interval(&(1..=pairs).map(f64::from).collect::<Vec<_>>());
        assert_eq!(
            [5, 6, 9, 20, 100].map(ranks),
            [None, Some((1.0, 6.0)), Some((2.0, 8.0)), Some((6.0, 15.0)), Some((40.0, 61.0))]
        );
    }

    #[test]
    fn throughput_ratios_do_not_depend_on_run_order_within_a_round() {
        let mut series = Series::new(WorkloadKind::Writes, 8);
        series.add(vec![(PLAIN, run(100.0)), (REGENT, run(80.0)), (HAPROXY, run(50.0)), (ROUTER, run(60.0))]);
        series.add(vec![(ROUTER, run(120.0)), (HAPROXY, run(100.0)), (REGENT, run(160.0)), (PLAIN, run(200.0))]);
        assert_eq!((series.regent_to_plain.median, series.router_to_haproxy.median), (0.8, 1.2));
        assert!(series.progress_line().contains("pair  2"), "{}", series.progress_line());
    }
}
