//! `--follow`, `--done` and `--undo` on a witness, which has only the agent's directory.

use std::net::SocketAddr;

use anyhow::ensure;
use regent_core::Reason;
use regent_node::config::Config;
use regent_sys::file::with_suffix;

use super::{BEFORE_SUFFIX, TargetArgs, check_all_stopped, check_stopped, pending_restore_error, remove, rename};

pub(super) async fn run(config: &Config, action: &TargetArgs) -> anyhow::Result<()> {
    let (directory, retained) = (&config.directory, with_suffix(&config.directory, BEFORE_SUFFIX));
    ensure!(action.follow || retained.exists(), Reason::NoRollbackData.tag("there are no pre-restore data"));
    if action.done {
        // Rename before deleting, so that a half-deleted Raft log is never used for a rollback.
        let trash = with_suffix(directory, ".before-gone");
        remove(&trash)?;
        rename(&retained, &trash)?;
        remove(&trash)?;
        println!("Deleted the state retained for rollback.");
        return Ok(());
    }
    let api = SocketAddr::new(config.listen.host, config.listen.api).to_string();
    check_stopped([(config.member.name.as_str(), api.as_str())].into_iter()).await?;
    if action.undo {
        check_all_stopped(config).await?;
        remove(directory)?;
        rename(&retained, directory)?;
        println!("This witness is rolled back. Do the same on the others before you start any.");
    } else {
        ensure!(!retained.exists(), pending_restore_error(&retained));
        rename(directory, &retained)?;
        println!("Start the agent on this witness. Its previous state is kept in {}.", retained.display());
    }
    Ok(())
}
