//! The audit log and the report as rows, for tables and CSV.

use jiff::{SignedDuration, Timestamp};

use crate::report::{Cause, Report, TimedDisposal};
use crate::{Entry, Event};

/// The columns of [`audit_rows`].
pub const AUDIT_COLUMNS: [&str; 5] = ["TIME", "MEMBER", "ACTOR", "ADDRESS", "EVENT"];
/// The columns of [`report_rows`].
pub const REPORT_COLUMNS: [&str; 6] = ["ITEM", "TIME", "VALUE", "UNIT", "RESULT", "DETAIL"];

/// RFC 3339 in UTC, to the second.
#[must_use]
pub fn time(ms: u64) -> String {
    Timestamp::from_second((ms / 1000).cast_signed()).map_or_else(|_| ms.to_string(), |time| time.to_string())
}

/// Formats a duration as `250ms` or `1m 5s`.
#[must_use]
pub fn duration(ms: u64) -> String {
    let rounded = if ms < 1000 { ms } else { ms / 1000 * 1000 };
    format!("{:#}", SignedDuration::from_millis(rounded.cast_signed()))
}

/// One row for each entry.
#[must_use]
pub fn audit_rows(entries: &[Entry]) -> Vec<[String; 5]> {
    let row = |entry: &Entry| {
        let (actor, address) = match &entry.event {
            Event::Request(request) => (request.actor.as_deref().unwrap_or("(anonymous)"), request.address.as_str()),
            _ => ("", ""),
        };
        [&time(entry.at_ms), &entry.member, actor, address, &entry.summary].map(str::to_owned)
    };
    entries.iter().map(row).collect()
}

/// The totals, then one row for each outage, restore, missed backup and deletion of expired backups (disposal).
#[must_use]
pub fn report_rows(report: &Report) -> Vec<[String; 6]> {
    let seconds = |ms: u64| format!("{:.3}", ms as f64 / 1000.0);
    // Rounded down, so that a period with an outage never shows 100.
    let percent = |share: Option<f64>| share.map(|share| format!("{:.4}", (share * 1e4).floor() / 1e4)).unwrap_or_default();
    let verdict = |met: Option<bool>| met.map_or("not measured", |met| if met { "met" } else { "missed" });
    let mut rows = Vec::new();
    let mut add = |row: [&str; 6]| rows.push(row.map(str::to_owned));
    add([
        "period",
        &time(report.from_ms),
        &seconds(report.to_ms - report.from_ms),
        "s",
        "",
        &format!("until {}", time(report.to_ms)),
    ]);
    add(["availability", "", &percent(report.availability_percent), "%", "", ""]);
    add(["downtime", "", &seconds(report.downtime_ms), "s", "", ""]);
    add(["planned downtime", "", &seconds(report.planned_downtime_ms), "s", "", "included in downtime"]);
    let longest = report.restores.iter().map(|timed| timed.restore.duration_ms).max().map(seconds).unwrap_or_default();
    let target = format!("target {}", duration(report.targets.restore_ms));
    add(["longest restore", "", &longest, "s", verdict(report.restore_target_met), &target]);
    let target = format!("target {}%, {} due", report.targets.backup_percent, report.backups_due);
    add(["backup compliance", "", &percent(report.backup_percent), "%", verdict(report.backup_target_met), &target]);
    for outage in &report.outages {
        add(["outage", &time(outage.from_ms), &seconds(outage.duration_ms), "s", cause_label(outage.cause), &outage.detail]);
    }
    for timed in &report.restores {
        let (value, detail) = (seconds(timed.restore.duration_ms), Event::Restore(timed.restore.clone()).summary());
        add(["restore", &time(timed.at_ms), &value, "s", verdict(Some(timed.target_met)), &detail]);
    }
    for due_ms in &report.backups_missed_ms {
        add(["backup", &time(*due_ms), "", "", "missed", ""]);
    }
    for TimedDisposal { at_ms, disposal } in &report.disposals {
        add(["disposal", &time(*at_ms), &disposal.bytes.to_string(), "bytes", disposal.result(), &disposal.scope()]);
    }
    rows
}

fn cause_label(cause: Cause) -> &'static str {
    match cause {
        Cause::NoEvidence => "no evidence",
        Cause::NotWritable => "not writable",
        Cause::Switchover => "switchover",
        Cause::Failover => "failover",
        Cause::Restore => "restore",
        Cause::NoQuorum => "no quorum",
    }
}

/// RFC 4180. A cell that a spreadsheet would run as a formula gets a leading apostrophe.
#[must_use]
pub fn csv<const N: usize>(columns: [&str; N], rows: &[[String; N]]) -> String {
    let escape =
        |cell: &String| if cell.trim_start().starts_with(['=', '+', '-', '@']) { format!("'{cell}") } else { cell.clone() };
    let mut writer = csv::WriterBuilder::new().quote_style(csv::QuoteStyle::NonNumeric).from_writer(Vec::new());
    for row in std::iter::once(&columns.map(str::to_lowercase)).chain(rows) {
        writer.write_record(row.iter().map(escape)).expect("rows of equal length, written to memory");
    }
    String::from_utf8_lossy(&writer.into_inner().unwrap_or_default()).into_owned()
}
