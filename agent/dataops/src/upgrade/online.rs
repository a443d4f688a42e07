//! Major upgrade of a running member, in a pod with the binaries of both versions. The agent triggers each step.
//!
//! ```text
//!   rehearse   clone the server ─► upgrade, read ─► remove the clone, record the duration
//!   begin      copy the files while the server accepts writes
//!   end        server stopped: copy the changed files ─► upgrade ─► <data>.restored, which the member swaps in
//! ```

use std::path::Path;

use anyhow::{Context as _, ensure};
use regent_core::backup::{Rehearsal, UpgradeStep};
use regent_core::{MemberId, Reason};
use regent_node::config::Config;
use regent_node::state::backup_status::{REHEARSAL, rehearsal};
use regent_node::{clock, disk_reserve};
use regent_sys::file::write_shared;
use regent_sys::fs;

use super::workspace::{self, Workspace};
use crate::postgres_binaries::BinaryDirs;
use crate::restore;

/// Bytes that servers write during the upgrade, on top of the copy.
const HEADROOM: u64 = 512 << 20;
const MAX_ERROR_CHARS: usize = 2000;

/// Runs one step. A dry run only checks it. A failure leaves the data unchanged.
pub(crate) async fn run_step(config: &Config, step: UpgradeStep, dry_run: bool) -> anyhow::Result<()> {
    let (binaries, [from, to]) = BinaryDirs::in_pod(config)?;
    let me = own_id(config).await?;
    let workspace = Workspace::resume(config, me, &binaries)?;
    if step == UpgradeStep::End {
        return finish(&workspace).await;
    }
    restore::check_preconditions(config)?;
    workspace.check_dirs_free()?;
    super::tablespaces::require_none(workspace.data())?;
    if !dry_run {
        // Free the space that an interrupted run may still use.
        restore::discard(config, me).await?;
        workspace.await_stale_servers().await?;
        workspace.clear()?;
    }
    check_space(workspace.data())?;
    let last = rehearsal(config.exchange()).filter(|last| (last.from, last.to) == (from, to));
    if step == UpgradeStep::Begin {
        let last = last.with_context(|| {
            format!("the upgrade to PostgreSQL {to} was not rehearsed here: run `regentctl upgrade --rehearse` first")
        })?;
        ensure!(last.error.is_empty(), "the rehearsal failed: {}", last.error);
        println!("Upgrade from PostgreSQL {from} to {to}: about {} s without writes, based on the rehearsal.", last.seconds);
    } else {
        println!("Upgrade from PostgreSQL {from} to {to} on a copy; the cluster stays available.");
    }
    if dry_run {
        println!("Nothing was changed: this was a dry run.");
        return Ok(());
    }
    workspace.claim()?;
    if step == UpgradeStep::Begin {
        return workspace.precopy().or_else(|error| workspace.clear().and(Err(error)));
    }
    let rehearsed = rehearse(&workspace).await;
    let error: String =
        rehearsed.as_ref().err().map(|error| format!("{error:#}").chars().take(MAX_ERROR_CHARS).collect()).unwrap_or_default();
    let report = Rehearsal { from, to, seconds: *rehearsed.as_ref().unwrap_or(&0), at_ms: clock::wall_ms(), error };
    write_shared(&config.exchange().join(REHEARSAL), &serde_json::to_vec(&report)?)
        .context("cannot record the rehearsal result")?;
    let seconds = rehearsed?;
    println!("The data can be upgraded: about {seconds} s without writes.");
    Ok(())
}

/// Asks the agent for this member's ID, because this process may have no access to the agent's directory.
async fn own_id(config: &Config) -> anyhow::Result<MemberId> {
    let view = crate::local_agent::await_view(config, |view| view.named(&config.member.name).is_some()).await?;
    let me = view.named(&config.member.name).map(|member| member.id);
    me.context("this member has not joined its cluster yet")
}

/// Removes the leftovers of an abandoned upgrade.
pub(crate) async fn discard(config: &Config, me: MemberId) -> anyhow::Result<()> {
    let data = &config.database.as_ref().context("a witness has no database")?.data_dir;
    workspace::await_stale_servers(config, me, data).await?;
    workspace::clear(data)
}

/// Requires space for one copy of the data. The upgraded directory shares most files with that copy.
fn check_space(data: &Path) -> anyhow::Result<()> {
    let free = disk_reserve::free(data).with_context(|| format!("cannot measure the volume of {}", data.display()))?;
    let needed = regent_supervisor::used_bytes(data)? + HEADROOM;
    ensure!(
        free >= needed,
        Reason::NotEnoughSpace.tag(format!(
            "the volume has {} MiB free, and a copy of the data needs {} MiB",
            free >> 20,
            needed >> 20
        ))
    );
    Ok(())
}

/// Upgrades a clone of the running server, then removes the clone. Returns the expected write downtime in seconds.
async fn rehearse(workspace: &Workspace<'_>) -> anyhow::Result<u64> {
    let result = async {
        workspace.copy_running_server().await?;
        workspace.upgrade(true).await
    };
    let result = result.await;
    workspace.clear()?;
    Ok(result?.as_secs() + 1)
}

async fn finish(workspace: &Workspace<'_>) -> anyhow::Result<()> {
    let data = workspace.data();
    // The agent leaves an empty pid file once the server has exited, cleanly or not. Remove it, so that this step cannot run twice.
    let lock = data.join("postmaster.pid");
    let has_ended = fs::metadata(&lock).is_ok_and(|lock| lock.len() == 0);
    ensure!(has_ended, "the server is running, or an earlier upgrade was interrupted: retry");
    fs::remove_file(&lock).with_context(|| format!("cannot remove {}", lock.display()))?;
    // Every start writes `pg_control` first, so compare its mtime to detect a start that would make the copy inconsistent.
    let last_start = || fs::metadata(data.join("global/pg_control")).and_then(|control| control.modified());
    let stopped = last_start().context("cannot inspect the data")?;
    workspace.await_stale_servers().await?;
    let result = async {
        workspace.finish_copy()?;
        ensure!(last_start()? == stopped, "the server was started while its data were copied");
        workspace.upgrade(false).await
    };
    let took = match result.await {
        Ok(took) => took,
        Err(error) => {
            workspace.clear()?;
            return Err(error);
        }
    };
    workspace.move_result_to(&restore::ready_dir(data))?;
    fs::open(data.parent().unwrap_or_else(|| Path::new("/")))?.sync_all()?;
    if let Err(error) = workspace.clear() {
        println!("Temporary files remain next to the data until the next upgrade: {error:#}");
    }
    println!("Upgraded in {:.1} s.", took.as_secs_f64());
    Ok(())
}
