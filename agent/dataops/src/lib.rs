//! Backup, restore, major upgrade and migration. They run in processes of their own, never in the agent.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod archiver;
mod available_memory;
pub mod backup;
pub mod changes;
mod command;
mod copy_start;
pub mod dispose;
pub mod dump;
mod export;
mod free_space;
pub mod journal;
mod live;
mod local_agent;
pub mod migrate;
mod postgres_binaries;
mod progress;
pub mod repository;
pub mod restore;
mod scratch;
mod server_cache;
mod server_user;
mod server_version;
mod target_time;
pub mod upgrade;

use regent_core::MemberId;

/// `regent restore`. The archiver also runs the steps of an online upgrade through its hidden flags.
pub fn run_restore(args: &restore::Args) -> anyhow::Result<()> {
    regent_node::server::temporary::bind_to_parent(args.bound_to)?;
    match args.wish.upgrade {
        Some(step) => command::block_on(async { Box::pin(upgrade::run_step(&args.source.load()?, step, args.dry_run)).await }),
        None if args.beside && args.wish.forget => command::block_on(async {
            let config = args.source.load()?;
            let me = config.configured_id().unwrap_or(MemberId(1));
            restore::discard(&config, me).await?;
            upgrade::discard(&config, me).await
        }),
        None => restore::run(args),
    }
}
