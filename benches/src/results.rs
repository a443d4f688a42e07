//! Benchmark results, as JSON and as tables.
//!
//! The JSON report shares `engine`, `rounds`, `acknowledged`, `lost`, `double_writers`, `stuck`, `events` and `gap_ms` with the
//! demo and the soak test. It adds `gap_ms_by_kind`, `phases_ms`, `floor_ms`, `floor_switchover_ms`, `footprint`, `peer` and
//! `conditions`.

use std::collections::BTreeMap;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{Cell, CellAlignment, Table};
use regent_chaos::report::{Quantiles, Report};
use serde::Serialize;

use crate::footprint::{Footprint, MemberCost};
use crate::peer::ComparisonResults;

#[derive(Debug, Default, Serialize)]
pub(crate) struct Results {
    /// Write downtime, faults and run conditions. Flattened to match the reports of `regent-chaos demo` and `soak`.
    #[serde(flatten)]
    pub(crate) report: Report,
    /// Phase durations from the cluster's history, and the time until all members were healthy, by fault and phase.
    pub(crate) phases_ms: BTreeMap<String, BTreeMap<String, Quantiles>>,
    /// Without agents: the time from the kill to the first write that a re-attached replica acknowledged.
    #[serde(rename = "floor_ms")]
    pub(crate) baseline_ms: Option<Quantiles>,
    /// Without agents: the time from the old primary's last acknowledgement to the new one's first.
    #[serde(rename = "floor_switchover_ms")]
    pub(crate) baseline_switchover_ms: Option<Quantiles>,
    /// Why the baseline could not be measured.
    #[serde(rename = "floor_missing")]
    pub(crate) baseline_error: String,
    /// Memory and CPU use of agents and supervisors on an idle cluster.
    pub(crate) footprint: Vec<Footprint>,
    /// The highest memory and CPU use of any member.
    #[serde(flatten)]
    pub(crate) member_cost: MemberCost,
    /// Results of the comparison product, if one was requested.
    pub(crate) peer: Option<ComparisonResults>,
}

impl Results {
    /// Aggregates the phase durations of all events.
    pub(crate) fn collect_phases(&mut self) {
        for event in &self.report.events {
            let phases = self.phases_ms.entry(event.kind.clone()).or_default();
            for (phase, ms) in &event.phases_ms {
                phases.entry(phase.clone()).or_default().add(*ms);
            }
            if let Some(ms) = event.healthy_again_ms {
                phases.entry("all members whole again".to_owned()).or_default().add(ms);
            }
        }
    }

    /// Whether Regent's guarantees held and any requested comparison product was measured. Data lost by that product is reported
    /// in its own results.
    pub(crate) fn passed(&self, baseline_only: bool) -> bool {
        let measured = !baseline_only || self.baseline_error.is_empty();
        measured && self.report.passed() && !self.peer.as_ref().is_some_and(ComparisonResults::failed)
    }

    pub(crate) fn tables(&self) -> String {
        let mut gaps = table(&["writes stop for, ms", "n", "min", "p50", "p95", "p99", "max"]);
        for (kind, quantiles) in &self.report.gap_ms_by_kind {
            gaps.add_row(row(kind, quantiles));
        }
        if let Some(baseline) = &self.baseline_ms {
            gaps.add_row(row("baseline: killed; scripted, no agent", baseline));
        }
        if let Some(baseline) = &self.baseline_switchover_ms {
            gaps.add_row(row("baseline: switchover; scripted, no agent", baseline));
        }
        if let Some(peer) = &self.peer {
            for (kind, quantiles) in &peer.report.gap_ms_by_kind {
                gaps.add_row(row(&format!("{}: {kind}", peer.name), quantiles));
            }
        }
        let mut phases = table(&["phase, ms", "n", "min", "p50", "p95", "p99", "max"]);
        for (kind, of_kind) in &self.phases_ms {
            for (phase, quantiles) in of_kind {
                phases.add_row(row(&format!("{kind}: {phase}"), quantiles));
            }
        }
        let mut cost = table(&["idle", "private memory, MiB", "processor, % of one core"]);
        for process in &self.footprint {
            cost.add_row(vec![
                Cell::new(&process.process),
                align_right(format!("{:.1}", process.private_mb)),
                align_right(format!("{:.2}", process.cpu_percent)),
            ]);
        }
        let MemberCost { agent_private_bytes, supervisor_private_bytes, idle_cpu_percent } = self.member_cost;
        if !self.footprint.is_empty() {
            let total = (agent_private_bytes + supervisor_private_bytes) as f64 / f64::from(1 << 20);
            let cells = [align_right(format!("{total:.1}")), align_right(format!("{idle_cpu_percent:.2}"))];
            cost.add_row([vec![Cell::new("agent and supervisor together, at most")], cells.to_vec()].concat());
        }
        if let Some(peer) = &self.peer {
            for (process, memory) in &peer.memory {
                let cpu = peer.idle_cpu.get(process).copied().unwrap_or_default();
                cost.add_row(vec![Cell::new(process), align_right(format!("{memory:.1}")), align_right(format!("{cpu:.2}"))]);
            }
        }
        let note = if self.baseline_error.is_empty() { String::new() } else { format!("No baseline: {}\n", self.baseline_error) };
        let peer = self.peer.as_ref().map(ComparisonResults::notes).unwrap_or_default();
        format!("{gaps}\n{phases}\n{cost}\n{note}{peer}{}\n{}", self.report.conditions.summary(), self.report.summary())
    }
}

fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(header);
    table
}

fn row(name: &str, stats: &Quantiles) -> Vec<Cell> {
    let mut row = vec![Cell::new(name), align_right(stats.n.to_string())];
    row.extend([stats.min, stats.p50, stats.p95, stats.p99, stats.max].map(|ms| align_right(format!("{ms:.1}"))));
    row
}

fn align_right(text: String) -> Cell {
    Cell::new(text).set_alignment(CellAlignment::Right)
}

#[cfg(test)]
mod tests {
    use regent_chaos::report::EventReport;

    use super::*;

    #[test]
    fn failed_baseline_fails_a_run_that_measures_nothing_else() {
        let results = Results { baseline_error: "needs root".to_owned(), ..Results::default() };
        assert!(results.passed(false) && !results.passed(true));
    }

    #[test]
    fn phases_are_aggregated_by_fault_kind() {
        let mut results = Results::default();
        for detect in [4.0, 8.0, 6.0] {
            let phases_ms = BTreeMap::from([("detect".to_owned(), detect)]);
            results.report.add(EventReport { kind: "kill".to_owned(), phases_ms, ..EventReport::default() }, true);
        }
        results.collect_phases();
        assert_eq!(results.phases_ms["kill"]["detect"].p50, 6.0);
        assert!(results.tables().contains("kill: detect"));
    }
}
