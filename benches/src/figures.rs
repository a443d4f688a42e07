//! What was measured, as JSON and as tables.

use std::collections::BTreeMap;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{Cell, CellAlignment, Table};
use regent_chaos::report::{Quantiles, Report};
use serde::Serialize;

use crate::footprint::{Footprint, MemberCost};
use crate::peer::PeerFigures;

/// Everything of one run.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Figures {
    /// Gaps and events; conditions. At the top level, as demo and soak write it.
    #[serde(flatten)]
    pub(crate) report: Report,
    /// Phases of the failovers and switchovers, from the cluster's history, and how long it took until all members were whole
    /// again: kind of fault, phase.
    pub(crate) phases_ms: BTreeMap<String, BTreeMap<String, Quantiles>>,
    /// Kill to the first write that a re-attached replica acknowledged, without any agent; and why it is missing.
    pub(crate) floor_ms: Option<Quantiles>,
    /// Last acknowledgement of one server to the first of the other, without any agent.
    pub(crate) floor_switchover_ms: Option<Quantiles>,
    /// Why there is no floor.
    pub(crate) floor_missing: String,
    /// What agents and supervisors cost on an idle cluster.
    pub(crate) footprint: Vec<Footprint>,
    /// The same, for one member.
    #[serde(flatten)]
    pub(crate) member_cost: MemberCost,
    /// Another product in the same run, if one was asked for.
    pub(crate) peer: Option<PeerFigures>,
}

// === impl Figures ===

impl Figures {
    /// Sorts the phases of all events.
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

    /// Whether everything that was promised was kept, and a peer that was asked for was measured. What the peer itself lost is
    /// in its figures, and no fault of ours.
    pub(crate) fn passed(&self) -> bool {
        self.report.passed() && !self.peer.as_ref().is_some_and(PeerFigures::failed)
    }

    /// All tables.
    pub(crate) fn tables(&self) -> String {
        let mut gaps = table(&["writes stop for, ms", "n", "min", "p50", "p95", "p99", "max"]);
        for (kind, quantiles) in &self.report.gap_ms_by_kind {
            gaps.add_row(row(kind, quantiles));
        }
        if let Some(floor) = &self.floor_ms {
            gaps.add_row(row("floor: killed; scripted, no agent", floor));
        }
        if let Some(floor) = &self.floor_switchover_ms {
            gaps.add_row(row("floor: switchover; scripted, no agent", floor));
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
                right(format!("{:.1}", process.private_mb)),
                right(format!("{:.2}", process.cpu_percent)),
            ]);
        }
        let MemberCost { agent_private_bytes, supervisor_private_bytes, idle_cpu_percent } = self.member_cost;
        if !self.footprint.is_empty() {
            let together = (agent_private_bytes + supervisor_private_bytes) as f64 / f64::from(1 << 20);
            let cells = [right(format!("{together:.1}")), right(format!("{idle_cpu_percent:.2}"))];
            cost.add_row([vec![Cell::new("agent and supervisor together, at most")], cells.to_vec()].concat());
        }
        if let Some(peer) = &self.peer {
            for (process, memory) in &peer.memory {
                let cpu = peer.idle_cpu.get(process).copied().unwrap_or_default();
                cost.add_row(vec![Cell::new(process), right(format!("{memory:.1}")), right(format!("{cpu:.2}"))]);
            }
        }
        let note = if self.floor_missing.is_empty() { String::new() } else { format!("No floor: {}\n", self.floor_missing) };
        let peer = self.peer.as_ref().map(PeerFigures::lines).unwrap_or_default();
        format!("{gaps}\n{phases}\n{cost}\n{note}{peer}{}\n{}", self.report.conditions.line(), self.report.summary())
    }
}

fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(header);
    table
}

fn row(name: &str, of: &Quantiles) -> Vec<Cell> {
    let mut row = vec![Cell::new(name), right(of.n.to_string())];
    row.extend([of.min, of.p50, of.p95, of.p99, of.max].map(|ms| right(format!("{ms:.1}"))));
    row
}

fn right(text: String) -> Cell {
    Cell::new(text).set_alignment(CellAlignment::Right)
}

#[cfg(test)]
mod tests {
    use regent_chaos::report::EventReport;

    use super::*;

    #[test]
    fn phases_are_summed_up_by_kind_of_fault() {
        let mut figures = Figures::default();
        for detect in [4.0, 8.0, 6.0] {
            let phases_ms = BTreeMap::from([("detect".to_owned(), detect)]);
            figures.report.add(EventReport { kind: "kill".to_owned(), phases_ms, ..EventReport::default() }, true);
        }
        figures.collect_phases();
        assert_eq!(figures.phases_ms["kill"]["detect"].p50, 6.0);
        assert!(figures.tables().contains("kill: detect"));
    }
}
