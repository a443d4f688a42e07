//! Selects the changes that `regent changes` prints: the largest changes of rows, and the newest DDL. No I/O.

use std::collections::BTreeMap;

use anyhow::Context as _;
use jiff::Timestamp;
use regent_archive::changes::{Change, ChangeKind, Transaction};
use regent_archive::{Covered, Span};
use regent_core::Reason;
use regent_core::verify::Table;
use regent_engine::partial_restore::split_names;
use serde::Serialize;
use serde_json::{Value, json};

#[derive(Clone, clap::Args)]
pub(super) struct Filter {
    /// Show only this table: orders, app.orders, or on PostgreSQL app.sales.orders.
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Show only these kinds of change.
    #[arg(long, value_delimiter = ',', default_value = "update,delete,ddl", value_parser = ["insert", "update", "delete", "ddl"])]
    kind: Vec<String>,
    /// Leave out changes of fewer rows.
    #[arg(long, value_name = "ROWS", default_value_t = 10)]
    min_rows: u64,
    /// Show at most this many of the largest changes, and as many of the newest DDL statements.
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    limit: u16,
}

#[derive(Serialize)]
struct Finding {
    at: Timestamp,
    /// The argument for `--before`.
    before: String,
    kind: ChangeKind,
    /// `None` if only the statement names it.
    table: Option<String>,
    rows: Option<u64>,
    statement: Option<String>,
}

pub(super) struct Findings {
    filter: Filter,
    table: Vec<String>,
    span: Span,
    /// Changes of rows and DDL, each by size and by their place in the archive.
    kept: [BTreeMap<(u64, u64), Finding>; 2],
    matches: u64,
}

impl Findings {
    pub(super) fn new(filter: &Filter, span: Span) -> anyhow::Result<Self> {
        let names = filter.table.as_deref().map_or(Some(Vec::new()), split_names).filter(|names| names.len() <= 3);
        let table =
            names.with_context(|| Reason::InvalidRequest.tag("--table: write orders or app.orders, and quote as in SQL"))?;
        Ok(Self { filter: filter.clone(), table, span, kept: Default::default(), matches: 0 })
    }

    #[expect(clippy::needless_pass_by_value, reason = "the signature of a fold")]
    pub(super) fn add(&mut self, transaction: Transaction) {
        // MariaDB logs whole seconds.
        if transaction.at.as_second() < self.span.from.as_second() || transaction.at > self.span.to {
            return;
        }
        for change in &transaction.changes {
            let is_ddl = change.kind == ChangeKind::Ddl;
            if !self.filter.kind.iter().any(|kind| kind == name_of(change.kind)) || !is_about(&self.table, change) {
                continue;
            }
            self.matches += 1;
            if is_ddl || change.rows >= self.filter.min_rows {
                let finding = Finding {
                    at: transaction.at,
                    before: transaction.target(),
                    kind: change.kind,
                    table: (!change.table.name.is_empty()).then(|| change.table.to_string()),
                    rows: (!is_ddl).then_some(change.rows),
                    statement: is_ddl.then(|| change.statement.clone()),
                };
                let kept = &mut self.kept[usize::from(is_ddl)];
                kept.insert((change.rows, self.matches), finding);
                if kept.len() > self.filter.limit.into() {
                    kept.pop_first();
                }
            }
        }
    }

    /// In the order of their commits.
    fn shown(&self) -> Vec<&Finding> {
        let by_place: BTreeMap<u64, &Finding> = self.kept.iter().flatten().map(|((_, place), each)| (*place, each)).collect();
        by_place.into_values().collect()
    }

    pub(super) fn json(&self, Covered { span, gaps, .. }: &Covered) -> Value {
        let shown = self.shown();
        json!({ "from": span.from, "to": span.to, "gaps": gaps, "omitted": self.matches - shown.len() as u64, "changes": shown })
    }

    pub(super) fn table(&self) -> String {
        let shown = self.shown();
        let omitted = match self.matches - shown.len() as u64 {
            0 => String::new(),
            count => format!("Smaller or older changes that are not shown: {count}. Lower --min-rows, or raise --limit.\n"),
        };
        let Some(width) = shown.iter().map(|finding| finding.before.len()).max() else {
            if self.matches > 0 {
                return omitted.trim_end().to_owned();
            }
            let remedy = "Check the filters, search an earlier period with --from, or wait until a later one is archived";
            return format!("No change was found from {:.0} to {:.0}. {remedy}.", self.span.from, self.span.to);
        };
        let line = |finding: &&Finding| {
            let rows = || format!("{} {}", name_of(finding.kind).to_uppercase(), finding.table.as_deref().unwrap_or_default());
            let change = finding.statement.clone().unwrap_or_else(rows).replace(char::is_control, " ");
            let (at, rows) = (format!("{:.3}", finding.at), finding.rows.map(|rows| rows.to_string()).unwrap_or_default());
            format!("{at:24}  {:width$}  {rows:>9}  {change}\n", finding.before)
        };
        let (lines, next) =
            (shown.iter().map(line).collect::<String>(), "Pass the TARGET of a change to `regentctl restore --before`.");
        format!("{:24}  {:width$}  {:>9}  CHANGE\n{lines}{omitted}{next}", "COMMITTED", "TARGET", "ROWS")
    }
}

fn name_of(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Insert => "insert",
        ChangeKind::Update => "update",
        ChangeKind::Delete => "delete",
        _ => "ddl",
    }
}

/// Whether a change concerns the table with these qualifiers and name. Case is ignored, and a statement counts in doubt.
fn is_about(wanted: &[String], change: &Change) -> bool {
    let Table { database, schema, name } = &change.table;
    let Some((wanted_name, qualifiers)) = wanted.split_last() else { return schema != "regent" || name.is_empty() };
    let is_same = |one: &str, other: &str| one.to_lowercase() == other.to_lowercase();
    if !name.is_empty() {
        return is_same(name, wanted_name) && qualifiers.iter().all(|each| is_same(each, database) || is_same(each, schema));
    }
    let statement = change.statement.to_lowercase();
    let is_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '$');
    let names = |word: &str| {
        let is_whole =
            |(at, word): (usize, &str)| !statement[..at].ends_with(is_word) && !statement[at + word.len()..].starts_with(is_word);
        statement.match_indices(&word.to_lowercase()).any(is_whole)
    };
    let drops_database = statement.starts_with("drop database") || statement.starts_with("drop schema");
    names(wanted_name) || drops_database && qualifiers.first().is_none_or(|database| names(database))
}
