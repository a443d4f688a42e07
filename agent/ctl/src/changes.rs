//! `regentctl changes`: searches the archived WAL or binlog, or exports the binlog.

use std::path::PathBuf;

use regent_core::task::Task;

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::host_access::HostAccess;
use crate::task::Runner;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Begin at this time, or this long ago, such as 90m or 3d. The default is a day before the end.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// End at this time, or this long ago. The default is the end of the archive.
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    /// Show only this table: orders, app.orders, or on PostgreSQL app.sales.orders.
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Show only these kinds of change. The default is all but insert.
    #[arg(long, value_delimiter = ',', value_parser = ["insert", "update", "delete", "ddl"])]
    kind: Vec<String>,
    /// Leave out changes of fewer rows. The default is 10.
    #[arg(long, value_name = "ROWS")]
    min_rows: Option<u64>,
    /// Show at most this many of the largest changes, and as many of the newest DDL statements. The default is 20.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    limit: Option<u16>,
    /// Read this backup history instead of the current one.
    #[arg(long, value_name = "ID")]
    backup_history: Option<String>,
    /// Write the period's binlog to this new file, or with - to standard output, for `mysqlbinlog`. It has the rows' values.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["table", "kind", "min_rows", "limit"])]
    export: Option<PathBuf>,
    /// Read the archive on this member (name or ID). By default Regent selects a healthy replica.
    #[arg(long)]
    member: Option<String>,
    #[command(flatten)]
    host: HostAccess,
}

pub(crate) async fn run(client: &Client, args: &Args, output: Output) -> Result<(), Failure> {
    let runner = Runner::find(client, args.member.as_deref(), false, &args.host).await?;
    let period = Task::new("changes")
        .values("--from", &args.from)
        .values("--to", &args.to)
        .values("--backup-history", &args.backup_history);
    if let Some(file) = &args.export {
        return runner.export(&period.values("--export", ["-"]), Some(file), output).await;
    }
    let search = period.values("--table", &args.table).values("--kind", &args.kind);
    let search = search.values("--min-rows", args.min_rows).values("--limit", args.limit);
    runner.report(&search.flag("--json", output == Output::Json), output).await
}
