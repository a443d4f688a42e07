//! `regentctl dump`: takes, lists and exports logical dumps.

use std::path::PathBuf;

use regent_core::task::Task;

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::host_access::HostAccess;
use crate::task::Runner;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum DumpCommand {
    /// Take a dump of the primary's data now, and wait for it. `backup.dump_at` schedules dumps.
    Create {
        /// Dump this member (name or ID) instead, which keeps the load off the primary.
        #[arg(long)]
        member: Option<String>,
    },
    /// List the dumps, oldest first.
    List,
    /// Write a dump as SQL that psql, mysql or mariadb loads.
    Export {
        /// Export this dump instead of the newest.
        #[arg(long, value_name = "ID")]
        dump: Option<String>,
        /// Write to this new file instead of standard output.
        #[arg(long, value_name = "FILE")]
        into_file: Option<PathBuf>,
        #[command(flatten)]
        host: HostAccess,
    },
}

pub(crate) async fn run(client: &Client, command: &DumpCommand, output: Output) -> Result<(), Failure> {
    let anyone = &HostAccess::default();
    match command {
        // A replica may lack the last writes, which a dump for leaving must have.
        DumpCommand::Create { member } => {
            Runner::find(client, member.as_deref(), true, anyone).await?.report(&Task::new("dump create"), output).await
        }
        DumpCommand::List => {
            let task = Task::new("dump list").flag("--json", output == Output::Json);
            Runner::find(client, None, false, anyone).await?.report(&task, output).await
        }
        DumpCommand::Export { dump, into_file, host } => {
            let task = Task::new("dump export").values("--dump", dump);
            Runner::find(client, None, false, host).await?.export(&task, into_file.as_deref(), output).await
        }
    }
}
