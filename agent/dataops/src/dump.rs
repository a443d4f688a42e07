//! `regent dump`: takes, lists and exports logical dumps.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use regent_archive::{BackupHistory, BaseId, Damage};
use regent_core::Reason;
use regent_core::backup::BaseStatus;
use regent_node::config::source::ConfigSource;

use crate::command::{block_on, cancellable};
use crate::export::Export;
use crate::progress::ProgressReport;
use crate::repository::forks;
use crate::repository::listing::{backup_statuses, summary_line};
use crate::repository::location::{Location, LocationArgs};

const EXAMPLES: &str = "Examples:
  regent dump create
  regent dump list
  regent dump export --output shop.sql
  regent dump export --store s3://backups/regent --store-options s3 --key backup.key --cluster shop | gzip > shop.sql.gz";

#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Take a logical dump of this member's server now. `backup.dump_at` schedules dumps.
    Create {
        #[command(flatten)]
        source: ConfigSource,
        /// Exit when this parent process exits.
        #[arg(long, hide = true, value_name = "PID")]
        bound_to: Option<u32>,
    },
    /// List the dumps, oldest first.
    List {
        #[command(flatten)]
        location: LocationArgs,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Write a dump as SQL that psql, mysql or mariadb loads.
    Export(ExportArgs),
}

#[derive(clap::Args)]
struct ExportArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Export this dump instead of the newest.
    #[arg(long, value_name = "ID")]
    dump: Option<BaseId>,
    /// Export the newest dump of this backup history.
    #[arg(long, value_name = "ID")]
    backup_history: Option<String>,
    /// Write to this new file instead of standard output.
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Create { source, bound_to } => {
            regent_node::server::temporary::bind_to_parent(*bound_to)?;
            block_on(Box::pin(crate::backup::dump(source)))
        }
        Command::List { location, json } => block_on(Box::pin(list(location, *json))),
        Command::Export(args) => block_on(Box::pin(cancellable(export(args)))),
    }
}

/// The dumps of the selected histories, oldest first.
async fn list_dumps(location: &Location, history: Option<&str>) -> anyhow::Result<Vec<BaseStatus>> {
    let mut all = Vec::new();
    for history in location.select_histories(history).await? {
        let backups = location.history(&history);
        let overview = backups.dumps().overview(&backups.last_scrub().await?.damage).await?;
        overview.damage.iter().filter(|damage| !damage.harmless).for_each(|damage| eprintln!("WARNING: {damage}"));
        all.extend(backup_statuses(&overview, &history));
    }
    all.sort_by_key(|dump| dump.at_ms);
    Ok(all)
}

async fn list(location: &LocationArgs, json: bool) -> anyhow::Result<()> {
    let all = list_dumps(&location.open().await?, None).await?;
    if json {
        println!("{:#}", serde_json::json!({ "dumps": all }));
    } else if all.is_empty() {
        println!("There is no dump. Set `backup.dump_at`, or run `regentctl dump create`.");
    } else {
        all.iter().for_each(|dump| println!("{}, in history {}", summary_line(dump), dump.founding));
    }
    Ok(())
}

async fn export(args: &ExportArgs) -> anyhow::Result<()> {
    let mut export = Export::create(args.output.as_deref())?;
    let (location, mut damaged) = (args.location.open().await?, Vec::new());
    loop {
        let dump = select_dump(args, &location, &damaged).await?;
        eprintln!("Exporting {}", summary_line(&dump));
        let (backups, id) = (location.history(&dump.founding), dump.id.parse().map_err(anyhow::Error::msg)?);
        let Err(error) = write_dump(&backups, &id, export.output()?).await else { return export.finish() };
        let Some(damage) = Damage::from_error(&error) else { return Err(error.into()) };
        let _needs_write_access = backups.record_damage(&damage).await;
        // What went to standard output cannot be taken back.
        if args.dump.is_some() || matches!(export, Export::Stdout(_)) || damage.needs_another_key() {
            return Err(error).with_context(|| format!("cannot export {id} (--dump selects another)"));
        }
        eprintln!("WARNING: skipping {id}: {error}");
        damaged.push(dump.id);
        export = Export::create(args.output.as_deref())?;
    }
}

/// `damaged` has the IDs that this export has failed on.
async fn select_dump(args: &ExportArgs, location: &Location, damaged: &[String]) -> anyhow::Result<BaseStatus> {
    let refusal = |reason: &str| Reason::InvalidRequest.tag(format!("{reason}: see `regent dump list`"));
    let mut all = list_dumps(location, args.backup_history.as_deref()).await?;
    if let Some(id) = &args.dump {
        return all
            .into_iter()
            .find(|dump| dump.id == id.to_string())
            .with_context(|| refusal(&format!("there is no dump {id}")));
    }
    if let Some(newest) = all.last().filter(|_| args.backup_history.is_none()) {
        let current = forks::surviving_fork(
            &location.store,
            &location.cluster,
            location.own_history_id.as_ref().unwrap_or(&newest.founding),
        )
        .await?;
        let is_unique = location.own_history_id.is_some() || all.iter().all(|dump| dump.founding == current);
        all.retain(|dump| dump.founding == current);
        ensure!(is_unique && !all.is_empty(), refusal("there are dumps in other backup histories, so select one with --dump"));
    }
    all.retain(|dump| !damaged.contains(&dump.id));
    while let Some(dump) = all.pop_if(|dump| !dump.unusable.is_empty()) {
        eprintln!("WARNING: skipping {}", summary_line(&dump));
    }
    all.pop().with_context(|| refusal("there is no usable dump"))
}

async fn write_dump(backups: &BackupHistory, id: &BaseId, output: std::fs::File) -> Result<(), regent_archive::Error> {
    let report = ProgressReport::new("exporting the dump");
    backups.dumps().export(id, tokio::fs::File::from_std(output), &|progress| report.update(progress)).await?;
    report.done("complete");
    Ok(())
}
