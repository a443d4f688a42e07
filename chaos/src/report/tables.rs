//! Reports as tables.

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{Cell, CellAlignment, ContentArrangement, Table};

use super::{EventReport, Report};

/// One line per event.
#[must_use]
pub fn events_table(events: &[EventReport]) -> Table {
    let mut table = table(&["fault", "member", "successor", "gap ms", "phases ms", "healthy again ms", "rejoin", "verdict"]);
    for event in events {
        let phases: Vec<String> = event.phases_ms.iter().map(|(name, ms)| format!("{name} {ms:.0}")).collect();
        table.add_row(vec![
            Cell::new(&event.kind),
            Cell::new(&event.member),
            Cell::new(&event.successor),
            ms_cell(event.gap_ms),
            Cell::new(phases.join(", ")),
            event.healthy_again_ms.map_or_else(|| Cell::new("-").set_alignment(CellAlignment::Right), ms_cell),
            Cell::new(&event.rejoin_method),
            Cell::new(&event.verdict),
        ]);
    }
    table
}

/// Quantiles of the write gaps (time without an acknowledged write), by fault kind and overall.
#[must_use]
pub fn summary_table(report: &Report) -> Table {
    let mut table = table(&["gap without an acknowledgement, ms", "n", "min", "p50", "p95", "p99", "max"]);
    let all = [("all".to_owned(), report.gap_ms.clone())];
    for (kind, gaps) in report.gap_ms_by_kind.iter().map(|(kind, gaps)| (kind.clone(), gaps.clone())).chain(all) {
        let mut row = vec![Cell::new(kind), Cell::new(gaps.n).set_alignment(CellAlignment::Right)];
        row.extend([gaps.min, gaps.p50, gaps.p95, gaps.p99, gaps.max].map(ms_cell));
        table.add_row(row);
    }
    table
}

fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_content_arrangement(ContentArrangement::Dynamic).set_header(header);
    table
}

fn ms_cell(ms: f64) -> Cell {
    let text = if ms < 10.0 { format!("{ms:.1}") } else { format!("{ms:.0}") };
    Cell::new(text).set_alignment(CellAlignment::Right)
}

impl Report {
    /// The verdict and totals in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        if self.passed() { format!("passed: {}", self.format_totals()) } else { self.verdict().to_string() }
    }

    pub(super) fn format_totals(&self) -> String {
        let Self { rounds, acknowledged, lost, phantom, double_writers, timed_out, failed, skipped, .. } = self;
        format!(
            "{rounds} rounds, {acknowledged} writes acknowledged, {lost} lost, {phantom} phantom, \
             {double_writers} by a second writer, {timed_out} rounds stuck, {failed} failed, {skipped} skipped"
        )
    }
}
