//! What was measured: runs, their ratios, one table, one JSON document.

use std::collections::BTreeMap;
use std::time::Duration;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{Cell as Field, CellAlignment, Table};
use regent_chaos::report::Conditions;
use serde::Serialize;

use super::output::Output;
use super::sides::{HAPROXY, PLAIN, REGENT, ROUTER};
use super::tool::Work;
use super::{Disks, LoadOptions};

/// One run of the benchmark.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Run {
    /// For how long it had the machine.
    pub(super) seconds: f64,
    /// Transactions a second.
    pub(super) tps: f64,
    /// The same until both replicas had applied them: what the three servers can keep up.
    pub(super) applied_tps: f64,
    /// Mean time of one, ms.
    pub(super) mean_ms: f64,
    /// 95 of 100 took no longer, ms; whole runs of sysbench only.
    pub(super) p95_ms: Option<f64>,
    /// Processor time of the proxy in between, microseconds a transaction.
    pub(super) proxy_us: Option<f64>,
}

/// Quotients of the runs that were neighbours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Ratio {
    pub(super) median: f64,
    pub(super) min: f64,
    pub(super) max: f64,
    pub(super) pairs: usize,
    /// The median of endless pairs lies between these, 95 times in 100; six pairs are the fewest that tell.
    pub(super) confidence: Option<(f64, f64)>,
}

/// All runs of one kind.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Cell {
    work: &'static str,
    clients: u32,
    /// By side, in the order of the pairs.
    runs: BTreeMap<&'static str, Vec<Run>>,
    /// Transactions a second with Regent to those of plain replication.
    regent_to_plain: Ratio,
    /// The same of those that replicas have applied.
    applied_to_plain: Ratio,
    /// The same through the router to those through HAProxy.
    router_to_haproxy: Ratio,
}

/// Everything of one invocation.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Figures {
    engine: String,
    disks: &'static str,
    /// Replicas applied after each run only.
    apply_after: bool,
    /// Length of a run.
    seconds: u32,
    /// Length of a turn, if runs took turns.
    turn_ms: Option<u64>,
    /// The plain servers replicated as Regent's do.
    alike: bool,
    pub(super) results: Vec<Cell>,
    /// Why not all was measured; empty if all was.
    pub(super) missing: String,
    pub(super) conditions: Conditions,
}

// === impl Run ===

impl Run {
    /// Of a run that `had` the machine for so long. Its replicas had to apply for `behind` more, and its `proxy` took so much of a processor.
    pub(super) fn of(output: Output, had: Duration, behind: Duration, proxy: Option<Duration>) -> Self {
        let transactions = output.transactions as f64;
        Self {
            seconds: had.as_secs_f64(),
            tps: transactions / had.as_secs_f64(),
            applied_tps: transactions / (had + behind).as_secs_f64(),
            mean_ms: output.mean_ms * had.div_duration_f64(output.length()),
            p95_ms: output.p95_ms.filter(|_| had == output.length()),
            proxy_us: proxy.map(|took| took.as_secs_f64() * 1e6 / transactions),
        }
    }
}

// === impl Ratio ===

impl Ratio {
    /// Of each pair the first to the second.
    pub(super) fn of(pairs: impl Iterator<Item = (f64, f64)>) -> Self {
        let mut ratios: Vec<f64> = pairs.filter(|(_, base)| *base > 0.0).map(|(one, base)| one / base).collect();
        ratios.sort_unstable_by(f64::total_cmp);
        let (min, max) = (ratios.first().copied().unwrap_or_default(), ratios.last().copied().unwrap_or_default());
        Self { median: median(&ratios), min, max, pairs: ratios.len(), confidence: confidence(&ratios) }
    }

    fn words(self) -> String {
        if self.pairs == 0 {
            return "-".to_owned();
        }
        let (low, high) = self.confidence.unwrap_or((self.min, self.max));
        format!("{:.2} ({low:.2} to {high:.2})", self.median)
    }
}

/// Each of the `sorted` numbers lies below the true median as a coin falls, however they are distributed.
fn confidence(sorted: &[f64]) -> Option<(f64, f64)> {
    let mut exactly = 0.5_f64.powf(sorted.len() as f64);
    let (mut at_most, mut between) = (0.0, None);
    for (below, (low, high)) in sorted.iter().zip(sorted.iter().rev()).enumerate() {
        at_most += exactly;
        if at_most > 0.025 {
            break;
        }
        between = Some((*low, *high));
        exactly *= (sorted.len() - below) as f64 / (below + 1) as f64;
    }
    between
}

/// Of sorted numbers; 0 of none.
fn median(sorted: &[f64]) -> f64 {
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => 0.0,
        odd if odd % 2 == 1 => sorted[middle],
        _ => f64::midpoint(sorted[middle - 1], sorted[middle]),
    }
}

// === impl Cell ===

