//! Terminal output of the demo.

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{Cell, CellAlignment, Table};

use crate::report::{EventReport, Report};

/// The final table shows at most this many rounds. The JSON report has all of them.
const ROWS_MAX: usize = 50;

/// Appends the last round's result to the progress line that was printed at its start.
pub(super) fn print_progress(report: &Report, number: u32, total: u32) {
    let Some(event) = report.events.last() else { return };
    if event.verdict != "ok" {
        println!("\nround {number}/{total}: {}", event.verdict);
        return;
    }
    println!(
        ": {}; no write acknowledged for {}; healthy after {}{}; {} more writes acknowledged",
        describe_successor(event),
        format_ms(event.gap_ms),
        event.healthy_again_ms.map_or_else(|| "-".into(), format_ms),
        if event.rejoin_method.is_empty() { String::new() } else { format!(" ({})", event.rejoin_method) },
        event.acknowledged.unwrap_or_default(),
    );
}

/// One row per round.
pub(super) fn rounds_table(report: &Report) -> Table {
    let mut table = Table::new();
    let header = ["round", "killed", "took over", "write gap", "healthy after", "rejoined by", "acknowledged", "lost"];
    table.load_style(UTF8_FULL_CONDENSED).set_header(header);
    let skipped = report.events.len().saturating_sub(ROWS_MAX);
    for (index, event) in report.events.iter().enumerate().skip(skipped) {
        table.add_row(vec![
            right_cell((index + 1).to_string()),
            Cell::new(&event.member),
            Cell::new(if event.successor.is_empty() { "-" } else { &event.successor }),
            right_cell(format_ms(event.gap_ms)),
            right_cell(event.healthy_again_ms.map_or_else(|| "never".into(), format_ms)),
            Cell::new(if event.rejoin_method.is_empty() { "-" } else { &event.rejoin_method }),
            right_cell(format_count(event.acknowledged)),
            right_cell(format_count(event.lost)),
        ]);
    }
    table
}

/// Formats the totals and the pass or fail result. `unknown` counts the writes whose outcome the client never learned.
pub(super) fn format_verdict(report: &Report, unknown: u64) -> String {
    let gaps = &report.gap_ms;
    let mut lines = vec![
        format!("acknowledged writes  {:>9}", report.acknowledged),
        format!("lost                 {:>9}", report.lost),
        format!("duplicate or phantom {:>9}", report.phantom),
        format!("by a second writer   {:>9}", report.double_writers),
        format!("rounds stuck         {:>9}", report.timed_out),
        format!("other failures       {:>9}", report.failed),
        format!("outcome unknown      {unknown:>9}   (the connection broke before the answer; either is right)"),
    ];
    if gaps.n > 0 {
        let (p50, p95, max) = (format_ms(gaps.p50), format_ms(gaps.p95), format_ms(gaps.max));
        lines.push(format!("write gap            {p50:>9}   median of {}; 95 % {p95}, longest {max}", gaps.n));
    }
    lines.push(report.conditions.summary());
    lines.push(if report.passed() {
        "Nothing that was acknowledged is missing, on any member.".into()
    } else {
        "FAILED: see above; the files were kept.".into()
    });
    lines.join("\n")
}

fn describe_successor(event: &EventReport) -> String {
    if event.successor == event.member {
        format!("{} was restarted in place", event.member)
    } else {
        format!("{} took over", event.successor)
    }
}

/// Formats an unknown count as `?`, so that it does not look like zero.
fn format_count(number: Option<u64>) -> String {
    number.map_or_else(|| "?".into(), |number| number.to_string())
}

fn right_cell(text: String) -> Cell {
    Cell::new(text).set_alignment(CellAlignment::Right)
}

fn format_ms(ms: f64) -> String {
    if ms < 1000.0 { format!("{ms:.0} ms") } else { format!("{:.1} s", ms / 1000.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let mut report = Report { engine: "mysql".into(), acknowledged: 900, ..Report::default() };
        let event = EventReport {
            member: "m1".into(),
            successor: "m2".into(),
            gap_ms: 83.2,
            healthy_again_ms: Some(2140.0),
            rejoin_method: "follow".into(),
            acknowledged: Some(873),
            lost: Some(0),
            verdict: "ok".into(),
            ..EventReport::default()
        };
        report.add(event, true);
        report
    }

    #[test]
    fn rounds_table_shows_the_results_of_a_round() {
        let text = rounds_table(&report()).to_string();
        for part in ["m1", "m2", "83 ms", "2.1 s", "follow", "873", " 0 "] {
            assert!(text.contains(part), "{part} is missing in\n{text}");
        }
    }

    #[test]
    fn lost_write_is_reported_as_failed() {
        assert!(format_verdict(&report(), 0).contains("Nothing that was acknowledged is missing"));
        let lost = Report { lost: 1, ..report() };
        assert!(format_verdict(&lost, 0).contains("FAILED"));
    }
}
