//! `regentctl audit` and `regentctl report`.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use regent_journal::Entry;
use regent_journal::cluster::{Journals, Missing};
use regent_journal::export::{self, AUDIT_COLUMNS, REPORT_COLUMNS};
use regent_journal::report::Targets;

use crate::args::{Output, parse_duration};
use crate::client::Client;
use crate::failure::Failure;
use crate::journal::{agents, collect, now_ms};
use crate::tables;

#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// Start at this time: 2026-11-21T10:00:00Z, a date in UTC, or an age such as 24h.
    #[arg(long, default_value = "30d", value_parser = parse_time)]
    from: u64,
    /// End at this time instead of now.
    #[arg(long, value_parser = parse_time)]
    to: Option<u64>,
    /// Select a calendar month in UTC, such as 2026-11.
    #[arg(long, value_parser = parse_month, conflicts_with_all = ["from", "to"])]
    month: Option<Range<u64>>,
    /// Also read this output of `regent journal`. No member needs to be up then.
    #[arg(long, value_name = "FILE")]
    archive: Option<PathBuf>,
    /// Print CSV instead of a table.
    #[arg(long)]
    csv: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ReportArgs {
    #[command(flatten)]
    selection: Selection,
    /// Compare restores and restore drills with this duration.
    #[arg(long, default_value = "10m", value_parser = parse_duration)]
    restore_target: Duration,
    /// Require this percentage of the scheduled base backups.
    #[arg(long, default_value_t = Targets::default().backup_percent, value_parser = parse_percent)]
    backup_target: f64,
}

pub(crate) async fn print_audit_log(client: &Client, selection: &Selection, output: Output) -> Result<(), Failure> {
    let period = selection.period()?;
    let journals = selection.collect_journals(client, period.start).await?.audit(&period);
    crate::print(output, &journals, || selection.format(AUDIT_COLUMNS, &journals.rows()))
}

pub(crate) async fn print_sla_report(client: &Client, args: &ReportArgs, output: Output) -> Result<(), Failure> {
    let (selection, period, requested_ms) = (&args.selection, args.selection.period()?, now_ms());
    let restore_ms = args.restore_target.as_millis().try_into().unwrap_or(u64::MAX);
    let targets = Targets { restore_ms, backup_percent: args.backup_target };
    let report = selection.collect_journals(client, period.start).await?.report(period, requested_ms, targets);
    crate::print(output, &report, || selection.format(REPORT_COLUMNS, &report.rows()))
}

impl Selection {
    fn period(&self) -> Result<Range<u64>, Failure> {
        let period = self.month.clone().unwrap_or_else(|| self.from..self.to.unwrap_or(u64::MAX));
        if period.start >= period.end.min(now_ms()) {
            return Err(Failure::Usage("the period must start in the past, and before its end: check --from".to_owned()));
        }
        Ok(period)
    }

    async fn collect_journals(&self, client: &Client, from_ms: u64) -> Result<Journals, Failure> {
        let live = async { collect(client, &agents(&client.cluster().await?), from_ms).await };
        let Some(file) = &self.archive else { return live.await };
        let archived = read_archive(file)
            .map_err(|error| Failure::Usage(format!("cannot read the journal in {}: {error}", file.display())))?;
        let mut journals = match live.await {
            Err(Failure::Unreachable(error)) => {
                Journals { missing: vec![Missing { member: "all".to_owned(), error }], entries: Vec::new() }
            }
            live => live?,
        };
        journals.entries.extend(archived);
        Ok(journals)
    }

    fn format<const N: usize>(&self, columns: [&str; N], rows: &[[String; N]]) -> String {
        // Strip control characters here, because the API client has not sanitized entries from an archive file.
        let rows: Vec<_> = rows.iter().map(|row| row.each_ref().map(|cell| crate::terminal::clean_line(cell))).collect();
        if self.csv { export::csv(columns, &rows) } else { tables::plain(columns, &rows) }
    }
}

#[allow(clippy::disallowed_methods, reason = "the user names this file, which may be a pipe")]
fn read_archive(file: &Path) -> std::io::Result<Vec<Entry>> {
    let text = std::fs::read_to_string(file)?;
    Ok(serde_json::Deserializer::from_str(text.trim_start_matches('\u{feff}')).into_iter().collect::<Result<_, _>>()?)
}

fn utc_midnight_ms(date: Date) -> Option<u64> {
    date.to_zoned(TimeZone::UTC).ok()?.timestamp().as_millisecond().try_into().ok()
}

fn parse_time(text: &str) -> Result<u64, String> {
    let exact = || text.parse::<Timestamp>().ok()?.as_millisecond().try_into().ok();
    let date = || utc_midnight_ms(Date::strptime("%Y-%m-%d", text).ok()?);
    let age = || now_ms().checked_sub(regent_sys::duration::parse(text)?.as_millis().try_into().ok()?);
    exact().or_else(date).or_else(age).ok_or_else(|| "write 2026-11-21T10:00:00Z, 2026-11-21 or 24h".to_owned())
}

fn parse_month(text: &str) -> Result<Range<u64>, String> {
    let bounds = |first: Date| Some(utc_midnight_ms(first)?..utc_midnight_ms(first.checked_add(1.month()).ok()?)?);
    format!("{text}-01").parse().ok().and_then(bounds).ok_or_else(|| "write the year and the month: 2026-11".to_owned())
}

fn parse_percent(text: &str) -> Result<f64, String> {
    let number = text.trim_end_matches('%').parse().ok().filter(|number| (0.0..=100.0).contains(number));
    number.ok_or_else(|| "write a number from 0 to 100".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_and_months_parse_as_utc_and_a_timestamp_needs_a_zone() {
        assert_eq!(
            parse_month("2026-12"),
            Ok(parse_time("2026-12-01").unwrap()..parse_time("2027-01-01T01:00:00+01:00").unwrap())
        );
        assert!(parse_time("2026-12-01T10:00:00").is_err() && parse_month("2026-13").is_err());
    }
}
