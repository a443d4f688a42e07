//! `--follow`, `--done` and `--undo` on a witness, which has only the agent's directory.

use std::net::SocketAddr;

use anyhow::ensure;
use regent_core::Reason;
use regent_node::config::Config;
use regent_sys::file::with_suffix;

use super::{BEFORE, TargetArgs, earlier_restore, remove, rename, see_all_stopped, see_stopped};

pub(super) async fn run(config: &Config, action: &TargetArgs) -> anyhow::Result<()> {
    let (directory, kept) = (&config.directory, with_suffix(&config.directory, BEFORE));
    ensure!(action.follow || kept.exists(), Reason::NoRollbackData.tag("there are no pre-restore data"));
    if action.done {
        // A half-deleted Raft log must never be put back.
        let gone = with_suffix(directory, ".before-gone");
        remove(&gone)?;
        rename(&kept, &gone)?;
        remove(&gone)?;
        println!("Deleted the state retained for rollback.");
        return Ok(());
    }
    let api = SocketAddr::new(config.listen.host, config.listen.api).to_string();
    see_stopped([(config.member.name.as_str(), api.as_str())].into_iter()).await?;
    if action.undo {
        see_all_stopped(config).await?;
        remove(directory)?;
        rename(&kept, directory)?;
        println!("This witness is rolled back. Do the same on the others before you start any.");
    } else {
        ensure!(!kept.exists(), earlier_restore(&kept));
        rename(directory, &kept)?;
        println!("Start the agent on this witness. Its previous state is kept in {}.", kept.display());
    }
    Ok(())
}