impl Cell {
    pub(super) fn new(work: Work, clients: u32) -> Self {
        let [regent_to_plain, applied_to_plain, router_to_haproxy] = [Ratio::default(); 3];
        Self { work: work.name(), clients, runs: BTreeMap::new(), regent_to_plain, applied_to_plain, router_to_haproxy }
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

    fn ratio(&self, one: &str, base: &str, figure: fn(&Run) -> f64) -> Ratio {
        let tps = |side: &str| self.runs.get(side).into_iter().flatten().map(figure);
        Ratio::of(tps(one).zip(tps(base)))
    }

    /// The median of all runs of a side; `None` where they have no such figure.
    fn middle(&self, side: &str, figure: impl Fn(&Run) -> Option<f64>) -> Option<f64> {
        let mut all: Vec<f64> = self.runs.get(side)?.iter().filter_map(figure).collect();
        all.sort_unstable_by(f64::total_cmp);
        (!all.is_empty()).then(|| median(&all))
    }

    /// The last round, for those who wait.
    pub(super) fn line(&self) -> String {
        let last = |side: &str| Some(self.runs.get(side)?.last()?.tps);
        let words = |(base, one): (&str, &str)| {
            let (first, second) = last(base).zip(last(one))?;
            Some(format!("{base} {first:>7.0}, {one} {second:>7.0} ({:.2})", second / first))
        };
        let pairs: Vec<String> = [(PLAIN, REGENT), (HAPROXY, ROUTER)].into_iter().filter_map(words).collect();
        let number = self.runs.values().next().map_or(0, Vec::len);
        format!("{:<6} {:>3} clients, pair {number:>2}: {}", self.work, self.clients, pairs.join("; "))
    }

    fn row(&self) -> Vec<Field> {
        let tps = |side: &str| number(self.middle(side, |run| Some(run.tps)), 0);
        let cost = |side: &str| number(self.middle(side, |run| run.proxy_us), 1);
        vec![
            Field::new(self.work),
            right(self.clients.to_string()),
            tps(PLAIN),
            tps(REGENT),
            right(self.regent_to_plain.words()),
            right(self.applied_to_plain.words()),
            tps(HAPROXY),
            tps(ROUTER),
            right(self.router_to_haproxy.words()),
            cost(HAPROXY),
            cost(ROUTER),
        ]
    }
}

// === impl Figures ===

impl Figures {
    pub(super) fn new(options: &LoadOptions, conditions: Conditions) -> Self {
        let disks = match options.disks {
            Disks::Shared => "shared",
            Disks::Memory => "memory",
        };
        let conditions = Conditions { durability: "sync".to_owned(), members: 3, ..conditions };
        let (engine, missing) = (options.engine.to_string(), "the run was ended early".to_owned());
        let LoadOptions { apply_after, seconds, turn_ms, alike, .. } = *options;
        Self { engine, disks, apply_after, seconds, turn_ms, alike, results: Vec::new(), missing, conditions }
    }

    /// The table for people, and under what conditions it was made.
    pub(super) fn table(&self) -> String {
        let mut table = Table::new();
        let header =
            ["", "clients", "plain", "Regent", "ratio", "applied", "HAProxy", "router", "ratio", "HAProxy, µs", "router, µs"];
        table.load_style(UTF8_FULL_CONDENSED).set_header(header);
        for cell in &self.results {
            table.add_row(cell.row());
        }
        let Conditions { server, cores, cpu, kernel, build, load_before, .. } = &self.conditions;
        let disks = if self.disks == "memory" { "a disk in memory for each member" } else { "one disk for all members" };
        let after = if self.apply_after { " · replicas apply after each run" } else { "" };
        let turns = self.turn_ms.map(|ms| format!(" in turns of {ms} ms")).unwrap_or_default();
        let alike = if self.alike { " · plain servers replicate as Regent's" } else { "" };
        let missing = if self.missing.is_empty() { String::new() } else { format!("\nNot all was measured: {}", self.missing) };
        format!(
            "{table}\nTransactions a second and their ratios, medians of the pairs (95 % confidence; least to largest of up to eight); applied: until both replicas had; µs: processor time of the proxy a \
             transaction.\n{server} · runs of {} s{turns} · {disks}{after}{alike} · {cores} x {cpu}, Linux {kernel}, load {load_before} before · {build} \
             build{missing}",
            self.seconds
        )
    }
}

fn number(value: Option<f64>, digits: usize) -> Field {
    right(value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}")))
}

fn right(text: String) -> Field {
    Field::new(text).set_alignment(CellAlignment::Right)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(tps: f64) -> Run {
        Run { tps, ..Run::default() }
    }

    #[test]
    fn a_ratio_is_the_median_of_pairs_and_not_the_ratio_of_medians() {
        // The machine becomes four times as fast between the pairs.
        let ratio = Ratio::of([(90.0, 100.0), (380.0, 400.0), (99.0, 100.0)].into_iter());
        assert_eq!(ratio, Ratio { median: 0.95, min: 0.9, max: 0.99, pairs: 3, confidence: None });
        assert_eq!(Ratio::of([(1.0, 2.0), (2.0, 2.0)].into_iter()).median, 0.75);
        assert_eq!(Ratio::of([(1.0, 0.0)].into_iter()), Ratio::default());
    }

    #[test]
    fn the_confidence_of_a_median_has_the_ranks_of_the_sign_test() {
        let ranks = |pairs: u32| confidence(&(1..=pairs).map(f64::from).collect::<Vec<_>>());
        assert_eq!(
            [5, 6, 9, 20, 100].map(ranks),
            [None, Some((1.0, 6.0)), Some((2.0, 8.0)), Some((6.0, 15.0)), Some((40.0, 61.0))]
        );
    }

    #[test]
    fn a_round_that_was_played_backwards_counts_for_the_same_sides() {
        let mut cell = Cell::new(Work::Writes, 8);
        cell.add(vec![(PLAIN, run(100.0)), (REGENT, run(80.0)), (HAPROXY, run(50.0)), (ROUTER, run(60.0))]);
        cell.add(vec![(ROUTER, run(120.0)), (HAPROXY, run(100.0)), (REGENT, run(160.0)), (PLAIN, run(200.0))]);
        assert_eq!((cell.regent_to_plain.median, cell.router_to_haproxy.median), (0.8, 1.2));
        assert!(cell.line().contains("pair  2"), "{}", cell.line());
    }
}
