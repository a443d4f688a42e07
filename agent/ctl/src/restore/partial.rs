//! `regentctl restore --only`: restores one table or database on the primary, or into a file on this machine.

use std::path::PathBuf;

use regent_core::task::Task;

use crate::args::{Output, Restore};
use crate::client::Client;
use crate::failure::Failure;
use crate::host_access::HostAccess;
use crate::task::Runner;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "One table or database")]
pub(crate) struct OnlyArgs {
    /// Restore only this database or table (app, app.orders), next to the current data. It replaces nothing.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["status", "done", "undo", "no_wait"])]
    pub(super) only: Option<String>,
    /// Name the restored copy: a database, or for a PostgreSQL table a schema. Use the original name to restore a dropped object.
    #[arg(long = "as", value_name = "NAME", requires = "only")]
    name: Option<String>,
    /// Write the restored data to this new SQL file instead of the cluster, or with - to standard output.
    #[arg(long, value_name = "FILE", requires = "only")]
    into_file: Option<PathBuf>,
    #[command(flatten)]
    host: HostAccess,
}

pub(super) async fn run(client: &Client, args: &Restore, output: Output) -> Result<(), Failure> {
    let OnlyArgs { only, name, into_file, host } = &args.only;
    let task = Task::new("restore").values("--only", only).values("--as", name).flag("--into-file=-", into_file.is_some());
    let task = task.flag("--latest", args.to.latest).values("--at", &args.to.at).values("--before", &args.to.before);
    let task = task.values("--backup-history", &args.founding).values("--backup", &args.backup);
    let task = task.values("--skip-transaction", &args.skip_transaction).flag("--hold-events", args.hold_events);
    let task = task.flag("--dry-run", args.dry_run);
    let runner = Runner::find(client, args.member.as_deref(), into_file.is_none(), host).await?;
    match into_file.as_deref().filter(|_| !args.dry_run) {
        Some(file) => runner.export(&task, Some(file), output).await,
        None => runner.report(&task, output).await,
    }
}
