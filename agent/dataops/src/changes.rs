//! `regent changes`: finds the transaction that did the damage in the archived WAL or binlog, or exports the binlog.

mod findings;

use std::io::BufWriter;
use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use findings::{Filter, Findings};
use jiff::{SignedDuration, Timestamp};
use regent_archive::changes::RelationNames;
use regent_archive::{BackupHistory, Covered, HistoryRecord, Span};
use regent_core::{EngineKind, Reason};
use regent_node::config::Config;

use crate::command::{block_on, cancellable};
use crate::export::Export;
use crate::progress::ProgressReport;
use crate::repository::location::{Location, LocationArgs};
use crate::target_time;

const EXAMPLES: &str = "Examples:
  regent changes --table app.orders
  regent changes --store s3://backups/regent --store-options s3 --key backup.key --cluster shop --from 3d";
const DEFAULT_PERIOD: SignedDuration = SignedDuration::from_hours(24);

#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Begin at this time, or this long ago, such as 90m or 3d. The default is a day before the end.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// End at this time, or this long ago. The default is the end of the archive.
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    #[command(flatten)]
    filter: Filter,
    /// Read this backup history instead of the current one.
    #[arg(long, value_name = "ID")]
    backup_history: Option<String>,
    /// Write the period's binlog to this new file, or with - to standard output, for `mysqlbinlog`. It has the rows' values.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["table", "kind", "min_rows", "limit", "json"])]
    export: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    location: LocationArgs,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    block_on(Box::pin(cancellable(search(args))))
}

async fn search(args: &Args) -> anyhow::Result<()> {
    let [from, to] =
        [("--from", &args.from), ("--to", &args.to)].map(|(flag, text)| text.as_deref().map(|text| parse_time(flag, text)));
    let (from, to, location) = (from.transpose()?, to.transpose()?, args.location.open().await?);
    let record = select_history(&location, args.backup_history.as_deref()).await?;
    let history = location.history(&record.id);
    let mut outline = history.outline().await?;
    let to = to.or_else(|| outline.overview().log_end.max(from)).unwrap_or_else(Timestamp::now);
    let span = Span { from: from.map_or_else(|| to.saturating_sub(DEFAULT_PERIOD), Ok)?, to };
    ensure!(span.from <= span.to, Reason::InvalidRequest.tag("--from is later than --to"));
    let progress = ProgressReport::new("reading the archive");
    let on_progress = &|reached| progress.update_time(reached);
    if let Some(file) = &args.export {
        let refusal =
            "PostgreSQL has no binlog, and its WAL lacks the old rows: export a table with `restore --only --into-file`";
        ensure!(record.engine != EngineKind::Postgres, Reason::InvalidRequest.tag(refusal));
        let export = Export::create(Some(file))?;
        let covered = outline.export_binlog(span, BufWriter::new(export.output()?), on_progress).await?;
        progress.done(&describe(&covered));
        return export.finish();
    }
    let (findings, names) = (Findings::new(&args.filter, span)?, names(location.config.as_ref(), &history, span).await?);
    let (findings, covered) = outline.read_changes((span, names), (findings, Findings::add), on_progress).await?;
    progress.done(&describe(&covered));
    if record.at > span.from && location.histories().await?.iter().any(|other| other.at < record.at) {
        eprintln!("Earlier changes are in another backup history: see `regent repository histories`, and add --backup-history.");
    }
    println!("{}", if args.json { format!("{:#}", findings.json(&covered)) } else { findings.table() });
    Ok(())
}

fn parse_time(flag: &'static str, text: &str) -> anyhow::Result<Timestamp> {
    let ago = regent_sys::duration::parse(text).filter(|_| text.ends_with(char::is_alphabetic));
    let time = ago.map_or_else(|| target_time::parse(text), |ago| Ok(Timestamp::now().saturating_sub(ago)?));
    time.map_err(|error| anyhow::anyhow!(Reason::InvalidRequest.tag(format!("{flag}: {error:#}"))))
}

async fn select_history(location: &Location, named: Option<&str>) -> anyhow::Result<HistoryRecord> {
    let all = location.histories().await?;
    let ids = all.iter().map(|history| format!("{} (since {})", history.id, history.at)).collect::<Vec<_>>().join(", ");
    match (named.or(location.own_history_id.as_deref()), &all[..]) {
        (Some(id), _) => all.iter().find(|history| history.id == id).cloned().with_context(|| {
            Reason::InvalidRequest.tag(format!("there is no backup history '{id}': select one of {ids} with --backup-history"))
        }),
        (None, [only]) => Ok(only.clone()),
        (None, _) => bail!(Reason::TargetAmbiguous.tag(format!("select a backup history with --backup-history: {ids}"))),
    }
}

fn describe(Covered { span, gaps, .. }: &Covered) -> String {
    let gaps = gaps.iter().map(|gap| format!("; WARNING: it has a gap from {:.0} to {:.0}", gap.from, gap.to));
    format!("{:.0} to {:.0}{}", span.from, span.to, gaps.collect::<String>())
}

/// The recorded names, and those of tables that are too new for a record.
pub(crate) async fn names(config: Option<&Config>, history: &BackupHistory, span: Span) -> anyhow::Result<RelationNames> {
    let mut names = history.relation_names(span).await?;
    if let Some(config) = config.filter(|config| config.engine == EngineKind::Postgres && !config.witness) {
        names.add_missing(crate::live::relations(config).await.unwrap_or_default());
    }
    Ok(names)
}
