//! Combines the journals of all members into the audit log and the SLA report.

use std::ops::Range;
use std::str::FromStr;

use serde::Serialize;
use serde_json::json;

use crate::export::{self, AUDIT_COLUMNS, REPORT_COLUMNS, csv};
use crate::report::{Report, Targets};
use crate::{Entry, Event, Page, merge};

/// Limits the pages read from one member. A full journal has fewer.
const PAGES_MAX: usize = 1000;

/// A member whose journal could not be read.
#[derive(Debug, Serialize)]
pub struct Missing {
    pub member: String,
    pub error: String,
}

/// The journals collected from all members.
#[derive(Debug, Default, Serialize)]
pub struct Journals {
    /// The entries of the members that replied.
    pub entries: Vec<Entry>,
    /// The members whose journals could not be read.
    pub missing: Vec<Missing>,
}

/// The SLA report, and the journals that it lacks.
#[derive(Debug, Serialize)]
pub struct ClusterReport {
    #[serde(flatten)]
    pub report: Report,
    /// The members that did not answer.
    pub missing: Vec<Missing>,
}

/// The web console's request for the audit log or the report.
#[derive(Debug)]
pub struct Query {
    /// In Unix milliseconds.
    pub period: Range<u64>,
    is_report: bool,
    as_csv: bool,
    targets: Targets,
}

/// Reads one member's entries since `from_ms`. `get` fetches an API path. `None` if there are more than `PAGES_MAX` pages.
pub async fn read_pages<E, F>(from_ms: u64, get: impl Fn(String) -> F) -> Result<Option<Vec<Entry>>, E>
where
    F: Future<Output = Result<Page, E>>,
{
    let (mut entries, mut after) = (Vec::new(), from_ms.saturating_mul(1000).saturating_sub(1));
    for _ in 0..PAGES_MAX {
        let page = get(format!("/journal?after={after}")).await?;
        entries.extend(page.entries);
        let Some(next) = page.next else { return Ok(Some(entries)) };
        after = next;
    }
    Ok(None)
}

impl Journals {
    /// Adds a result of [`read_pages`].
    pub fn add(&mut self, member: &str, read: Result<Option<Vec<Entry>>, String>) {
        match read.and_then(|entries| entries.ok_or_else(|| format!("it has more than {PAGES_MAX} pages"))) {
            Ok(entries) => self.entries.extend(entries),
            Err(error) => self.missing.push(Missing { member: member.to_owned(), error }),
        }
    }

    /// The audit log of `period`. Omits the entries that only the SLA report needs: when the cluster accepted writes, and when
    /// backups were due.
    #[must_use]
    pub fn audit(self, period: &Range<u64>) -> Self {
        let mut entries = merge(self.entries);
        entries.retain(|entry| {
            period.contains(&entry.at_ms) && !matches!(entry.event, Event::Writable(_) | Event::BackupDue { .. })
        });
        Self { entries, ..self }
    }

    /// The rows of the table and the CSV.
    #[must_use]
    pub fn rows(&self) -> Vec<[String; 5]> {
        let missing = self
            .missing
            .iter()
            .map(|Missing { member, error }| ["", member, "", "", &format!("Journal missing: {error}")].map(str::to_owned));
        export::audit_rows(&self.entries).into_iter().chain(missing).collect()
    }

    /// Builds the SLA report. `requested_ms` is the time just before the journals were collected.
    #[must_use]
    pub fn report(self, period: Range<u64>, requested_ms: u64, targets: Targets) -> ClusterReport {
        ClusterReport { report: Report::new(&merge(self.entries), period, requested_ms, targets), missing: self.missing }
    }
}

impl ClusterReport {
    /// The rows of the table and the CSV.
    #[must_use]
    pub fn rows(&self) -> Vec<[String; 6]> {
        let missing = self
            .missing
            .iter()
            .map(|Missing { member, error }| ["journal missing", "", "", "", member, error].map(str::to_owned));
        export::report_rows(&self.report).into_iter().chain(missing).collect()
    }
}

impl Query {
    /// Parses a request. `page` is `audit` or `report`, and `query` is the URL's query string.
    pub fn parse(page: &str, query: &str) -> Result<Self, String> {
        let default = Targets::default();
        Ok(Self {
            period: parameter(query, "from_ms", 0)?..parameter(query, "to_ms", u64::MAX)?,
            is_report: page == "report",
            as_csv: parameter(query, "csv", false)?,
            targets: Targets {
                restore_ms: parameter(query, "restore_ms", default.restore_ms)?,
                backup_percent: parameter(query, "backup_percent", default.backup_percent)?,
            },
        })
    }

    /// The media type and body of the reply. `requested_ms` is the time before the journals were collected.
    #[must_use]
    pub fn answer(self, journals: Journals, requested_ms: u64) -> (&'static str, String) {
        let body = if self.is_report {
            let report = journals.report(self.period, requested_ms, self.targets);
            if self.as_csv { csv(REPORT_COLUMNS, &report.rows()) } else { json!(report).to_string() }
        } else {
            let log = journals.audit(&self.period);
            if self.as_csv { csv(AUDIT_COLUMNS, &log.rows()) } else { serde_json::to_string(&log).unwrap_or_default() }
        };
        (if self.as_csv { "text/csv; charset=utf-8" } else { "application/json" }, body)
    }
}

fn parameter<T: FromStr>(query: &str, name: &str, default: T) -> Result<T, String> {
    let found = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name);
    found.map_or(Ok(default), |(_, value)| value.parse().map_err(|_| format!("{name} is invalid")))
}
