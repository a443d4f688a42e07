//! Major upgrade of a running member, in a pod with the binaries of both versions. The agent triggers each step.
//!
//! ```text
//!   rehearse   clone the server ─► upgrade, read ─► remove the clone, record the duration
//!   begin      copy the files while the server accepts writes
//!   end        server stopped: copy the changed files ─► upgrade ─► <data>.restored, which the member swaps in
//! ```

use std::path::Path;

use anyhow::{Context as _, ensure};
use regent_archive::Agent;
use regent_core::backup::{Rehearsal, UpgradeStep};
use regent_core::{MemberId, Reason};
use regent_node::config::Config;
use regent_node::state::backup_status::{REHEARSAL, rehearsal};
use regent_node::{clock, disk_reserve};
use regent_sys::file::write_shared;
use regent_sys::fs;

use super::work::{self, Work};
use crate::postgres_binaries::Programs;
use crate::restore;

/// Beside the copy of the data: what servers write meanwhile.
const SPARE: u64 = 512 << 20;
/// So much of a reason is kept, characters.
const REASON_MAX: usize = 2000;

/// Does one step, or says only whether it could.
///
/// # Errors
/// What stands against it, or failed. The data are as they were.
pub(crate) async fn running(config: &Config, step: UpgradeStep, dry_run: bool) -> anyhow::Result<()> {
    let (programs, [from, to]) = Programs::carried(config)?;
    let me = own_id(config).await?;
    let work = Work::go_on(config, me, &programs)?;
    if step == UpgradeStep::End {
        return end(&work).await;
    }
    restore::see_fit(config)?;
    work.see_free()?;
    if !dry_run {
        // What one has left that was interrupted takes room.
        restore::forget(config, me).await?;
        work.settle().await?;
        work.clear()?;
    }
    see_room(work.data())?;
    let known = rehearsal(config.exchange()).filter(|known| (known.from, known.to) == (from, to));
    if step == UpgradeStep::Begin {
        let known = known.with_context(|| {
            format!("the upgrade to PostgreSQL {to} was not rehearsed here: run `regentctl upgrade --rehearse` first")
        })?;
        ensure!(known.error.is_empty(), "the rehearsal failed: {}", known.error);
        println!("Upgrade from PostgreSQL {from} to {to}: about {} s without writes, based on the rehearsal.", known.seconds);
    } else {
        println!("Upgrade from PostgreSQL {from} to {to} on a copy; the cluster stays available.");
    }
    if dry_run {
        println!("Nothing was changed: this was a dry run.");
        return Ok(());
    }
    work.begin()?;
    if step == UpgradeStep::Begin {
        return work.follow_files().or_else(|error| work.clear().and(Err(error)));
    }
    let rehearsed = rehearse(&work).await;
    let error: String =
        rehearsed.as_ref().err().map(|error| format!("{error:#}").chars().take(REASON_MAX).collect()).unwrap_or_default();
    let told = Rehearsal { from, to, seconds: *rehearsed.as_ref().unwrap_or(&0), at_ms: clock::wall_ms(), error };
    write_shared(&config.exchange().join(REHEARSAL), &serde_json::to_vec(&told)?)
        .context("cannot record the rehearsal result")?;
    let seconds = rehearsed?;
    println!("The data can be upgraded: about {seconds} s without writes.");
    Ok(())
}

/// This member's own, as its agent says it: this process need not see the agent's directory.
async fn own_id(config: &Config) -> anyhow::Result<MemberId> {
    let view = Agent::new(config.listen.host, config.listen.api)?.cluster().await?;
    let me = view.named(&config.member.name).map(|member| member.id);
    me.context("this member has not joined its cluster yet")
}

/// Removes what an upgrade has left that was given up.
///
/// # Errors
/// Something cannot be removed.
pub(crate) async fn forget(config: &Config, me: MemberId) -> anyhow::Result<()> {
    let data = &config.database.as_ref().context("a witness has no database")?.data_dir;
    work::settle(config, me, data).await?;
    work::clear(data)
}

/// For a copy of the data; the new ones share most of its files.
fn see_room(data: &Path) -> anyhow::Result<()> {
    let free = disk_reserve::free(data).with_context(|| format!("cannot measure the volume of {}", data.display()))?;
    let needed = regent_supervisor::used_bytes(data)? + SPARE;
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

/// Returns for how long nobody could write, s.
async fn rehearse(work: &Work<'_>) -> anyhow::Result<u64> {
    let done = async {
        work.copy_of_server().await?;
        work.upgrade(true).await
    };
    let done = done.await;
    work.clear()?;
    Ok(done?.as_secs() + 1)
}

async fn end(work: &Work<'_>) -> anyhow::Result<()> {
    let data = work.data();
    // Its agent says by an empty one that the server has ended, killed or not. That counts once: what is done again finds none.
    let lock = data.join("postmaster.pid");
    let has_ended = fs::metadata(&lock).is_ok_and(|lock| lock.len() == 0);
    ensure!(has_ended, "the server is running, or an earlier upgrade was interrupted: retry");
    fs::remove_file(&lock).with_context(|| format!("cannot remove {}", lock.display()))?;
    // Each start writes there first: whoever copies beside a server has half a state and half another.
    let last_start = || fs::metadata(data.join("global/pg_control")).and_then(|control| control.modified());
    let stopped = last_start().context("cannot inspect the data")?;
    work.settle().await?;
    let done = async {
        work.finish_files()?;
        ensure!(last_start()? == stopped, "the server was started while its data were copied");
        work.upgrade(false).await
    };
    let took = match done.await {
        Ok(took) => took,
        Err(error) => {
            work.clear()?;
            return Err(error);
        }
    };
    work.put(&restore::ready_place(data))?;
    fs::open(data.parent().unwrap_or_else(|| Path::new("/")))?.sync_all()?;
    if let Err(error) = work.clear() {
        println!("Temporary files remain next to the data until the next upgrade: {error:#}");
    }
    println!("Upgraded in {:.1} s.", took.as_secs_f64());
    Ok(())
}
