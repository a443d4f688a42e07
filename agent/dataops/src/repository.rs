//! `regent repository`: maintains the backup repository itself.

pub(crate) mod forks;
pub(crate) mod listing;
pub(crate) mod location;
pub(crate) mod related;
mod scrub;

use crate::command::block_on;

const EXAMPLES: &str = "Examples:
  regent repository scrub --config regent.yaml
  regent repository scrub --store s3://backups/regent --store-options s3 --cluster shop --max-rate-mb 200 --json
  regent repository histories --config regent.yaml
  regent repository resolve-fork --config regent.yaml --keep 4f0c9a52-6a1e-4c0b-9d57-0c2f6b1e8a33";

#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Read every backup, dump and WAL or binlog object, and record the damage. Exits with 1 if there is any.
    Scrub(scrub::Args),
    /// List the backup histories under the cluster's name, with their base backups.
    Histories(forks::ListArgs),
    /// Keep one history after two copies of the cluster have written to the repository.
    ResolveFork(forks::ResolveArgs),
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Scrub(args) => block_on(Box::pin(scrub::run(args))),
        Command::Histories(args) => block_on(Box::pin(forks::list(args))),
        Command::ResolveFork(args) => block_on(Box::pin(forks::resolve(args))),
    }
}
